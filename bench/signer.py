"""Token requests to a real kube-apiserver: with `conclave kubernetes signer`, and with the API server's own key file.

Each way to sign has its own control plane, and each signer its own three nodes with an audit device. They run in
alternating rounds. Kubernetes' programs must be on the PATH.
"""

import argparse
import shutil
import statistics
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from bench.harness import load
from bench.harness.clusters import CONCLAVE, NotReady
from bench.harness.load import LoadOptions, Target
from bench.harness.processes import children_of, usage_of
from bench.reporting import results
from bench.reporting.tables import Row, Table
from tests.e2e.kubernetes.control_plane import ControlPlane, decoded
from tests.e2e.kubernetes.plugins import started_signer
from tests.e2e.kubernetes.vaults import started_vault

ALGORITHMS: Final = ("RS256", "ES256")
PAIRS: Final = (("RS256", "ES256"), ("RS256", "RS256"), ("ES256", "ES256"))
"""The algorithms of the key file and of the signer. The first pair is the default of each."""
PROGRAMS: Final = ("kube-apiserver", "etcd", "plugin", "vault")
REQUEST: Final = Target("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", '{"spec":{}}')


class Setup(NamedTuple):
    """A control plane, and the process ids of those `PROGRAMS` that take part."""

    plane: ControlPlane
    pids: Mapping[str, Sequence[int]]


class Figures(NamedTuple):
    """The result of a round. CPU time is per token, for each of `PROGRAMS`."""

    rate: float
    p50_ms: float
    p99_ms: float
    cpu_microseconds: Mapping[str, float]


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.signer", __doc__)
    parser.add_argument("--seconds", type=int, default=3, help="length of each measurement (3)")
    parser.add_argument("--rounds", type=int, default=5, help="measurements, of which the median counts (5)")
    parser.add_argument("--connections", type=int, default=32, help="clients with one request at a time (32)")
    arguments = parser.parse_args()
    if not shutil.which("kube-apiserver"):
        parser.error("kube-apiserver is not on the PATH; `make bench NAME=signer` installs it")
    results.run("signer", arguments, _measure, CONCLAVE.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    options = LoadOptions(arguments.connections, arguments.seconds, is_bearer=True)
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory, ExitStack() as stack:
        setups = {
            (kind, algorithm): stack.enter_context(start(Path(tempfile.mkdtemp(dir=directory)), algorithm))
            for algorithm in ALGORITHMS
            for kind, start in (("key file", _with_key_file), ("signer", _with_signer))
        }
        for (_, algorithm), setup in setups.items():
            _check(setup.plane, algorithm)
            _run_round(setup, options)  # warms up
        rounds = [{name: _run_round(each, options) for name, each in setups.items()} for _ in range(arguments.rounds)]
    return {"tables": _tables({name: [each[name] for each in rounds] for name in setups})}


@contextmanager
def _with_key_file(directory: Path, algorithm: str) -> Iterator[Setup]:
    plane, file = ControlPlane(directory), directory / "ec.key"
    key = ec.generate_private_key(ec.SECP256R1())
    file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
    flags = (f"--service-account-key-file={file}", f"--service-account-signing-key-file={file}")
    with plane.started(*(flags if algorithm == "ES256" else ())):
        yield Setup(plane, {name: [process.pid] for name, process in plane.processes.items()})


@contextmanager
def _with_signer(directory: Path, algorithm: str) -> Iterator[Setup]:
    plane = ControlPlane(directory)
    with (
        started_vault(directory) as vault,
        started_signer(vault, algorithm=algorithm) as plugin,
        plane.started(plugin.api_server_flag()),
    ):
        assert plugin.process is not None
        nodes = [node.process.pid for node in vault.nodes if node.process]
        workers = [child for pid in nodes for child in children_of(pid)]
        pids = {name: [process.pid] for name, process in plane.processes.items()}
        yield Setup(plane, pids | {"plugin": [plugin.process.pid], "vault": nodes + workers})


def _check(plane: ControlPlane, algorithm: str) -> None:
    """Verify a token, because the API server also issues tokens with a wrong signature."""
    token = plane.token("default", "default")
    if decoded(token)[0]["alg"] != algorithm or plane.user_of(token) is None:
        raise NotReady(f"the API server does not issue valid tokens with {algorithm}")


def _run_round(setup: Setup, options: LoadOptions) -> Figures:
    def cpu_seconds() -> dict[str, float]:
        return {name: sum(usage_of(pid).cpu_seconds for pid in pids) for name, pids in setup.pids.items()}

    before = cpu_seconds()
    done = load.run(setup.plane.address, [REQUEST], options, token=setup.plane.admin_token)
    used = {name: (seconds - before[name]) * 1e6 / done.requests for name, seconds in cpu_seconds().items()}
    return Figures(done.rate, done.p50_ms, done.p99_ms, used)


def _tables(rounds: Mapping[tuple[str, str], Sequence[Figures]]) -> list[Table]:
    rates = {name: statistics.median(each.rate for each in figures) for name, figures in rounds.items()}
    ratios: list[Row] = []
    for theirs, ours in PAIRS:
        file, signer = rates["key file", theirs], rates["signer", ours]
        ratios.append((f"{theirs} / {ours}", file, signer, f"**{signer / file:.2f}**"))
    costs = [(", ".join(name), *_costs(figures)) for name, figures in rounds.items()]
    return [
        Table(("algorithm of key file / signer", "key file, tokens/s", "signer, tokens/s", "ratio"), ratios),
        Table(("setup", "p50, ms", "p99, ms", *(f"{name}, µs" for name in PROGRAMS)), costs),
    ]


def _costs(rounds: Sequence[Figures]) -> Row:
    cpu = {
        name: statistics.median(each.cpu_microseconds[name] for each in rounds) for name in rounds[0].cpu_microseconds
    }
    p50, p99 = statistics.median(each.p50_ms for each in rounds), statistics.median(each.p99_ms for each in rounds)
    return (p50, p99, *map(cpu.get, PROGRAMS))


if __name__ == "__main__":
    main()
