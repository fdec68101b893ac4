"""`operator rotate -all`, and the ages in `operator key-status`."""

import json
import re

import pytest
from msgspec import to_builtins

from conclave.cli.keys import full_rotation
from conclave.system.keys.progress import Progress

GET, POST = "GET /v1/sys/rotate/all", "POST /v1/sys/rotate/all"
DATE = "2020-01-01T00:00:00Z"
DONE = to_builtins(
    Progress(
        done=True,
        term=2,
        start_time=DATE,
        outdated=False,
        resumable=False,
        records_percent=100,
        authority_done=True,
        awaited_members=[],
        pending_namespaces=0,
        pending_archives=[],
        warnings=["c is sealed"],
    )
) | {"effects": ["Sessions end."]}
NEVER = DONE | {"term": 0}
RUNNING = DONE | {"done": False, "resumable": True, "records_percent": 40}


@pytest.fixture
def rotate(server, shell, monkeypatch):
    """Return a function that runs the command against a series of statuses; it also counts the starts."""
    monkeypatch.setattr(full_rotation, "POLL_SECONDS", 0)
    monkeypatch.setattr(full_rotation, "STALLED_POLLS", 2)

    def run(statuses, *flags, start=204, **terminal):
        for each in statuses:
            server.respond(GET, *((each, {"errors": ["no"]}) if isinstance(each, int) else (200, {"data": each})))
        server.respond(POST, start, {"errors": []} if start >= 400 else None)
        return shell("operator", "rotate", "-all", *flags, **terminal), sum(it.method == "POST" for it in server.seen)

    return run


@pytest.mark.parametrize(
    ("answer", "is_terminal", "code", "count"), [("y", True, 0, 1), ("", True, 1, 0), ("y", False, 1, 0)]
)
def test_it_starts_only_after_a_yes_at_a_terminal(rotate, answer, is_terminal, code, count):
    run, starts = rotate([NEVER, DONE], stdin=answer, is_terminal=is_terminal)

    assert (run.code, starts, "-yes" in run.err) == (code, count, not is_terminal)
    assert "Sessions end." in run.err


def test_it_waits_through_an_outage_and_prints_one_document(rotate):
    run, _ = rotate([NEVER, RUNNING, 503, 429, RUNNING, DONE], "-force", "-format=json")

    assert json.loads(run.out)["warnings"] == ["c is sealed"]
    assert run.err.count("40%") == 1


def test_a_second_run_resumes_without_a_question(rotate):
    run, starts = rotate([RUNNING, DONE])

    assert (run.code, starts, "key shares" in run.out, "c is sealed" in run.err) == (0, 0, True, True)


def test_an_outdated_rotation_is_not_resumed(rotate):
    run, starts = rotate([RUNNING | {"resumable": False, "outdated": True}, DONE | {"term": 4}], "-force")

    assert (run.code, starts, "a new rotation" in run.err) == (0, 1, True)


@pytest.mark.parametrize(
    ("start", "later", "code", "count"), [(503, DONE, 0, 1), (503, NEVER, 2, 3), (403, DONE, 2, 1)]
)
def test_a_start_is_repeated_only_if_it_was_lost(rotate, start, later, code, count):
    run, starts = rotate([NEVER, later], "-force", start=start)

    assert (run.code, starts) == (code, count)


@pytest.mark.parametrize(
    ("statuses", "text"),
    [
        ([404], "needs a version"),
        ([403], "Nothing is changed"),
        ([NEVER, 403], "log in again"),
        ([DONE, DONE], "does not know this rotation"),
        ([RUNNING | {"authority_done": False, "awaited_members": ["c"]}], "still trusted"),
    ],
)
def test_an_unfinished_rotation_is_no_success(rotate, statuses, text):
    run, _ = rotate(statuses, "-force")

    assert (run.code, run.out, text in run.err) == (2, "", True)


@pytest.mark.parametrize(
    ("flag", "text"),
    [("-output-policy", '"read", "update", "sudo"'), ("-output-curl-string", "POST"), ("-format=raw", "not support")],
)
def test_some_flags_send_nothing(rotate, server, flag, text):
    run, _ = rotate([NEVER], "-force", flag)

    assert (server.seen, text in run.out + run.err) == ([], True)


def test_the_key_status_has_an_age_for_each_key(server, shell):
    times = {"install_times": {"root": None}, "namespace_install_times": {"a_b/": DATE}}
    server.respond("GET /v1/sys/key-status", body={"data": {"term": 3, "oldest_term": 2, **times}})

    shown = shell("operator", "key-status").out

    assert re.search(
        r"(?s)Key Term +3.*Oldest Term +2.*root +unknown.*namespace a_b/ +01 Jan 20 00:00 UTC +\d+d", shown
    )
