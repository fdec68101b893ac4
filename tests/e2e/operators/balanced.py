"""Three nodes as people deploy them: managed certificates, an audit device, workers, and HAProxy in front."""

import contextlib
import signal
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import override

from tests.e2e.kubernetes.control_plane import running
from tests.e2e.kubernetes.vaults import Vault
from tests.support.harness import Node, free_ports, wait_until
from tests.support.programs import program

_HAPROXY = """\
global
    maxconn 4000
defaults
    mode tcp
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    retries 3
    option redispatch
listen vault
    bind 127.0.0.1:{port}
    option httpchk GET /v1/sys/health?standbyok=true
    default-server check check-ssl verify none inter 1s fall 1 rise 1
"""


@contextlib.contextmanager
def load_balancer(directory: Path, nodes: Sequence[Node]) -> Iterator[str]:
    """Yield one address for the nodes that serve. As with a Service of Kubernetes, TLS passes through."""
    (port,) = free_ports(1)
    servers = "".join(f"    server {node.name} {node.host}:{node.api_port}\n" for node in nodes)
    (config := directory / "haproxy.cfg").write_text(_HAPROXY.format(port=port) + servers)
    with running([str(program("haproxy")), "-db", "-f", str(config)], directory / "haproxy.log"):
        yield f"https://127.0.0.1:{port}"


class BalancedVault(Vault):
    """The nodes, and what happens to them in a year.

    Attributes:
        address: of the load balancer.
        ca_file: the CAs that clients should trust now.
    """

    address = ""

    @property
    def ca_file(self) -> Path:
        return _ca_file_of(self.nodes[0])

    @override
    def start_nodes(self, nodes=None):
        for node in self.nodes:
            node.certificate, node.key_file = self.directory / f"tls-{node.name}" / "node.pem", ""
            trust = SimpleNamespace(file=_ca_file_of(node))
            node.configure(tls=trust, more_listener="tls_managed = true")
            node.launch()
        for node in self.nodes:
            wait_until(node.certificate.exists, f"{node.name} has a certificate")
            node.wait_listening()

    @override
    def initialize(self) -> None:
        super().initialize()
        self._wait_trusted(self.insist(self.nodes[0], "POST", "sys/tls/config", {})["data"]["certificates"], 1)

    @contextlib.contextmanager
    def leader_killed(self) -> Iterator[None]:
        """Kill the leader, without waiting for the next one. It returns at the end."""
        leader = self.leader()
        leader.end(signal.SIGKILL)
        yield
        self.restart(leader)

    @contextlib.contextmanager
    def leader_sealed(self) -> Iterator[None]:
        """Seal the leader, which keeps its connections. It is unsealed at the end."""
        leader = self.leader()
        assert leader.request("PUT", "sys/seal", token=self.token)[0] == 204
        yield
        self.unseal(leader)
        self.wait_whole()

    def replace_ca(self, distribute: Callable[[str], object]) -> None:
        """Replace the listeners' CA as the manual does; `distribute` gives clients a file of CAs.

        The nodes restart at the end, so that no client keeps a connection from the time of the old CA.
        """
        for flags in ((), ("-finish", "-yes")):
            self.run("operator", "tls", "rotate", *flags)
            self._wait_trusted(bundle := self.run("operator", "tls", "status", "-field=certificates"))
            distribute(bundle)
        for node in self.nodes:
            self.restart(node, signal.SIGTERM)

    def tokens_of(self, role: str) -> list[str]:
        """Return the accessors of the tokens of a role of the root namespace."""
        leader = self.leader()
        found = {
            each: leader.request("PUT", "auth/token/lookup-accessor", {"accessor": each}, self.token)
            for each in self.call("LIST", "auth/token/accessors")["keys"]
        }
        metadata = {each: body["data"]["meta"] or {} for each, (status, body) in found.items() if status == 200}
        return [each for each in metadata if metadata[each].get("role") == role]

    def leases_of(self, path: str) -> list[str]:
        status, body = self.leader().request("LIST", f"sys/leases/lookup/{path}", token=self.token)
        assert status in {200, 404}, body
        return body["data"].get("keys", []) if status == 200 else []

    def refusals(self) -> set[str]:
        """Return the requests that the audit log shows as denied by a policy."""
        records = self.audit_records("permission denied")
        return {"{operation} {path}".format(**each["request"]) for each in records if each["auth"].get("policies")}

    def _wait_trusted(self, bundle: str, count: int | None = None) -> None:
        def is_current(node: Node) -> bool:
            return _ca_file_of(node).read_text().strip() == bundle.strip() and node.health() != 0

        wait_until(lambda: all(map(is_current, self.nodes[:count])), "the nodes have certificates of this CA")


def _ca_file_of(node: Node) -> Path:
    return node.certificate.with_name("ca.pem")


@contextlib.contextmanager
def balanced_vault(directory: Path) -> Iterator[BalancedVault]:
    """Yield the cluster with kv-v2 at secret/. At the end, no node's log may have a traceback."""
    with BalancedVault(directory, workers=2) as vault:
        vault.start()
        vault.call("PUT", "sys/audit/file", type="file", options={"file_path": str(vault.audit_log)})
        with load_balancer(directory, vault.nodes) as vault.address:
            yield vault
