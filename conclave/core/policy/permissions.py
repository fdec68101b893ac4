"""What the rules of one path permit. Pure.

Rules for the same path in several policies are merged: capabilities are combined, `deny` overrides all others, parameter
lists and control groups are merged. A control group is a rule's demand for approvals (`control_groups.py`).

Besides `merged`, there are two other ways to combine `Permissions`: `common` permits only what both permit, and
`restricted_by` adds the approvals and the wrapping of one to the capabilities of the other.
"""

from functools import lru_cache
from typing import Final

from msgspec import Struct, structs

from conclave.core.policy.control_groups import ControlGroup, combined
from conclave.core.policy.rules import Rule, Scalar


class Source(Struct, frozen=True, gc=False):
    """What one policy's rule contributes to the permissions of a path."""

    policy: str
    capabilities: frozenset[str]
    is_templated: bool = False


def granting(sources: frozenset[Source], capability: str) -> set[str]:
    """Return the names of the policies that grant a capability."""
    return {each.policy for each in sources if capability in each.capabilities}


class Permissions(Struct, frozen=True):
    """The combined permissions of all rules for one path.

    Attributes:
        allowed, denied: the values of `allowed_parameters` and `denied_parameters`, by name. An empty list means any value.
        required: the names in `required_parameters`, in lower case.
        min_wrapping_ttl_seconds, max_wrapping_ttl_seconds: 0 sets no limit.
    """

    capabilities: frozenset[str]
    allowed: dict[str, list[Scalar]]
    denied: dict[str, list[Scalar]]
    required: frozenset[str]
    min_wrapping_ttl_seconds: int
    max_wrapping_ttl_seconds: int
    is_plain: bool  # no conditions besides the capabilities
    event_types: frozenset[str] = frozenset()  # patterns of the events that `subscribe` grants
    control_group: ControlGroup | None = None
    sources: frozenset[Source] = frozenset()

    @property
    def is_denied(self) -> bool:
        """Whether a `deny` closes the path."""
        return "deny" in self.capabilities

    @property
    def has_events(self) -> bool:
        """Whether events of some type are permitted."""
        return bool(self.event_types) and "subscribe" in self.capabilities and not self.is_denied

    @property
    def grants(self) -> bool:
        """Whether anything is permitted."""
        return bool(self.capabilities) and not self.is_denied

    @property
    def only_grants(self) -> bool:
        """Whether there are capabilities, but no `deny` and no condition."""
        return self.is_plain and self.grants

    @property
    def policies(self) -> set[str]:
        """The names of the policies whose rules were merged."""
        return {each.policy for each in self.sources}

    def fits_wrapping(self, wrap_ttl_seconds: int | None) -> bool:
        """Whether the requested lifetime of a wrapping token is permitted; None stands for no wrapping."""
        shortest = self.min_wrapping_ttl_seconds
        longest = self.max_wrapping_ttl_seconds
        if not shortest and not longest:
            return True
        if wrap_ttl_seconds is None:
            return False
        return wrap_ttl_seconds >= shortest and (not longest or wrap_ttl_seconds <= longest)

    def restricted_by(self, guard: Permissions) -> Permissions:
        """Return these capabilities with the approvals and the wrapping that another rule demands."""
        return structs.replace(
            self,
            is_plain=False,
            control_group=combined(self.control_group, guard.control_group),
            min_wrapping_ttl_seconds=max(self.min_wrapping_ttl_seconds, guard.min_wrapping_ttl_seconds),
            max_wrapping_ttl_seconds=_least(self.max_wrapping_ttl_seconds, guard.max_wrapping_ttl_seconds),
        )


NOTHING: Final = Permissions(frozenset(), {}, {}, frozenset(), 0, 0, is_plain=True)


def permissions_of(rule: Rule, policy: str = "") -> Permissions:
    """Return the permissions of one rule of a policy."""
    sources = _sources(policy, rule.capabilities, is_templated=rule.is_templated)
    if rule.is_plain and not rule.event_types:
        return _plain(sources)
    return Permissions(
        rule.capabilities,
        rule.allowed_parameters or {},
        rule.denied_parameters or {},
        frozenset(name.lower() for name in rule.required_parameters),
        rule.min_wrapping_ttl_seconds,
        rule.max_wrapping_ttl_seconds,
        rule.is_plain,
        rule.event_types,
        rule.control_group,
        sources,
    )


def merged(one: Permissions, other: Permissions) -> Permissions:
    """Return the permissions of two rules for the same path."""
    is_plain = one.is_plain and other.is_plain
    if is_plain and not (one.event_types or other.event_types):
        return _plain(one.sources | other.sources)
    # Of two wrapping limits, the lower one applies, for the minimum as for the maximum. `common` and `restricted_by` take the
    # higher minimum instead, because a request must then satisfy both.
    return Permissions(
        one.capabilities | other.capabilities,
        _merge_parameters(one.allowed, other.allowed),
        _merge_parameters(one.denied, other.denied),
        one.required | other.required,
        _least(one.min_wrapping_ttl_seconds, other.min_wrapping_ttl_seconds),
        _least(one.max_wrapping_ttl_seconds, other.max_wrapping_ttl_seconds),
        is_plain,
        one.event_types | other.event_types,
        combined(one.control_group, other.control_group),
        one.sources | other.sources,
    )


def common(one: Permissions, other: Permissions | None) -> Permissions:
    """Return permissions that let a request pass only if both arguments do; None permits nothing.

    The result has the sources of `other`.
    """
    other = other or NOTHING
    # The capabilities that both have, and `deny` if either has it.
    capabilities = one.capabilities & other.capabilities | (one.capabilities | other.capabilities) & {"deny"}
    # The allowed values may be globs, which cannot be intersected. So if both limit the parameters, and differently, these
    # operations are not permitted at all.
    if one.allowed and other.allowed and one.allowed != other.allowed:
        capabilities -= {"create", "read", "update", "patch"}
    # `merged` already has the stricter form of the other fields: denied and required parameters, approvals, maximum TTL.
    return structs.replace(
        merged(one, other),
        capabilities=capabilities,
        allowed=one.allowed or other.allowed,
        min_wrapping_ttl_seconds=max(one.min_wrapping_ttl_seconds, other.min_wrapping_ttl_seconds),
        event_types=one.event_types & other.event_types,
        sources=other.sources,
    )


@lru_cache(1024)
def _sources(policy: str, capabilities: frozenset[str], *, is_templated: bool) -> frozenset[Source]:
    return frozenset({Source(policy, capabilities, is_templated)})


@lru_cache(1024)
def _plain(sources: frozenset[Source]) -> Permissions:
    """Return permissions without conditions; the same object for all paths with these sources."""
    capabilities = frozenset(capability for each in sources for capability in each.capabilities)
    return Permissions(capabilities, {}, {}, frozenset(), 0, 0, is_plain=True, sources=sources)


def _least(one: int, other: int) -> int:
    # 0 means that no limit is set, so it never wins.
    return min(one, other) if one and other else one or other


def _merge_parameters(one: dict[str, list[Scalar]], other: dict[str, list[Scalar]]) -> dict[str, list[Scalar]]:
    merged = dict(one)
    for name, values in other.items():
        before = merged.get(name)
        if before is None:
            merged[name] = values
        else:
            # An empty list means any value, so it already includes the other list.
            merged[name] = [*before, *values] if before and values else []
    return merged
