"""The command at a terminal, with OpenBao's namespaces that have their own seal."""

import json
import os
import pty
import subprocess
from contextlib import suppress

import pytest

from tests.e2e.importing.moves import started_move
from tests.support.harness import conclave

SEAL = 'seal "shamir" { shares = 3 threshold = 2 }'
TREE = {"team/": True, "team/app/": False, "team/app/inner/": True, "shut/": True, "lost/": True}
"""Whether each namespace has a seal."""


def route(path):
    parent, slash, name = path.rstrip("/").rpartition("/")
    return f"{parent}{slash}sys/namespaces/{name}"


def unseal(server, path, shares):
    for share in shares[:2]:
        server.write(f"{route(path)}/unseal", key=share)


def at_terminal(move, arguments, entries):
    """Run the command, and type an entry at each prompt; return its stdout and what the terminal shows."""
    ours, its = pty.openpty()
    environment = {**os.environ, "VAULT_ADDR": move.target.address, "VAULT_TOKEN": move.target.token}
    streams = {"stdin": its, "stderr": its, "stdout": subprocess.PIPE}
    with subprocess.Popen(conclave(*arguments), env=environment, start_new_session=True, **streams) as process:
        os.close(its)
        screen, typed = b"", 0
        with suppress(OSError):  # the command has ended
            while piece := os.read(ours, 4096):
                screen += piece
                if screen.count(b"hidden): ") > typed:
                    os.write(ours, entries[typed].encode() + b"\n")
                    typed += 1
        os.close(ours)
        assert process.wait() == 0, screen
        return process.stdout.read(), screen.decode()


@pytest.fixture(scope="module")
def moved(tmp_path_factory):
    with started_move(tmp_path_factory.mktemp("move"), "bao") as move:
        source, move.shares = move.source, {}
        for path, has_seal in TREE.items():
            move.shares[path] = source.write(route(path), **{"seal": SEAL} if has_seal else {})["data"].get(
                "key_shares"
            )
            unseal(source, path, move.shares[path] or [])
            source.write(f"{path}sys/mounts/kv", type="kv")
            source.write(f"{path}kv/name", name=path)
        move.token = source.write("team/app/auth/token/create", policies=["default"])["auth"]["client_token"]
        source.write(f"{route('shut/')}/seal")
        move.save()
        flags = ["-format=json", "-skip-namespace=lost"]
        for number, path in enumerate(["team/", "shut/"]):
            (file := move.directory / f"keys{number}").write_text("\n".join(move.shares[path]))
            flags.append(f"-namespace-keys-file={path}={file}")
        move.entries = [*source.shares[1:], *move.shares["team/app/inner/"][1:]]
        out, move.screen = at_terminal(move, ["operator", "import", *flags, str(move.snapshot)], move.entries)
        move.report = json.loads(out)
        yield move


def test_the_terminal_shows_prompts_and_a_bar_but_no_share(moved):
    assert "Key share 2 of 2 of the old server" in moved.screen
    assert "Key share 1 of 2 of namespace team/app/inner/" in moved.screen
    assert "Sending the records: " in moved.screen
    assert not [entry for entry in moved.entries if entry in moved.screen]


def test_the_report_names_only_the_skipped_namespace(moved):
    assert (list(moved.findings("")), moved.report["counts"]["namespaces"]) == (["lost/"], 4)
    assert moved.target.keys("sys/namespaces") == ["shut/", "team/"]


@pytest.mark.parametrize("path", ["team/", "team/app/", "team/app/inner/"])
def test_a_namespace_that_was_unsealed_serves_at_once(moved, path):
    assert moved.target.read(f"{path}kv/name") == {"name": path}


def test_a_token_below_a_seal_keeps_working(moved):
    assert moved.target.read("team/app/auth/token/lookup-self", moved.token)["policies"] == ["default"]


def test_a_namespace_that_was_sealed_opens_with_its_old_shares(moved):
    assert moved.target.send("GET", "shut/kv/name").status_code == 503

    unseal(moved.target, "shut/", moved.shares["shut/"])

    assert moved.target.read("shut/kv/name") == {"name": "shut/"}


def test_a_second_run_needs_no_shares_of_namespaces_and_prints_the_same_report(moved):
    keys = f"-unseal-keys-file={moved.shares_file}"

    done = moved.command("operator", "import", "-format=json", keys, str(moved.snapshot))

    assert (done.returncode, json.loads(done.stdout), "already imported" in done.stderr) == (0, moved.report, True)
