"""Logins with a client certificate at a standby, whose listener also serves other clients."""

import http.client
import json
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.e2e.processes.test_tls import Authority, TlsNode
from tests.support.certificates import CA, issue
from tests.support.harness import wait_until


def test_a_standby_forwards_the_chain_for_logins_and_renewals(tmp_path: Path) -> None:
    root = issue("CN=Root", None, CA)
    team = issue("CN=Team", root, CA)
    own = (issue("CN=web", team).save(tmp_path / "web.pem", team),) * 2
    strange = (issue("CN=web", None).save(tmp_path / "strange.pem"),) * 2
    large = {"text": "x" * 900_000}
    authority = Authority(tmp_path)
    leader, standby = TlsNode(tmp_path, "a", authority), TlsNode(tmp_path, "b", authority)
    standby.joins(leader)
    try:
        leader.start()
        made = leader.request("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})[1]
        leader.request("PUT", "sys/unseal", {"key": made["keys"][0]})
        standby.start()
        wait_until(standby.knows_whom_to_join, "the standby has found the leader")
        standby.request("PUT", "sys/unseal", {"key": made["keys"][0]})
        wait_until(lambda: standby.request("GET", "sys/health")[0] == 429, "the standby serves")
        enabling = "PUT", "sys/auth/cert", {"type": "cert"}, made["root_token"]
        wait_until(lambda: standby.request(*enabling)[0] == 204, "the method is enabled")
        standby.request("PUT", "auth/cert/certs/staff", {"certificate": root.pem}, made["root_token"])

        token = standby.request("PUT", "auth/cert/login", client=own)[1]["auth"]["client_token"]

        for client, status in ((own, 200), (strange, 400), (None, 400)):
            assert standby.request("PUT", "auth/cert/login", client=client)[0] == status
            assert standby.request("PUT", "auth/token/renew-self", token=token, client=client)[0] == status
            assert standby.request("PUT", "cubbyhole/large", large, token, client=client)[0] == 204
            assert standby.request("GET", "cubbyhole/large", token=token, client=client)[1]["data"] == large
    finally:
        for node in (leader, standby):
            if node.process is not None:
                node.end()


def test_a_client_that_connected_before_the_method_was_enabled_can_log_in(tmp_path: Path) -> None:
    def write(path: str, fields: Any, token: str = "") -> tuple[int, bool]:
        connection.request("PUT", f"/v1/{path}", json.dumps(fields), {"X-Vault-Token": token})
        with connection.getresponse() as response:
            response.read()
            return response.status, response.will_close

    own, node = issue("CN=web", None), TlsNode(tmp_path, "a", Authority(tmp_path))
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
