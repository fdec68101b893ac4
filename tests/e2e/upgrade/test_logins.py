"""In a cluster with the last release, standbys serve jwt logins, although their copies of keys have different forms."""

import signal
import time
from pathlib import Path

import pytest

from tests.e2e.upgrade.released import ask, cluster_in, packs, unpacked
from tests.e2e.upgrade.test_upgrade import let_lead
from tests.support.identity_provider import IdentityProvider
from tests.support.outside import outside_server


@pytest.mark.slow
def test_every_node_serves_jwt_logins_whichever_version_leads(tmp_path: Path) -> None:
    pack, cluster, idp = unpacked(packs()[-1], tmp_path), cluster_in(tmp_path), IdentityProvider()
    cluster.key, cluster.token = pack.key, pack.tokens["root"]
    token = idp.token(iat=1, nbf=1, exp=int(time.time()) + 3600)
    with outside_server(idp.respond) as server:
        settings = {
            "sys/auth/mixed": {"type": "jwt"},
            "auth/mixed/config": {"jwks_url": f"{server.address}/keys", "default_role": "r"},
            "auth/mixed/role/r": {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "app"},
        }
        try:
            cluster.start_nodes()
            for node in cluster.nodes:
                cluster.unseal(node)
            old, new = cluster.leader(), cluster.standbys()[0]
            for path, fields in settings.items():
                assert ask(old, "POST", path, fields, cluster.token)[0] in (200, 204)
            assert new.end(signal.SIGTERM) == 0
            new.more_environment = {}
            new.start()
            cluster.unseal(new)
            for leader, standby in ((old, new), (new, old)):
                let_lead(cluster, leader)
                cluster.wait_whole()
                for node in [*cluster.nodes] * 20:
                    assert ask(node, "POST", "auth/mixed/login", {"jwt": token})[0] == 200
                assert ask(standby, "POST", "auth/mixed/login", {"jwt": token[:-8] + "A" * 8})[0] == 400
        finally:
            cluster.stop()
