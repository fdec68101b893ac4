"""Which responses the cache keeps, and what evicts them."""

import hashlib
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from conclave.agent.metrics import Metrics
from conclave.agent.proxy.cache import Cache
from conclave.agent.upstream import Request
from conclave.client.events import Change
from tests.agent.stand import upstream
from tests.support.outside import OutsideServer

TERMS = {"lease_duration": 1000, "renewable": True}
RESPONSES = {
    "login": {"auth": {"client_token": "parent", "accessor": "a1", "orphan": True, **TERMS}},
    "create": {"auth": {"client_token": "child", "accessor": "a2", **TERMS}},
    "creds": {"lease_id": "db/creds/1", **TERMS},
    "static": {"data": {"a": "b"}, "lease_duration": 1000},
    "renew": {"lease_id": "db/creds/1", **TERMS},
    "renew-self": {"auth": {"client_token": "parent", **TERMS}},
}


def send(cache: Cache, path: str, sender: str = "parent", body: object = None) -> str:
    reply = cache.send(Request("PUT", f"/v1/{path}", {"x-vault-token": sender}, json.dumps(body).encode()))
    return dict(reply.headers)["X-Cache"]


@pytest.fixture
def cache(stub: OutsideServer) -> Cache:
    """Return a cache with a token, its child, and a lease of the child."""
    stub.respond = lambda asked: (200 if (body := RESPONSES.get(asked.path.rpartition("/")[2])) else 204, body)
    made = Cache(upstream(stub.address), None, Metrics(""))
    for path, token in (("auth/a/login", ""), ("auth/token/create", "parent"), ("db/creds", "child")):
        send(made, path, token)
    return made


def test_identical_requests_share_one_lease(cache: Cache) -> None:
    with ThreadPoolExecutor(8) as pool:
        verdicts = sorted(pool.map(lambda _: send(cache, "db/creds"), range(8)))

    assert verdicts == ["HIT"] * 7 + ["MISS"]


@pytest.mark.parametrize(
    ("path", "token"), [("db/creds", "foreign"), ("static", "parent"), ("sys/leases/renew", "child")]
)
def test_other_responses_are_not_cached(cache: Cache, path: str, token: str) -> None:
    assert [send(cache, path, token), send(cache, path, token)] == ["MISS", "MISS"]


def test_a_login_with_other_credentials_in_a_header_is_not_shared(cache: Cache) -> None:
    replies = [cache.send(Request("PUT", "/v1/auth/a/login", {"x-client-cert": name})) for name in "aab"]

    assert [dict(reply.headers)["X-Cache"] for reply in replies] == ["MISS", "HIT", "MISS"]


@pytest.mark.parametrize(
    ("path", "body", "left"),
    [
        ("auth/token/revoke-self", None, ""),
        ("auth/token/revoke", {"token": "child"}, "login"),
        ("auth/token/revoke-accessor", {"accessor": "a2"}, "login"),
        ("auth/token/revoke-orphan", {"token": "parent"}, "create creds"),
        ("sys/leases/revoke", {"lease_id": "db/creds/1"}, "create login"),
        ("sys/leases/revoke/db/creds/1", None, "create login"),
        ("sys/leases/revoke-prefix/db", None, "create login"),
        ("sys/leases/revoke-prefix/d", None, "create creds login"),
    ],
)
def test_a_revocation_evicts_its_entries(cache: Cache, path: str, body: object, left: str) -> None:
    send(cache, path, body=body)

    assert sorted(entry.path.rpartition("/")[2] for entry in cache.entries()) == left.split()


@pytest.mark.parametrize(
    ("kind", "lease_id", "verdict"),
    [("revoked", b"db/creds/1", "MISS"), ("revoked", b"db/creds/2", "HIT"), ("renewed", b"db/creds/1", "HIT")],
)
def test_the_event_of_a_revocation_evicts_its_lease(cache: Cache, kind: str, lease_id: bytes, verdict: str) -> None:
    cache._follow_event(Change(f"lease/{kind}", "db/creds", {"lease_id_sha256": hashlib.sha256(lease_id).hexdigest()}))

    assert send(cache, "db/creds", "child") == verdict


def test_a_path_can_be_cleared(cache: Cache) -> None:
    cache.clear("request_path", "/v1/db")

    assert [send(cache, "db/creds", "child"), send(cache, "auth/token/create")] == ["MISS", "HIT"]


def test_entries_are_renewed_until_the_server_rejects(
    cache: Cache, stub: OutsideServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = time.time() + 700
    monkeypatch.setattr(time, "time", lambda: now)
    cache.step()
    now += 700
    assert send(cache, "db/creds", "child") == "HIT"

    stub.respond = lambda _: (403, {"errors": ["permission denied"]})
    cache.step()

    assert cache.entries() == []


def test_a_full_cache_still_forwards(cache: Cache, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.agent.proxy.cache.ENTRIES_MAX", 3)

    assert [send(cache, "db/creds"), send(cache, "db/creds")] == ["MISS", "MISS"]


def test_a_full_cache_warns_once_and_counts_each_response(
    cache: Cache, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("conclave.agent.proxy.cache.ENTRIES_MAX", 3)

    for path in ("db/creds", "db/creds", "kv/static"):
        send(cache, path)

    assert caplog.text.count("the cache is full") == 1
    assert "_cache_full 2\n" in cache._metrics.prometheus()


@pytest.mark.parametrize(("seconds", "verdicts"), [(900, ["HIT", "MISS"]), (1001, ["MISS", "MISS"])])
def test_a_token_near_its_maximum_keeps_its_leases_but_is_not_handed_out(
    cache: Cache, stub: OutsideServer, monkeypatch: pytest.MonkeyPatch, seconds: int, verdicts: list[str]
) -> None:
    send(cache, "db/creds")
    start, usual = time.time(), stub.respond
    last = {"auth": {"client_token": "parent", "lease_duration": 300, "renewable": True}}
    stub.respond = lambda asked: (200, last) if asked.path.endswith("renew-self") else usual(asked)

    for passed in (700, 850, seconds):
        monkeypatch.setattr(time, "time", lambda passed=passed: start + passed)
        due_at = cache.step()

    assert due_at > time.time()
    assert [send(cache, "db/creds"), send(cache, "auth/a/login", "")] == verdicts
