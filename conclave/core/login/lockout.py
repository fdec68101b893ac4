"""Lockout: after too many failed logins, a user name is rejected for a while, even with the right password.

A method gets it by implementing `Engine.login_alias`.

The leader counts failures in memory, as in Vault: failed logins write nothing to the log, so attackers cannot fill the disk.
A new leader starts from zero. Each setting comes from the first of these places that has it:

    the mount                  `user_lockout_config` of `sys/auth/<path>/tune`
    the method's type          `user_lockout "userpass"` of the configuration
    all methods                `user_lockout "all"`
    Vault's defaults           five failures, each within 15 minutes of the last, lock for 15 minutes

`VAULT_DISABLE_USER_LOCKOUT` overrides all of them. Source: Vault's page "User lockout".
"""

from collections.abc import Callable, Mapping
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.routing.mounts import LockoutSettings, Mount, MountTable
from conclave.core.state.shared_table import SharedTable
from conclave.core.state.view import AREA_MOUNTS, StateView
from conclave.crypto.primitives import hash_text
from conclave.formats.duration_fields import Seconds
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.errors import InvalidRequest, PermissionDenied

NAMES_MAX: Final = 100_000
"""Limit of counted names; the mount with the most loses the one with its oldest failure."""
NAME_CHARACTERS_MAX: Final = 128
"""Longer names are counted by their hash, because clients choose them, and they need not exist."""
ALL_METHODS: Final = "all"
NAME_UNKNOWN: Final = " (unknown)"
"""The suffix for unknown names. They are locked, too, so that attackers cannot find out which names exist; but a later user
with such a name can log in."""


DEFAULTS: Final = LockoutSettings(5, 900, 900, is_disabled=False)


class LockoutFields(Struct):
    """The fields of `user_lockout_config`; None keeps the current value, 0 resets it to that of the configuration."""

    lockout_threshold: Annotated[int | None, Meta(description="Number of failed logins that lock a user.")] = None
    lockout_duration: Annotated[Seconds | None, Meta(description="Duration of the lockout.")] = None
    lockout_counter_reset: Annotated[
        Seconds | None, Meta(description="Time without failures after which the count is reset.")
    ] = None
    lockout_counter_reset_duration: Annotated[
        Seconds | None, Meta(description="The command line's name for lockout_counter_reset.")
    ] = None
    lockout_disable: Annotated[bool | None, Meta(description="Disable the lockout.")] = None


def tuned(before: LockoutSettings | None, sent: LockoutFields) -> LockoutSettings:
    """Return a mount's settings after a write to `user_lockout_config`.

    Raises:
        InvalidRequest: a number is invalid.
    """
    if sent.lockout_threshold is not None and sent.lockout_threshold < 0:
        raise InvalidRequest("lockout_threshold cannot be negative")
    reset = sent.lockout_counter_reset
    given = {
        "threshold": sent.lockout_threshold,
        "duration_seconds": sent.lockout_duration,
        "counter_reset_seconds": sent.lockout_counter_reset_duration if reset is None else reset,
        "is_disabled": sent.lockout_disable,
    }
    return msgspec.structs.replace(
        before or LockoutSettings(), **{name: value for name, value in given.items() if value is not None}
    )


class _Failures(Struct):
    count: int
    last_ns: int


def claimed_name(context: RequestContext) -> str:
    """Return the user name in a login for which failures are counted; for other requests, an empty string."""
    if context.plan.is_authenticated or not context.engine.has_lockout:
        return ""
    return context.engine.login_alias(context, context.location.relative_path)


class Lockouts:
    """Failed logins by mount and user name.

    Args:
        configured: the settings of the configuration, by type of method or `all`.
        is_disabled: True disables all lockouts; None lets the settings decide.
    """

    def __init__(
        self, configured: Mapping[str, LockoutSettings] | None = None, *, is_disabled: bool | None = None
    ) -> None:
        self._configured = dict(configured or {})
        self._is_disabled = is_disabled
        self._failures = SharedTable[str, _Failures](NAMES_MAX)

    def check(self, claimed: str, context: RequestContext) -> None:
        """Raise `PermissionDenied` if the `claimed_name` of a login is locked."""
        for name in (claimed, claimed + NAME_UNKNOWN) if claimed else ():
            is_locked = self.is_locked(
                context.mount.accessor, name, context.now_ns, self._rules_of(context.location.mount)
            )
            if is_locked and (name == claimed or not context.engine.knows_login(context, claimed)):
                raise PermissionDenied("permission denied")

    def count(self, claimed: str, context: RequestContext, *, has_failed: bool) -> None:
        """Count the result of a login for its `claimed_name`."""
        if claimed and has_failed:
            name = claimed if context.engine.knows_login(context, claimed) else claimed + NAME_UNKNOWN
            self.failed(context.mount.accessor, name, context.now_ns, self._rules_of(context.location.mount))
        elif claimed:
            self.succeeded(context.mount.accessor, claimed)

    def locked_names(self, view: StateView) -> dict[str, list[str]]:
        """Return the sorted locked names of a namespace, by the accessor of their mount."""
        mounts = {mount.accessor: mount for mount in MountTable(view.area(AREA_MOUNTS)).all()}
        locked = self.locked(view.now_ns, lambda accessor: self._rules_of(mounts.get(accessor)))
        return {accessor: names for accessor, names in locked.items() if accessor in mounts}

    def _rules_of(self, mount: Mount | None) -> LockoutSettings:
        return DEFAULTS if mount is None else self.rules(mount.type, mount.lockout)

    def rules(self, method_type: str, tuning: LockoutSettings | None = None) -> LockoutSettings:
        """Return the complete settings for a mount of this type with this tuning."""
        rules = tuning or LockoutSettings()
        for name in (method_type, ALL_METHODS):
            rules = rules.over(self._configured.get(name, LockoutSettings()))
        rules = rules.over(DEFAULTS)
        return rules if self._is_disabled is None else msgspec.structs.replace(rules, is_disabled=self._is_disabled)

    @property
    def is_empty(self) -> bool:
        """Whether no failed login is counted."""
        return not self._failures

    def has_failures(self, accessor: str, name: str) -> bool:
        """Whether this name has failed logins."""
        return self._failures.get(accessor, _key(name)) is not None

    def is_locked(self, accessor: str, name: str, now_ns: int, rules: LockoutSettings = DEFAULTS) -> bool:
        """Whether logins with this name are rejected at the mount with this accessor."""
        found = self._failures.get(accessor, _key(name))
        return found is not None and _locks(found, now_ns, rules)

    def failed(self, accessor: str, name: str, now_ns: int, rules: LockoutSettings = DEFAULTS) -> None:
        """Count a failed login."""
        if rules.is_disabled:
            return
        found = self._failures.get(accessor, _key(name))
        if found is None or now_ns - found.last_ns >= rules.counter_reset_seconds * NANOSECONDS:
            found = _Failures(0, now_ns)
        found.count += 1
        found.last_ns = now_ns
        self._failures.put(accessor, _key(name), found)

    def succeeded(self, accessor: str, name: str) -> None:
        """Reset the failures of a name after a successful login or an unlock."""
        self._failures.remove(accessor, _key(name))

    def locked(
        self, now_ns: int, rules_of: Callable[[str], LockoutSettings] = lambda _: DEFAULTS
    ) -> dict[str, list[str]]:
        """Return the sorted locked names by accessor; `rules_of` returns the settings of a mount by its accessor."""
        by_accessor: dict[str, list[str]] = {}
        for accessor, name in sorted(self._failures):
            if self.is_locked(accessor, name, now_ns, rules_of(accessor)):
                by_accessor.setdefault(accessor, []).append(name)
        return by_accessor


def _locks(failures: _Failures, now_ns: int, rules: LockoutSettings) -> bool:
    return (
        not rules.is_disabled
        and failures.count >= rules.threshold
        and now_ns - failures.last_ns < rules.duration_seconds * NANOSECONDS
    )


def _key(name: str) -> str:
    return name if len(name) <= NAME_CHARACTERS_MAX else hash_text(name, "conclave-lockout")
