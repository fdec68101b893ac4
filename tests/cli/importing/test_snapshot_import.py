"""`operator import` against a server that follows a script: refusals, lost connections, prompts."""

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from conclave.cli.command import Call
from conclave.formats import import_stream
from conclave.migration import transfer
from tests.migration.reading import Tree, file_of

REPORT = {"counts": {"kv_secrets": 7}, "skipped": [], "changed": []}
IDLE = {"phase": "", "done": 0, "total": 0, "imported": None}
BUSY = IDLE | {"phase": "committing", "done": 1, "total": 2}


class Handler(BaseHTTPRequestHandler):
    """`statuses` are used up one by one, and the last one stays; a number is an error."""

    def do_GET(self):
        statuses = self.server.statuses
        status = statuses.pop(0) if len(statuses) > 1 else statuses[0]
        self.reply(*((status, {"errors": ["no"]}) if isinstance(status, int) else (200, {"data": status})))

    def do_POST(self):
        self.server.posts.append(self.path)
        self.server.on_post(self)

    def read_stream(self):
        frames = import_stream.FrameReader()
        while size := int(self.rfile.readline() or b"0", 16):
            frames.take(self.rfile.read(size + 2)[:-2])
        self.rfile.readline()
        self.server.has_ended = frames.has_ended

    def succeed(self):
        self.read_stream()
        if self.server.has_ended:
            self.reply(200, {"data": REPORT})

    def reply(self, status, body, **headers):
        content = json.dumps(body).encode()
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(len(content))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_):
        pass


@pytest.fixture
def target(shell, monkeypatch):
    monkeypatch.setattr(transfer, "POLL_SECONDS", 0.01)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.statuses, server.posts, server.on_post, server.has_ended = [IDLE], [], Handler.succeed, False
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        shell.set(BAO_ADDR=f"http://127.0.0.1:{server.server_port}")
        yield server
        server.shutdown()


@pytest.fixture
def tree():
    return Tree()


@pytest.fixture
def run(shell, target, tree, tmp_path):
    del target

    def run_import(*flags, shares=None):
        (tmp_path / "s").write_bytes(file_of(tree.keys, tree.stored))
        (tmp_path / "keys").write_text("\n".join(shares or tree.keys.shares_base64))
        keys = [] if shares == [] else [f"-unseal-keys-file={tmp_path}/keys"]
        return shell("operator", "import", *keys, *flags, str(tmp_path / "s"))

    return run_import


def imported(tree, **other):
    return IDLE | {
        "imported": {"cluster_id": tree.keys.cluster_id, "index": 100, "time": "noon", "report": REPORT} | other
    }


def lose_connection_then(*statuses):
    def lose(handler):
        handler.read_stream()
        handler.server.statuses = list(statuses)

    return lose


def test_a_dry_run_is_marked_in_the_request_and_in_the_report(run, target):
    done = run("-dry-run")

    assert (done.code, target.posts) == (0, ["/v1/sys/import?dry_run=true"])
    assert done.out.startswith("Dry run. Nothing has changed.")


@pytest.mark.parametrize(("status", "message"), [(403, "needs a root token"), (404, "this server cannot import")])
def test_the_server_is_checked_before_the_shares(run, target, status, message):
    target.statuses = [status]

    done = run(shares=[])

    assert (done.code, message in done.err, done.err.count("\n"), target.posts) == (2, True, 1, [])


@pytest.mark.parametrize(
    ("flags", "shares", "message"),
    [
        ([], [], "no terminal for a prompt"),
        ([], Tree().keys.shares_base64, "do not open the snapshot"),
        (["-seal-config=x"], [], "has key shares, not an automatic seal"),
        (["-skip-namespace=tema"], None, "has no namespace tema/"),
        (["-namespace=team"], None, "into the root namespace"),
        (["-format=raw"], None, "does not support"),
    ],
    ids=range(6),
)
def test_a_local_fault_gets_one_line_and_nothing_is_sent(run, target, flags, shares, message):
    done = run(*flags, shares=shares)

    assert (done.code, message in done.err, done.err.count("\n"), target.posts) == (1, True, 1, [])


def test_recovery_keys_do_not_open_an_automatic_seal(run, tree):
    tree.stored["core/seal-config"] = b'{"type": "awskms"}'

    assert 'has seal "awskms", and recovery keys do not open it' in run().err


def test_a_namespace_with_a_seal_stops_the_command_until_it_is_skipped(run, target, tree):
    tree.add("team/", has_seal=True)
    tree.add("team/app/", has_seal=True)

    assert "-namespace-keys-file=team/=FILE, or leave it out with -skip-namespace=team/" in run().err
    assert target.posts == []
    assert run("-skip-namespace=/team", "-skip-namespace=team/app").code == 0


def test_a_record_that_does_not_decrypt_leaves_the_stream_without_its_end(run, target, tree):
    tree.stored["sys/z"] = b"clear"

    done = run()

    assert (done.code, "does not decrypt" in done.err, target.has_ended) == (1, True, False)


def test_a_repeated_import_prints_the_old_report_and_sends_nothing(run, target, tree):
    target.statuses = [BUSY, 503, BUSY, imported(tree)]

    done = run("-format=json")

    assert (done.code, json.loads(done.out), target.posts) == (0, REPORT, [])
    assert ("already running" in done.err, "already imported at noon" in done.err) == (True, True)


@pytest.mark.parametrize(("other", "shares"), [({"index": 99}, []), ({"cluster_id": "other"}, None)])
def test_a_second_snapshot_is_refused_as_soon_as_that_is_known(run, target, tree, other, shares):
    target.statuses = [imported(tree, **other)]

    done = run(shares=shares)

    assert (done.code, "already imported another snapshot" in done.err, target.posts) == (2, True, [])


def test_after_a_lost_connection_a_completed_import_is_a_success(run, target, tree):
    target.on_post = lose_connection_then(503, BUSY, imported(tree))

    done = run()

    assert (done.code, done.out.startswith("Success!"), len(target.posts)) == (0, True, 1)


@pytest.mark.parametrize(("status", "outcome"), [(IDLE, "Nothing has changed"), (503, "may still complete")])
def test_after_a_lost_connection_the_outcome_is_told(run, target, monkeypatch, status, outcome):
    monkeypatch.setattr(transfer, "OUTAGE_SECONDS_MAX", 0)
    target.on_post = lose_connection_then(status)

    done = run()

    assert (done.code, outcome in done.err, len(target.posts)) == (2, True, 1)


@pytest.mark.parametrize(
    ("status", "message"), [(400, "* a mount is in the way"), (307, "redirects to http://127.0.0.1:1;")]
)
def test_a_response_before_the_end_of_the_body_is_reported(run, target, tree, status, message):
    tree.put(tree.keys, "logical/large", os.urandom(8 << 20))
    location = "http://127.0.0.1:1/v1/sys/import"
    target.on_post = lambda handler: handler.reply(status, {"errors": ["a mount is in the way"]}, Location=location)

    done = run()

    assert (done.code, message in done.err, len(target.posts)) == (2, True, 1)


def test_the_servers_work_has_no_time_limit_and_its_phase_is_shown(run, target, monkeypatch):
    shown = threading.Event()
    monkeypatch.setattr(transfer.Progress, "show", lambda _, label, *__: label == "Committing" and shown.set())

    def work(handler):
        handler.read_stream()
        target.statuses = [BUSY]
        handler.reply(200 if shown.wait(60) else 500, {"data": REPORT})

    target.on_post = work

    assert run().code == 0


@pytest.fixture
def typed(monkeypatch):
    """Give the command a terminal, at which the entries of the returned list are typed."""
    entries = []

    def prompt(call, text):
        call.warn(text)
        if not entries:
            raise KeyboardInterrupt
        return entries.pop(0)

    monkeypatch.setattr("conclave.cli.command.Call.can_prompt", property(lambda _: True))
    monkeypatch.setattr(Call, "prompt_hidden", prompt)
    return entries


def test_a_mistyped_or_repeated_share_is_asked_for_again(run, tree, typed):
    first, second, _ = tree.keys.shares_base64
    typed += [first, "oops", first, second]

    done = run(shares=[])

    assert (done.code, done.err.count("Key share 2 of 2"), done.err.count("Try again")) == (0, 3, 2)
    assert first not in done.err


def test_ctrl_c_gives_one_line(run, typed):
    done = run(shares=[])

    assert (done.code, done.err.splitlines()[1:], typed) == (130, ["Interrupted. Nothing has changed."], [])
