"""The `control_group` of a rule: the operations that need approvals, and the groups that give them. Pure.

    control_group = {
        ttl = "4h"
        factor "leads" {
            controlled_capabilities = ["update"]
            identity { group_names = ["leads"], approvals = 2 }
        }
    }

Source: OpenBao's page "Control groups"; the rejections were measured on a real server.
"""

from typing import Any, Final, TypeVar

import msgspec
from msgspec import Struct, structs

from conclave.formats import hcl
from conclave.formats.durations import parse_seconds
from conclave.sdk.engine import Operation

T = TypeVar("T")

TTL_SECONDS_DEFAULT: Final = 24 * 3600
"""As in Vault. OpenBao has no default, and drops the request."""
APPROVALS_MAX: Final = 100
"""Of one factor, and of one request, because each is checked again at the release."""
NO_SELF_APPROVAL: Final = "self_auth_allowed has no effect: nobody can approve their own request"


class Factor(Struct, frozen=True):
    """A number of approvals by the members of some groups. It is stored by the names of its fields."""

    name: str
    capabilities: tuple[str, ...]
    group_names: tuple[str, ...]
    approvals: int


class ControlGroup(Struct, frozen=True):
    """Factors that must all be satisfied within a time. It is stored by the names of its fields."""

    factors: tuple[Factor, ...]
    ttl_seconds: int
    asks_self_approval: bool = False  # only for the warning

    def of(self, operation: Operation) -> "ControlGroup | None":
        """Return the part that guards an operation; None if no factor does."""
        factors = tuple(each for each in self.factors if operation in each.capabilities)
        return structs.replace(self, factors=factors) if factors else None


def combined(one: ControlGroup | None, other: ControlGroup | None) -> ControlGroup | None:
    """Return the stricter of both in every respect, so that no further policy removes a guard."""
    if one is None or other is None:
        return one or other
    return ControlGroup(
        tuple(dict.fromkeys(one.factors + other.factors)),
        min(one.ttl_seconds, other.ttl_seconds),
        one.asks_self_approval or other.asks_self_approval,
    )


def parse_control_group(item: hcl.Item) -> ControlGroup:
    """Parse the `control_group` of a rule; raises `HclError`."""
    body = _block(hcl.Object((item,), item.line), item.key)
    _check_keys(body, "ttl", "self_auth_allowed", "factor")
    factors = tuple(dict.fromkeys(map(_factor, body.blocks("factor"))))
    if not factors:
        raise hcl.HclError("requires at least one factor but had none", item.line)
    return ControlGroup(
        factors, _ttl_seconds(body), _value(body, "self_auth_allowed", bool, "true or false", default=False)
    )


def _ttl_seconds(body: hcl.Object) -> int:
    given = _value(body, "ttl", str | int | float, "a duration", default=0)
    try:
        seconds = parse_seconds(given)
    except ValueError as error:
        raise hcl.HclError(f"invalid ttl: {error}", body.line) from None
    if seconds < 0:
        raise hcl.HclError("ttl must not be negative", body.line)
    return seconds or TTL_SECONDS_DEFAULT


def _factor(block: hcl.Item) -> Factor:
    _check_keys(block.value, "controlled_capabilities", "identity")
    identity = _block(block.value, "identity")
    _check_keys(identity, "group_names", "approvals")
    factor = Factor(
        block.labels[0],
        _value(block.value, "controlled_capabilities", tuple[str, ...], "a list of strings", default=()),
        _value(identity, "group_names", tuple[str, ...], "a list of strings", default=()),
        _value(identity, "approvals", int, "a whole number", default=0),
    )
    if not factor.capabilities:
        problem = "missing controlled capabilities; set controlled_capabilities"
    elif wrong := set(factor.capabilities).difference(Operation):
        problem = f'"{min(wrong)}" cannot be controlled; use {", ".join(Operation)}'
    elif not factor.group_names:
        problem = "missing approving groups; set group_names in its identity"
    elif not 0 < factor.approvals <= APPROVALS_MAX:
        problem = f"missing required approvals; set approvals in its identity to between 1 and {APPROVALS_MAX}"
    else:
        return factor
    raise hcl.HclError(f'factor "{factor.name}": {problem}', block.line)


def _block(body: hcl.Object, key: str) -> hcl.Object:
    """Return the content of all blocks with this key."""
    return hcl.Object(tuple(item for block in body.blocks(key, labels=0) for item in block.value.items), body.line)


def _check_keys(body: hcl.Object, *keys: str) -> None:
    """Reject unknown keys, and repeated ones, whose earlier value might have been stricter."""
    for item in body.items:
        if item.key not in keys:
            raise hcl.HclError(f'invalid key "{item.key}"', item.line)
        if item.key != "factor" and item is not body.get(item.key):
            raise hcl.HclError(f'"{item.key}" is set twice', item.line)


def _value(body: hcl.Object, key: str, kind: Any, expected: str, *, default: T) -> T:
    item = body.get(key)
    if item is None:
        return default
    try:
        value: T = msgspec.convert(item.value, kind, strict=False)
    except msgspec.ValidationError:
        raise hcl.HclError(f'"{key}" must be {expected}', item.line) from None
    return value
