"""Logins with a client certificate at a standby, whose listener also serves other clients."""

import http.client
import json
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.support.certificates import CA, issue
from tests.support.harness import Authority, Node, ask, started


def test_a_standby_forwards_the_chain_for_logins_and_renewals(tmp_path: Path) -> None:
    root = issue("CN=Root", None, CA)
    team = issue("CN=Team", root, CA)
    own = (issue("CN=web", team).save(tmp_path / "web.pem", team),) * 2
    strange = (issue("CN=web", None).save(tmp_path / "strange.pem"),) * 2
    large = {"text": "x" * 900_000}
    with started(tmp_path, "ab", tls=Authority(tmp_path), is_forked=True) as cluster:
        (standby,) = cluster.standbys()
        cluster.insist(standby, "PUT", "sys/auth/cert", {"type": "cert"})
        cluster.insist(standby, "PUT", "auth/cert/certs/staff", {"certificate": root.pem})

        token = ask(standby.connection(client=own), "PUT", "auth/cert/login")[1]["auth"]["client_token"]

        for client, status in ((own, 200), (strange, 400), (None, 400)):
            assert ask(standby.connection(client=client), "PUT", "auth/cert/login")[0] == status
            assert ask(standby.connection(client=client), "PUT", "auth/token/renew-self", token=token)[0] == status
            assert ask(standby.connection(client=client), "PUT", "cubbyhole/large", large, token)[0] == 204
            assert ask(standby.connection(client=client), "GET", "cubbyhole/large", token=token)[1]["data"] == large


def test_a_client_that_connected_before_the_method_was_enabled_can_log_in(tmp_path: Path) -> None:
    def write(path: str, fields: Any, token: str = "") -> tuple[int, bool]:
        connection.request("PUT", f"/v1/{path}", json.dumps(fields), {"X-Vault-Token": token})
        with connection.getresponse() as response:
            response.read()
            return response.status, response.will_close

    own, node = issue("CN=web", None), Node(tmp_path, "a", tls=Authority(tmp_path), is_forked=True)
    context = node.context()
    context.load_cert_chain(own.save(tmp_path / "web.pem"))
    try:
        node.start()
        made = node.request("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})[1]
        node.request("PUT", "sys/unseal", {"key": made["keys"][0]})
        with closing(http.client.HTTPSConnection("127.0.0.1", node.api_port, context=context)) as connection:
            assert write("sys/auth/userpass", {"type": "userpass"}, made["root_token"]) == (204, False)
            assert write("sys/auth/cert", {"type": "cert"}, made["root_token"]) == (204, True)
            assert write("auth/cert/certs/web", {"certificate": own.pem}, made["root_token"]) == (204, False)
            assert write("auth/cert/login", {}) == (200, False)
    finally:
        node.end()
