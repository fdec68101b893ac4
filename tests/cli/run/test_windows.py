"""`run` and `kv edit` with Windows' own Python."""

import json
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.wine import windows_path, windows_python

pytestmark = [pytest.mark.suite("windows"), pytest.mark.servers]

PYTHON = ("python", "-ISuc")
PRINTER = "import json, sys; print(json.dumps(sys.argv[1:]))"


@pytest.fixture(scope="module")
def windows(tmp_path_factory):
    with windows_python(tmp_path_factory.mktemp("wine")) as started:
        yield started


@pytest.fixture
def start(windows, runs):
    python, variables = windows
    runs.environment |= variables | {"PYTHONPATH": windows_path(Path(__file__).parents[3])}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return lambda *words: runs.spawn([*python, "-m", "conclave", *words], **pipes)


def test_both_outputs_are_masked_and_the_exit_code_follows_the_revocation(runs, start):
    script = "import os; print(os.environ['USERNAME']); os.write(2, b'a hunter2'); os._exit(42)"

    process = start("run", "-mask", "-path=secret/app", "-path=db/creds/app", *PYTHON, script)

    assert (process.communicate(timeout=60), process.returncode, runs.revoked) == (("*****\n", "a *****"), 42, ["1"])


def test_a_batch_file_is_found_and_its_arguments_stay_text(runs, start):
    (runs.directory / "my npm").write_text("#!/bin/sh")
    (runs.directory / "my npm.cmd").write_text(f'@python -ISc "{PRINTER}" %*\r\n')
    words = ["a b", "", "a&echo b", "x|y>z", "^!", "a b\\", 'say "hi" & more']

    out, err = start("run", "-path=secret/app", "my npm", *words).communicate(timeout=60)

    assert (out, err) == (json.dumps(words) + "\n", "")


def test_a_restart_ends_the_children_of_the_program(runs, start):
    # The file is deleted with its process, and cannot be created twice.
    child = """import os, time
os.open('lock', os.O_CREAT | os.O_EXCL | os.O_TEMPORARY)
print(password := os.environ['PASSWORD'])
time.sleep(0 if password == 'second' else 600)"""
    parent = f"import subprocess; subprocess.run({[*PYTHON, child]})"
    process = start("run", "-watch", "-interval=100ms", "-path=secret/app", *PYTHON, parent)
    assert process.stdout.readline() == "hunter2\n"

    runs.secret("app", PASSWORD="second")

    assert process.communicate(timeout=60) == ("second\n", "A secret has changed; restarting the program.\n")


def test_ctrl_c_does_not_end_the_command_before_the_program(runs, start):
    process = start(
        "run", "-watch", "-interval=100ms", "-path=secret/app", *PYTHON, "print(); input(); raise SystemExit(5)"
    )
    process.stdout.readline()

    process.send_signal(signal.SIGINT)  # Wine turns it into Ctrl+C.
    runs.wait_for_more("secret/data/app", 6)

    assert (process.communicate("\n", timeout=60), process.returncode) == (("", ""), 5)


def test_an_editor_may_be_a_batch_file_with_arguments(runs, start):
    (runs.directory / "my code.cmd").write_text('@echo {"flag": "%1"}> %2\r\n')
    runs.environment["EDITOR"] = f'"{windows_path(runs.directory / "my code")}" --wait'
    runs.set("PUT secret/data/app", {"data": {"version": 2}})

    _, err = start("kv", "edit", "secret/app").communicate(timeout=60)

    assert (err, runs.server.seen[-1].body["data"]) == ("", {"flag": "--wait"})


@pytest.mark.parametrize("word", ["%url%", "a\nb"])
def test_an_argument_that_a_batch_file_could_run_is_rejected(runs, start, word):
    (runs.directory / "app.cmd").write_text("@call echo %*")

    assert start("run", "-path=secret/app", "-template=URL={{.PASSWORD}}", "app", word).wait(60) == 126
