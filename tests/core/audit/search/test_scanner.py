"""The scanner, on logs that the tests write."""

import gzip
import io
import json
import math

import pytest

from conclave.core.audit.broker import TEST_PATH
from conclave.core.audit.chain.files import LogFile
from conclave.core.audit.records import Style, Subject, request_record
from conclave.core.audit.search.process import Task, search_devices
from conclave.core.audit.search.query import Grouping, Query, person_in, query_of
from conclave.core.audit.search.scanner import Scanner
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Operation, Request

ALICE = {"display_name": "userpass-alice", "entity_id": "e1", "metadata": {"username": "alice"}, "policies": ["shop"]}


def logged(second, path="secret/data/db", auth=ALICE, response=None, chain=0, **request):
    request = {"id": str(second), "operation": "read", "path": path, "mount_type": "kv"} | request
    first = {"time": rfc3339(second * 10**9), "type": "request", "auth": auth, "request": request}
    last = first | {"type": "response", "response": response or {"data": {"metadata": {"version": second}}}}
    for number, each in enumerate((first, last) if chain else (), chain):
        length = len(json.dumps(each, separators=(",", ":"))) - 1
        each["chain"] = f"r{0:08}.{0:08}.{1:020}.{number}.{length}.{0:032}.{0:032}"
    return "".join(
        json.dumps(each, separators=(",", ":"), ensure_ascii=False) + "\n" for each in (first, last)
    ).encode()


def search(files, **query):
    scanner = Scanner(Query(**query), "The log")
    for name, content in (files if isinstance(files, dict) else {"log": files}).items():
        scanner.scan(LogFile(name, io.BytesIO(content)), name)
    return scanner.found()


def ids(found):
    return [int(row.request_id) for row in found.rows]


@pytest.mark.parametrize(
    "convert",
    [
        bytes,
        gzip.compress,
        bytes.rstrip,
        lambda log: log.decode().encode("utf-16"),
        lambda log: log.decode().encode("utf-8-sig"),
        lambda log: log.replace(b"\n", b"\r\n"),
        lambda log: log.replace(b"\n", b"\r"),
        lambda log: log.replace(b"/", b"\\/").replace(b"&", b"\\u0026").replace("ü".encode(), b"\\u00FC"),
        lambda log: log.replace(b'{"time"', b'\xff host {"a": 1}: {"time"'),
        lambda log: log + log,
    ],
)
def test_a_request_is_found_once_in_any_form_of_its_log(convert, monkeypatch):
    monkeypatch.setattr("conclave.core.audit.chain.files._BLOCK_BYTES", 101)
    log = logged(1, "secret/data/ü&b") + logged(2, "secret/data/ü&b2") + logged(3, "secret/data/ü&b")

    found = search(convert(log), paths=("secret/ü&b",))

    assert (ids(found), {row.outcome for row in found.rows}, found.incomplete) == ([3, 1], {"ok"}, [])


@pytest.mark.parametrize(("path", "expected"), [("secret/db", [1]), ("team/secret/d*", [2]), ("secret/*", [3, 1])])
def test_a_path_starts_in_the_root_namespace(path, expected):
    log = logged(1) + logged(2, namespace={"path": "team/"}) + logged(3, "secret/metadata/db")

    assert ids(search(log, paths=(path,))) == expected


def test_a_request_without_a_response_has_an_unknown_outcome():
    assert search(logged(1).splitlines()[0]).rows[0].outcome == "unknown"


def test_a_child_token_cannot_claim_a_name():
    log = logged(1) + logged(2, auth=ALICE | {"display_name": "token-alice", "entity_id": "e2"})

    assert person_in(search(log, who=("alice",), grouping=Grouping.PEOPLE), "alice") == "e1"


def test_an_ambiguous_name_is_not_guessed():
    log = logged(1) + logged(2, auth=ALICE | {"display_name": "my-ldap-alice", "entity_id": "e2"})

    with pytest.raises(ValueError, match=r"my-ldap/alice \(e2\), userpass/alice \(e1\)"):
        person_in(search(log, who=("alice",), grouping=Grouping.PEOPLE), "alice")


def test_a_cut_result_has_the_newest_requests_and_says_so():
    found = search(b"".join(map(logged, (9, 1, 2, 3, 8, 4, 5, 6))), limit=2)

    assert (ids(found), len(found.incomplete)) == ([9, 8], 1)


@pytest.mark.parametrize(
    ("files", "words"),
    [
        ({"log": logged(9), "log.2.gz": logged(1)}, "lacks a file between"),
        ({"log": logged(90_000), "log-19700101": logged(1)}, "a file may be missing"),
        ({"log": logged(9, chain=5), "log-19700101": logged(1, chain=1)}, "lacks records between"),
        ({"log": logged(9, chain=5)}, "lacks records before"),
        ({"log": gzip.compress(logged(1))[:-9]}, "cannot be read"),
        ({"log": logged(1)[:-9]}, "damaged records"),
        ({"log": b"<json:object>\n"}, "has no records"),
    ],
)
def test_what_a_log_lacks_is_named(files, words):
    (sentence,) = search(files).incomplete

    assert words in sentence


def test_a_device_that_was_enabled_again_may_have_missed_requests():
    subject = Subject(Request("id", Operation.UPDATE, TEST_PATH), Operation.UPDATE)
    log = logged(1) + request_record(subject, 5 * 10**9, Style(str, str))

    assert "enabled again" in search(log, paths=("secret/db",)).incomplete[0]


def test_a_chain_shows_that_a_silence_is_no_gap():
    assert search({"log": logged(90_000, chain=3), "log.1": logged(1, chain=1)}).incomplete == []


@pytest.mark.parametrize("grouping", [Grouping.READS, Grouping.REQUESTS])
def test_a_group_counts_a_request_once_although_two_devices_have_it(tmp_path, grouping):
    for name, log in {"a.log": logged(3), "a.log.1": logged(1) + logged(2), "b.log": logged(1) + logged(2)}.items():
        (tmp_path / name).write_bytes(log)
    files = {each: str(tmp_path / f"{each}.log") for each in "ab"}

    (row,) = search_devices(Task(Query(policy="shop", grouping=grouping), "n", files, math.inf)).rows

    assert (row.count, row.version, row.time_ns) == (3, 3, 3 * 10**9)
    assert (row.versions, row.first_ns) == ((1, 2, 3), 10**9)


def test_created_credentials_have_their_handles():
    responses = {
        "auth/token/create-orphan": {"auth": {"accessor": "a"}},
        "auth/approle/role/web/secret-id": {"wrap_info": {"wrapped_accessor": "b"}},
        "pki/issue/web": {"data": {"serial_number": "c"}},
        "pki/revoke": {"data": {"serial_number": "d"}},
    }
    log = b"".join(logged(1, at, ALICE, each, operation="update", mount_type="pki") for at, each in responses.items())

    rows = search(log, grouping=Grouping.CREATED).rows

    assert {row.created: row.handle for row in rows} == {"token": "a", "secret-id": "b", "certificate": "c"}


@pytest.mark.parametrize(("file", "deadline"), [("hidden", 0), ("hidden", math.inf), ("hidden/x", 0), ("hidden2", 0)])
def test_a_node_reports_an_obstacle_without_the_name_of_its_file(tmp_path, file, deadline):
    (tmp_path / "hidden").write_bytes(logged(1)[:-9])

    (sentence,) = search_devices(Task(Query(), "n", {"file/": str(tmp_path / file)}, deadline)).incomplete

    assert "hidden" not in sentence


@pytest.mark.parametrize(
    "wrong", [{"since": "7"}, {"since": "2999-01-01T00:00:00Z"}, {"path": "a/*/b"}, {"operation": "raed"}, {"limit": 0}]
)
def test_a_mistaken_question_is_rejected(wrong):
    with pytest.raises(ValueError, match=next(iter(wrong))):
        query_of(**{"path": "", "since": "", "operation": "", "denied": False, "limit": 1} | wrong, now_ns=10**18)
