"""The README's examples on a real cluster: from `setup` to an application that reads its secret, and a fault."""

import shlex
import subprocess

import pytest

from conclave.status.judging import GRACE_SECONDS
from tests.e2e.setup_command.conftest import CONCLAVE, PASSWORD
from tests.support.harness import environment, wait_until
from tests.support.manual import blocks_of, follow, follow_blocks
from tests.support.terminal import converse

pytestmark = pytest.mark.long


def words_of(block):
    """Return the arguments of a block's one command."""
    program, *words = shlex.split(block.commands)
    assert program == "conclave"
    return words


def as_on_the_page(printed, box):
    """Replace the test's port with the default one, which the name of a node omits."""
    port = box.address.partition(":")[2]
    return printed.replace(f":{port}", ":8200").replace(f"-{port}", "")


def test_the_readme_shows_real_output(new_box):
    setup, create, run, who, status, *_ = blocks_of("../README.md")
    first, second, third = new_box(), new_box(), new_box()
    own = {"-dir=node-1": f"-dir={first.root}", "-address=127.0.0.1": f"-address={first.address}"}
    typed = {"DNS name": [""], "New password": [PASSWORD], "Repeat the": [PASSWORD], "Have you stored": ["y"]}

    code, shown = converse([*CONCLAVE, *(own.get(word, word) for word in words_of(setup))], typed, **first.options)

    assert code == 0, shown
    setup.check(as_on_the_page(shown, first))

    variables = environment(first.home)
    create_script, run_script, who_script = (
        each.commands.replace("127.0.0.1:8200", first.address) for each in (create, run, who)
    )
    outputs = follow_blocks([create_script, run_script, who_script], variables)

    for block, output in zip((create, run, who), outputs, strict=True):
        block.check(output)
    first.run("kv", "put", "secret/other/database", "password=s3cret")
    elsewhere = follow(run_script.replace("secret/shop/", "secret/other/"), variables, exit_code=2)
    assert "permission denied" in elsewhere.stderr

    shares = "\n".join(line.split()[-1] for line in shown.splitlines() if "Unseal Key" in line)
    for other in (second, third):
        other.setup(*first.invite(other), "-shares-file=-", stdin=shares)
    third.machine.stop()
    third.setup()

    def report():
        command = [*CONCLAVE, *words_of(status)]
        return subprocess.run(command, capture_output=True, text=True, check=False, **first.options).stdout

    wait_until(lambda: "faulty" in report(), "the node is sealed for longer than a restart takes", 3 * GRACE_SECONDS, 2)

    status.check(as_on_the_page(report(), first))
