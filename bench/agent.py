"""The memory of an agent, next to that of `bao agent`.

Each agent renders ten templates from one node over TLS, and reads their secrets every second. A listener also serves
requests on eight connections. The figure is the peak of resident memory.
"""

import argparse
import http.client
import json
import ssl
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from bench.harness.clusters import CONCLAVE, OPENBAO, Cluster, NotReady, Program, temporary_cluster
from bench.reporting import results
from bench.reporting.tables import Row, Table
from tests.support.harness import Node, free_ports

TEMPLATES: Final = 10
CONNECTIONS: Final = 8
SETUPS: Final = (
    f"{TEMPLATES} templates",
    f"+ cache, listener with {CONNECTIONS} busy connections",
    "+ persistent cache",
    "+ TLS listener and YAML",
)
"""Each adds to the one before."""


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.agent", __doc__)
    parser.add_argument("--seconds", type=float, default=4, help="duration of each run (4)")
    results.run("agent", parser.parse_args(), _measure, CONCLAVE.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with temporary_cluster(CONCLAVE, size=1, has_tls=True) as cluster:
        cluster.request("POST", "sys/mounts/app", {"type": "kv"})
        for number in range(TEMPLATES):
            cluster.request("PUT", f"app/{number}", {"password": "x" * 1000, "ttl": "1s"})
        (port,) = free_ports(1)
        rows: list[Row] = [
            (name, *(_peak_mb(each, cluster, level, port, arguments.seconds) for each in (CONCLAVE, OPENBAO)))
            for level, name in enumerate(SETUPS)
        ]
    return {"tables": [Table(("configuration", "`conclave agent`, MB", "`bao agent`, MB"), rows)]}


def _config(node: Node, level: int, port: int) -> dict[str, object]:
    assert node.tls, "the cluster has TLS"
    contents = '{{ with secret "app/%d" }}{{ .Data | ' + ("toYAML" if level >= 3 else "toJSON") + " }}{{ end }}"
    config: dict[str, object] = {
        "vault": {"address": node.address, "ca_cert": str(node.tls.file)},
        "auto_auth": {"method": [{"type": "token_file", "config": {"token_file_path": "token"}}]},
        "template": [{"contents": contents % number, "destination": f"out/{number}"} for number in range(TEMPLATES)],
    }
    if level >= 1:
        tls = {"tls_cert_file": str(node.certificate), "tls_key_file": str(node.key_file)}
        persist = {"persist": {"type": "kubernetes", "path": ".", "service_account_token_file": "token"}}
        config["listener"] = [
            {"type": "tcp", "address": f"127.0.0.1:{port}", **(tls if level >= 3 else {"tls_disable": True})}
        ]
        config["cache"] = {"use_auto_auth_token": True, **(persist if level >= 2 else {})}
    return config


def _peak_mb(program: Program, cluster: Cluster, level: int, port: int, seconds: float) -> float:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "token").write_text(cluster.token)
        (directory / "agent.json").write_text(json.dumps(_config(cluster.leader(), level, port)))
        command = [program.command[0], "agent", "-config=agent.json", "-log-level=error", "-log-format=json"]
        with subprocess.Popen(command, cwd=directory, env={"HOME": name}, stdout=subprocess.DEVNULL) as agent:
            try:
                cluster.wait("the files are rendered", lambda: len(list(directory.glob("out/?"))) == TEMPLATES)
                tls = cluster.leader().context() if level >= 3 else None
                with ThreadPoolExecutor(CONNECTIONS) as pool:
                    list(
                        pool.map(
                            lambda _: _read(port, tls, seconds) if level else time.sleep(seconds), range(CONNECTIONS)
                        )
                    )
                return int(Path(f"/proc/{agent.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6
            finally:
                agent.kill()


def _read(port: int, tls: ssl.SSLContext | None, seconds: float) -> None:
    place, deadline = f"127.0.0.1:{port}", time.monotonic() + seconds
    with closing(
        http.client.HTTPSConnection(place, timeout=30, context=tls)
        if tls
        else http.client.HTTPConnection(place, timeout=30)
    ) as connection:
        while time.monotonic() < deadline:
            connection.request("GET", "/v1/app/0")
            if b"password" not in connection.getresponse().read():
                raise NotReady("the agent did not return the secret")


if __name__ == "__main__":
    main()
