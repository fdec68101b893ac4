"""Lockout: who is rejected, for how long, by whose settings, and what is kept of those who try."""

import pytest

from conclave.core.login.lockout import DEFAULTS, NAME_CHARACTERS_MAX, LockoutFields, Lockouts, tuned
from conclave.core.routing.mounts import LockoutSettings
from tests.clients import client, rejection

SECOND_NS = 10**9


def failing(name: str, count: int = DEFAULTS.threshold, rules: LockoutSettings = DEFAULTS) -> Lockouts:
    lockouts = Lockouts()
    for _ in range(count):
        lockouts.failed("up", name, 0, rules)
    return lockouts


def test_one_failure_less_does_not_lock() -> None:
    assert not failing("bob", DEFAULTS.threshold - 1).is_locked("up", "bob", 0)


def test_a_lock_is_of_one_name_at_one_mount_and_ends() -> None:
    lockouts = failing("bob")

    assert lockouts.is_locked("up", "bob", DEFAULTS.duration_seconds * SECOND_NS - 1)
    assert not lockouts.is_locked("up", "eve", 0)
    assert not lockouts.is_locked("other", "bob", 0)
    assert not lockouts.is_locked("up", "bob", DEFAULTS.duration_seconds * SECOND_NS)


def test_a_long_name_is_locked_and_let_in_again_but_not_kept() -> None:
    name = "x" * (NAME_CHARACTERS_MAX + 1)
    lockouts = failing(name)

    assert lockouts.is_locked("up", name, 0)
    assert not lockouts.is_locked("up", name + "x", 0)
    assert all(len(kept) <= NAME_CHARACTERS_MAX for kept in lockouts.locked(0)["up"])
    lockouts.succeeded("up", name)
    assert not lockouts.is_locked("up", name, 0)


def test_a_threshold_and_a_duration_of_its_own_count_at_a_mount() -> None:
    rules = Lockouts().rules("userpass", LockoutSettings(threshold=2, duration_seconds=10))
    lockouts = failing("bob", 2, rules)

    assert lockouts.is_locked("up", "bob", 9 * SECOND_NS, rules)
    assert not lockouts.is_locked("up", "bob", 10 * SECOND_NS, rules)


def test_the_count_starts_again_after_the_time_that_was_set() -> None:
    rules = Lockouts().rules("userpass", LockoutSettings(threshold=2, counter_reset_seconds=10))
    lockouts = failing("bob", 1, rules)

    lockouts.failed("up", "bob", 10 * SECOND_NS, rules)
    assert not lockouts.is_locked("up", "bob", 10 * SECOND_NS, rules)
    lockouts.failed("up", "bob", 19 * SECOND_NS, rules)
    assert lockouts.is_locked("up", "bob", 19 * SECOND_NS, rules)


def test_what_locked_before_a_mount_was_told_not_to_locks_no_longer() -> None:
    lockouts = failing("bob")
    disabled = lockouts.rules("userpass", LockoutSettings(is_disabled=True))

    assert not lockouts.is_locked("up", "bob", 0, disabled)
    assert lockouts.locked(0, lambda _: disabled) == {}


def test_a_mount_goes_before_its_type_its_type_before_all_methods_and_those_before_the_defaults() -> None:
    lockouts = Lockouts(
        {"all": LockoutSettings(8, 80, is_disabled=True), "userpass": LockoutSettings(7, is_disabled=False)}
    )

    assert lockouts.rules("userpass", LockoutSettings(threshold=6)) == LockoutSettings(6, 80, 900, is_disabled=False)
    assert lockouts.rules("userpass") == LockoutSettings(7, 80, 900, is_disabled=False)
    assert lockouts.rules("approle") == LockoutSettings(8, 80, 900, is_disabled=True)


@pytest.mark.parametrize("is_disabled", [True, False])
def test_the_environment_goes_before_everything(is_disabled: bool) -> None:
    lockouts = Lockouts(is_disabled=is_disabled)

    assert lockouts.rules("userpass", LockoutSettings(is_disabled=not is_disabled)).is_disabled is is_disabled


def test_tuning_changes_what_was_sent_and_leaves_the_rest() -> None:
    before = tuned(None, LockoutFields(lockout_threshold=3, lockout_duration=60))

    after = tuned(before, LockoutFields(lockout_counter_reset_duration=30, lockout_disable=True))

    assert after == LockoutSettings(3, 60, 30, is_disabled=True)


def test_lockouts_of_a_method_whose_logins_are_not_counted_cannot_be_tuned() -> None:
    with client() as vault:
        outcome = vault.write("sys/auth/token/tune", {"user_lockout_config": {"lockout_threshold": 3}})

    assert 'user lockout configuration for auth type "token" not allowed' in rejection(outcome)


def test_failures_at_one_mount_do_not_unlock_the_users_of_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.core.login.lockout.NAMES_MAX", 4)
    lockouts = Lockouts()
    for _ in range(5):
        lockouts.failed("auth_1", "ann", 0)

    for number in range(10):
        lockouts.failed("auth_2", str(number), 0)

    assert lockouts.is_locked("auth_1", "ann", 0)
    assert [number for number in range(10) if lockouts.has_failures("auth_2", str(number))] == [7, 8, 9]
