"""What a mount needs is imported when it is loaded."""

import pickle
import subprocess
import sys
from collections.abc import Iterable
from contextlib import ExitStack

import pytest

from conclave import engines, methods
from tests.e2e.first_requests.cases import CASES, Mount
from tests.support.source import ROOT

REGISTRIES: dict[str, Iterable[str]] = {
    "engine": engines.REGISTRY,
    "method": methods.REGISTRY,
    "database": engines.DATABASES,
}
SAME_CODE = {"mysql-aurora", "mysql-rds", "mysql-legacy", "valkey"}
BUILT_IN = [
    (group, kind)
    for group, registry in REGISTRIES.items()
    for name in registry
    if (kind := name.removesuffix("-database-plugin")) not in SAME_CODE
]


@pytest.fixture(scope="module")
def fresh_node(tmp_path_factory):
    def faults_of(*order):
        pickle.dump(order, process.stdin)
        process.stdin.flush()
        return pickle.load(process.stdout)

    command = [sys.executable, "-m", "tests.e2e.first_requests.fresh_node"]
    variables = {"HOME": str(tmp_path_factory.mktemp("home")), "AWS_EC2_METADATA_DISABLED": "true"}
    with subprocess.Popen(command, cwd=ROOT, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield faults_of


@pytest.mark.usefixtures("loopback_only")
@pytest.mark.parametrize(("group", "kind"), BUILT_IN)
def test_the_first_requests_after_an_unseal_import_nothing(fresh_node, group, kind):
    case = CASES.get(f"{group}_{kind.replace('-', '_')}")
    assert case, "add its typical requests to cases.py"
    with ExitStack() as stack:
        mount = Mount(stack, group, kind)
        calls = case(mount)

        faults = fresh_node(mount.log, mount.vault.fake.made, calls)

    assert not faults, "\n".join(faults)
