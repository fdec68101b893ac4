"""`run` as process 1, and on systems without /proc."""

import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from conclave.cli.run.platforms import family
from tests.support.harness import conclave

WATCH = ("run", "-watch", "-interval=100ms", "-path=secret/app", "sh", "-c")
SERVER = "(trap 'echo stopped; exit' TERM; echo started $PASSWORD; while :; do sleep 0.1; done) 2>/dev/null"


@pytest.fixture(scope="module")
def container():
    command = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.run(["env", *command, "true"], check=False).returncode:
        pytest.skip("this system allows no namespaces")
    return command


def test_process_1_reaps_orphans(runs, container):
    script = "orphan=$(sleep 0.1 & echo $!); while [ -e /proc/$orphan ]; do sleep 0.05; done; echo $PPID; exit 7"

    assert (runs.spawn([*container, *conclave(*WATCH, script)]).wait(60), runs.output) == (7, "1\n")


def test_sigterm_ends_process_1_while_it_reads_secrets(runs, container):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        runs.environment["VAULT_ADDR"] = f"http://127.0.0.1:{silent.getsockname()[1]}"
        process = runs.spawn([*container, *conclave(*WATCH, "true")])
        with silent.accept()[0]:
            os.kill(family.with_descendants([process.pid])[1], signal.SIGTERM)

            assert process.wait(60) == 143


@pytest.mark.parametrize("before", ["true", "mount -t tmpfs none /proc"], ids=["with /proc", "without"])
def test_a_restart_ends_the_orphans_of_the_old_program(runs, container, before):
    runs.spawn([*container, "sh", "-ec", f'{before}; exec "$@"', "-", *conclave(*WATCH, f"({SERVER} &); read line")])
    runs.wait_for("started")

    runs.secret("app", PASSWORD="second")

    runs.wait_for("stopped\nstarted second")


@pytest.mark.skipif(not Path("/bin/ps").exists(), reason="needs ps")
def test_ps_finds_the_descendants_without_proc(runs, monkeypatch):
    monkeypatch.setattr(family, "_PROC", runs.directory / "missing")
    process = runs.spawn(["sh", "-c", "sleep 600 & echo $!; wait"])
    runs.wait_for("\n")

    assert family.with_descendants([process.pid]) == [process.pid, int(runs.output)]
