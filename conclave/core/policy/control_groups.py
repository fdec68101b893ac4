"""The `control_group` of a rule: the operations that need approvals, and the groups that give them. Pure.

    control_group = {
        ttl = "4h"
        require_reason = true
        factor "leads" {
            controlled_capabilities = ["update"]
            identity { group_names = ["leads"], approvals = 2 }
        }
    }

A *factor* is one demand: here, two members of the group "leads" must approve. A factor *guards* the operations in its
`controlled_capabilities`, or all if it names none. A guarded request is stored, and runs once all its factors are satisfied.
That is its *release* (`core/request/approvals/`).

The parser accepts all that Vault's accepts: keys in any case, unknown keys, and repeated ones. Where such a text has several
readings, the strictest applies, and the writer gets a warning.

Source: the pages "Control groups" of Vault and OpenBao; `tests/e2e/vault/test_control_groups.py` compares the parsers.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
from msgspec import Struct, structs

from conclave.formats import hcl
from conclave.formats.durations import parse_seconds
from conclave.formats.text import shortened
from conclave.sdk.engine import Operation

TTL_SECONDS_DEFAULT: Final = 24 * 3600
"""As in Vault. OpenBao has no default, and drops the request."""
APPROVALS_MAX: Final = 100
"""The most approvals of one request. There is a limit because each approval is checked again at the release."""
NO_SELF_APPROVAL: Final = "self_auth_allowed has no effect: nobody can approve their own request"
SUBSCRIBE: Final = "subscribe"
_SUDO: Final = "sudo"
_CONTROLLABLE: Final = (*Operation, _SUDO, SUBSCRIBE)
_NUMBER_MAX: Final = 2**63 - 1
_GO_INTEGER: Final = re.compile(r"\+?(?:[0-9_]+|0[xob][0-9a-f_]+)", re.IGNORECASE)
_KEY_CHARACTERS_MAX: Final = 64


class Factor(Struct, frozen=True, omit_defaults=True):
    """A number of approvals by the members of some groups. It is stored by the names of its fields."""

    name: str
    capabilities: tuple[str, ...]
    group_names: tuple[str, ...]
    approvals: int
    group_ids: tuple[str, ...] = ()

    @property
    def guards_all(self) -> bool:
        """Whether it guards every operation. Any operation may need `sudo`."""
        return not self.capabilities or _SUDO in self.capabilities

    @property
    def groups(self) -> tuple[str, ...]:
        """The names and ids of its groups."""
        return self.group_names + self.group_ids


class ControlGroup(Struct, frozen=True, omit_defaults=True):
    """Factors that must all be satisfied within a time. It is stored by the names of its fields."""

    factors: tuple[Factor, ...]
    ttl_seconds: int
    asks_self_approval: bool = False  # only for the warning
    remarks: tuple[str, ...] = ()  # about the parts of its text that have no effect
    requires_reason: bool = False

    def of(self, operation: Operation) -> ControlGroup | None:
        """Return the part that guards an operation; None if no factor does."""
        factors = tuple(each for each in self.factors if each.guards_all or operation in each.capabilities)
        return structs.replace(self, factors=factors) if factors else None

    @property
    def guards_events(self) -> bool:
        """Whether a factor names `subscribe`. A subscription cannot wait, so the rule grants no events."""
        return any(SUBSCRIBE in each.capabilities for each in self.factors)

    def warnings(self) -> Iterator[str]:
        """Yield the ways in which it does not do what its text says."""
        yield from self.remarks
        if self.asks_self_approval:
            yield NO_SELF_APPROVAL
        if self.guards_events:
            yield 'a subscription cannot wait for an approval, so a rule that controls "subscribe" grants no events'
        for factor in self.factors:
            if _SUDO in factor.capabilities:
                yield f'factor "{factor.name}" controls "sudo", so it guards every operation of its rule'
            if factor.approvals > APPROVALS_MAX:
                yield f'factor "{factor.name}" can never be satisfied: a request has at most {APPROVALS_MAX} approvals'


NO_FACTORS: Final = ControlGroup((), TTL_SECONDS_DEFAULT)


def combined(one: ControlGroup | None, other: ControlGroup | None) -> ControlGroup | None:
    """Return the stricter of both in every respect, so that no further policy removes a guard."""
    if one is None or other is None:
        return one or other
    return ControlGroup(
        tuple(dict.fromkeys(one.factors + other.factors)),
        min(one.ttl_seconds, other.ttl_seconds),
        requires_reason=one.requires_reason or other.requires_reason,
    )


def parse_control_group(items: Sequence[hcl.Item]) -> ControlGroup:
    """Parse all `control_group` blocks of a rule; raises `HclError`."""
    remarks: list[str] = []
    blocks = [_Block([item], remarks, "ttl", "self_auth_allowed", "require_reason", "factor") for item in items]
    by_name: dict[str, list[hcl.Item]] = {}
    for named in (named for block in blocks for item in block.all("factor") for named in _content(item)):
        by_name.setdefault(named.key, []).append(named)
    factors = [factor for same in by_name.values() for factor in _factors(same, remarks)]
    if not factors:
        raise hcl.HclError("requires at least one factor but had none", items[0].line)
    ttl_seconds = min(_ttl_seconds(block, remarks) for block in blocks)
    asks_self_approval = any(_is_set(each) for block in blocks for each in block.all("self_auth_allowed"))
    requires_reason = any(_is_set(each) for block in blocks for each in block.all("require_reason"))
    return ControlGroup(
        tuple(dict.fromkeys(factors)), ttl_seconds, asks_self_approval, tuple(dict.fromkeys(remarks)), requires_reason
    )


class _Block:
    """The items of some blocks, by their keys in lower case.

    `keys` are the known ones. The constructor appends a warning to `remarks` for each unknown key, and for each repeated one
    other than `factor` and `identity`.
    """

    def __init__(self, blocks: Sequence[hcl.Item], remarks: list[str], *keys: str) -> None:
        self._items: dict[str, list[hcl.Item]] = {key: [] for key in keys}
        for item in (item for block in blocks for item in _content(block)):
            key = item.key.casefold()
            if item.value is None:
                continue
            if key not in keys:
                remarks.append(f'"{shortened(item.key, _KEY_CHARACTERS_MAX)}" on line {item.line} has no effect')
                continue
            if self._items[key] and key not in ("factor", "identity"):
                remarks.append(f'"{key}" is set again on line {item.line}; the stricter reading applies')
            self._items[key].append(hcl.Item(key, item.labels, item.value, item.line))

    def all(self, key: str) -> tuple[hcl.Item, ...]:
        return tuple(self._items[key])


def _content(block: hcl.Item) -> list[hcl.Item]:
    """Return the items in a block. As in JSON, a label counts as a key: `factor "leads" {…}` has the one item `leads {…}`."""
    if block.labels:
        return [hcl.Item(block.labels[0], block.labels[1:], block.value, block.line)]
    return [item for each in hcl.Object((block,), block.line).blocks(block.key, labels=0) for item in each.value.items]


def _factors(blocks: Sequence[hcl.Item], remarks: list[str]) -> list[Factor]:
    """Return the factors of the blocks that share one name.

    If each block is valid alone, each becomes a factor. Otherwise they are merged into one, as when one block has the
    capabilities and another has the identity.
    """
    try:
        return [_factor([each], remarks) for each in blocks]
    except hcl.HclError:
        return [_factor(blocks, remarks)]


def _factor(blocks: Sequence[hcl.Item], remarks: list[str]) -> Factor:
    block = _Block(blocks, remarks, "controlled_capabilities", "identity")
    identity = _Block(block.all("identity"), remarks, "group_names", "group_ids", "approvals")
    controlled = [_strings(each) for each in block.all("controlled_capabilities")]
    # Of repeated keys, the capabilities add up, unless one list is empty and so guards all operations. The highest number of
    # approvals applies, and the last list of groups that is not empty.
    factor = Factor(
        blocks[0].key,
        tuple(name for names in controlled for name in names) if all(controlled) else (),
        _last_list(identity.all("group_names")),
        max(map(_whole_number, identity.all("approvals")), default=0),
        _last_list(identity.all("group_ids")),
    )
    if wrong := set(factor.capabilities).difference(_CONTROLLABLE):
        problem = f'"{min(wrong)}" cannot be controlled; use {", ".join(Operation)}'
    elif not factor.groups:
        problem = "missing approving groups; set group_names or group_ids in its identity"
    elif factor.approvals <= 0:
        problem = "missing required approvals; set approvals in its identity to 1 or more"
    else:
        return factor
    raise hcl.HclError(f'factor "{factor.name}": {problem}', blocks[0].line)


def _ttl_seconds(block: _Block, remarks: list[str]) -> int:
    """Return the shortest positive `ttl` of a block, or else the default."""
    found = []
    for item in block.all("ttl"):
        if not isinstance(item.value, str | int | float) or isinstance(item.value, bool):
            raise hcl.HclError('"ttl" must be a duration', item.line)
        try:
            found.append(parse_seconds(item.value))
        except ValueError as error:
            raise hcl.HclError(f"invalid ttl: {error}", item.line) from None
        if found[-1] < 0:
            remarks.append(f'the negative "ttl" on line {item.line} has no effect')
    return min((each for each in found if each > 0), default=TTL_SECONDS_DEFAULT)


def _last_list(items: Sequence[hcl.Item]) -> tuple[str, ...]:
    return next(filter(None, reversed([_strings(each) for each in items])), ())


def _strings(item: hcl.Item) -> tuple[str, ...]:
    if isinstance(item.value, hcl.Object) and not item.value.items:
        return ()
    if not isinstance(item.value, list) or not all(isinstance(each, str | int | float) for each in item.value):
        raise hcl.HclError(f'"{item.key}" must be a list of strings', item.line)
    return tuple(map(str, item.value))


def _whole_number(item: hcl.Item) -> int:
    """Read a number, or a text with one in Go's syntax."""
    try:
        if isinstance(item.value, str) and _GO_INTEGER.fullmatch(item.value):
            # Digits alone are decimal, even after a leading zero. Base 0 accepts the prefixes 0x, 0o and 0b.
            number = int(item.value, 10 if item.value.lstrip("+").replace("_", "").isdecimal() else 0)
        else:
            number = msgspec.convert(item.value, int, strict=False)
    except ValueError, msgspec.ValidationError:
        raise hcl.HclError(f'"{item.key}" must be a whole number', item.line) from None
    return min(number, _NUMBER_MAX)


def _is_set(item: hcl.Item) -> bool:
    return str(item.value).lower() not in ("false", "0")
