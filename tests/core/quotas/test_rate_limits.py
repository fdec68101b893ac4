"""Rate limits: how many requests an address may make, and what is rejected as a limit."""

from pathlib import Path
from typing import Any

import pytest

from conclave.core.quotas import rate_limits
from conclave.core.quotas.rate_limits import RateLimit, RateLimiter
from conclave.sdk.engine import Operation, Request
from conclave.sdk.errors import TooManyRequests
from tests.clients import client, is_done, rejection

SECOND_NS = 10**9


def limiter(*limits: RateLimit) -> RateLimiter:
    made = RateLimiter()
    made.use(limits)
    return made


def count_admitted(used: RateLimiter, path: str, *, address: str = "1.1.1.1", now_ns: int = 0, tries: int = 10) -> int:
    """Return how many of some requests at one moment are let through."""
    admitted = 0
    for _ in range(tries):
        try:
            used.admit(Request(id="r", operation=Operation.READ, path=path, remote_address=address), now_ns)
        except TooManyRequests:
            continue
        admitted += 1
    return admitted


def test_an_address_makes_as_many_requests_as_the_rate_says() -> None:
    used = limiter(RateLimit("l", "", 3))

    assert count_admitted(used, "secret/data/a") == 3


def test_the_next_interval_begins_anew() -> None:
    used = limiter(RateLimit("l", "", 3, interval_seconds=2))
    count_admitted(used, "secret/data/a")

    assert count_admitted(used, "secret/data/a", now_ns=SECOND_NS) == 0
    assert count_admitted(used, "secret/data/a", now_ns=2 * SECOND_NS) == 3


def test_an_address_that_made_too_many_is_blocked_for_longer_if_that_is_wanted() -> None:
    used = limiter(RateLimit("l", "", 3, block_interval_seconds=30))
    count_admitted(used, "secret/data/a")

    assert count_admitted(used, "secret/data/a", now_ns=29 * SECOND_NS) == 0
    assert count_admitted(used, "secret/data/a", now_ns=30 * SECOND_NS) == 3


def test_each_address_is_counted_for_itself() -> None:
    used = limiter(RateLimit("l", "", 3))
    count_admitted(used, "secret/data/a")

    assert count_admitted(used, "secret/data/a", address="2.2.2.2") == 3


def test_only_the_narrowest_limit_counts() -> None:
    limits = {"": 100, "secret/": 5, "secret/data/*": 4, "secret/data/a*": 3, "secret/data/a": 2}
    used = limiter(*(RateLimit(path or "all", path, rate) for path, rate in limits.items()))

    paths = ("secret/data/a", "secret/data/ab", "secret/data/b", "secret/metadata/a", "other/a")
    assert [count_admitted(used, path, tries=200) for path in paths] == [2, 3, 4, 5, 100]


def test_limits_follow_their_mount_and_end_with_it() -> None:
    with client() as vault:
        for name, path in {"mount": "secret/", "below": "secret/data/*", "all": ""}.items():
            assert is_done(vault.write(f"sys/quotas/rate-limit/{name}", {"rate": 1000, "path": path}))

        vault.write("sys/remount", {"from": "secret", "to": "moved"})
        assert vault.data("sys/quotas/rate-limit/below")["path"] == "moved/data/*"
        assert is_done(vault.delete("sys/mounts/moved"))

        assert vault.keys("sys/quotas/rate-limit") == ["all"]


def test_whoever_has_made_a_limit_can_remove_it() -> None:
    used = limiter(RateLimit("l", "sys/", 1, interval_seconds=3600))

    assert count_admitted(used, "sys/quotas/rate-limit/l") == 10
    assert count_admitted(used, "sys/mounts") == 1


def test_memory_is_bounded_however_many_addresses_come(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rate_limits, "ADDRESSES_MAX", 100)
    used = limiter(RateLimit("l", "", 1))
    for number in range(110):
        count_admitted(used, "secret/data/a", address=str(number), tries=1)

    assert count_admitted(used, "secret/data/a", address="0") == 1  # forgotten, so it may again
    assert count_admitted(used, "secret/data/a", address="109") == 0


def test_a_limit_holds_from_the_moment_it_is_made_until_it_is_removed() -> None:
    with client() as vault:
        assert is_done(vault.write("sys/quotas/rate-limit/l", {"rate": 1, "path": "cubbyhole", "interval": "1m"}))
        vault.read("cubbyhole/x")

        assert rejection(vault.read("cubbyhole/x")) == (
            'TooManyRequests: request path "cubbyhole/x": rate limit quota exceeded'
        )

        vault.delete("sys/quotas/rate-limit/l")
        assert rejection(vault.read("cubbyhole/x")) == "NotFound"


def test_a_limit_is_described_as_vault_describes_it() -> None:
    with client() as vault:
        vault.write("sys/quotas/rate-limit/l", {"rate": 1.5, "path": "cubbyhole/", "block_interval": 30})

        assert vault.data("sys/quotas/rate-limit/l") == {
            "block_interval": 30,
            "group_by": "ip",
            "inheritable": False,
            "interval": 1,
            "name": "l",
            "path": "cubbyhole/",
            "rate": 1.5,
            "role": "",
            "secondary_rate": 0,
            "type": "rate-limit",
        }
        assert vault.keys("sys/quotas/rate-limit") == ["l"]


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({}, "'rate' is invalid"),
        ({"rate": -1}, "'rate' is invalid"),
        ({"rate": 1, "group_by": "none"}, 'grouping mode "none" is not supported'),
        ({"rate": 1, "group_by": "x"}, 'invalid grouping mode "x"'),
        ({"rate": 1, "secondary_rate": 1}, "secondary rate is only valid when using entity-based grouping"),
        ({"rate": 1, "path": "nomount/"}, 'invalid mount path "nomount/"'),
        ({"rate": 1, "role": "r"}, 'Mount path "" does not support use with role-based quotas'),
        ({"rate": 1, "type": "lease-count"}, 'quota type "lease-count" is not rate-limit'),
        ({"rate": 1, "interval": "-1s"}, "'interval' is invalid"),
        ({"rate": 1, "interval": "x"}, "time: invalid duration"),
    ],
)
def test_what_is_no_limit_is_rejected(fields: dict[str, Any], problem: str) -> None:
    with client() as vault:
        assert problem in rejection(vault.write("sys/quotas/rate-limit/l", fields))


def test_two_limits_cannot_be_about_the_same_path() -> None:
    with client() as vault:
        vault.write("sys/quotas/rate-limit/a", {"rate": 100})
        assert is_done(vault.write("sys/quotas/rate-limit/a", {"rate": 200}))

        assert 'exists under the name "a"' in rejection(vault.write("sys/quotas/rate-limit/b", {"rate": 500}))


def test_limits_can_be_asked_what_holds_for_all_of_them() -> None:
    with client() as vault:
        assert "sys/health" in vault.data("sys/quotas/config")["rate_limit_exempt_paths"]


def test_a_write_without_exempt_paths_sets_the_default_ones():
    with client() as vault:
        vault.write("sys/quotas/config", {"enable_rate_limit_response_headers": True})
        assert "sys/unseal" in vault.data("sys/quotas/config")["rate_limit_exempt_paths"]

        vault.write("sys/quotas/config", {"rate_limit_exempt_paths": []})
        assert not vault.data("sys/quotas/config")["rate_limit_exempt_paths"]


def test_answers_tell_what_is_left_and_rejections_are_audited_if_that_is_wanted(tmp_path: Path) -> None:
    log = tmp_path / "audit.log"
    with client() as vault:
        vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(log)}})
        vault.write("sys/quotas/rate-limit/l", {"path": "secret/", "rate": 2, "interval": "1h"})
        wanted = {"enable_rate_limit_response_headers": True, "enable_rate_limit_audit_logging": True}
        assert is_done(vault.write("sys/quotas/config", wanted))

        first, _, rejected = (vault.read("secret/data/a") for _ in range(3))

        assert first.headers["X-Ratelimit-Limit"] == "2"
        assert first.headers["X-Ratelimit-Remaining"] == "1"
        assert isinstance(rejected, TooManyRequests)
        assert rejected.headers["Retry-After"] == "3600"
        assert "rate limit quota exceeded" in log.read_text().splitlines()[-1]


def test_an_exempt_path_is_not_counted() -> None:
    with client() as vault:
        vault.write("sys/quotas/rate-limit/l", {"path": "secret/", "rate": 1, "interval": "1h"})
        vault.write("sys/quotas/config", {"rate_limit_exempt_paths": ["secret/data/open/*", "secret/config"]})

        responses = [vault.read(path) for path in ("secret/data/open/a", "secret/config", "secret/data/open/b")]
        vault.read("secret/data/a")

        assert not any(isinstance(response, TooManyRequests) for response in responses)
        assert isinstance(vault.read("secret/data/a"), TooManyRequests)


def test_writing_or_removing_a_limit_keeps_the_counts_of_the_others() -> None:
    with client() as vault:
        mine = {"path": "secret/", "rate": 1, "interval": "1h", "group_by": "ip"}
        assert is_done(vault.write("sys/quotas/rate-limit/mine", mine))
        vault.read("secret/config")

        assert is_done(vault.write("sys/quotas/rate-limit/other", {"rate": 50}))
        assert isinstance(vault.read("secret/config"), TooManyRequests)
        assert is_done(vault.delete("sys/quotas/rate-limit/other"))
        assert isinstance(vault.read("secret/config"), TooManyRequests)

        vault.write("sys/quotas/rate-limit/mine", mine)
        assert vault.data("secret/config")


def test_an_absolute_exempt_path_belongs_to_one_namespace() -> None:
    with client() as vault:
        vault.write("sys/namespaces/team")
        vault.write("sys/quotas/config", {"absolute_rate_limit_exempt_paths": ["team/sys/mounts"]})
        vault.write("sys/quotas/rate-limit/all", {"rate": 1, "interval": "1h"})
        vault.read("sys/mounts")

        assert vault.data("team/sys/mounts")
        assert isinstance(vault.read("sys/mounts"), TooManyRequests)
        assert vault.data("sys/quotas/config")["absolute_rate_limit_exempt_paths"] == ["team/sys/mounts"]


@pytest.mark.parametrize("fields", [{}, {"group_by": "ip"}])
def test_the_limit_of_a_namespace_shows_its_grouping_as_written(fields: dict[str, str]) -> None:
    with client() as vault:
        vault.write("sys/namespaces/team")
        vault.write("sys/quotas/rate-limit/l", {"path": "team/", "rate": 1, **fields})

        assert vault.data("sys/quotas/rate-limit/l").get("group_by") == fields.get("group_by")
