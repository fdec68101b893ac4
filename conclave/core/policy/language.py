"""The language of policies: from a document to its rules.

    path "secret/data/app/*" {
        capabilities = ["read", "update"]
        allowed_parameters = { "*" = [] }
    }

A document is HCL or JSON, possibly in base64. The parser is pure and strict: unknown keys and capabilities are errors, with
Vault's messages.

Vault's language has keys and capabilities for features that this server lacks. One that only grants something is accepted.
One that restricts a rule is rejected (`_RESTRICTIONS`), because without it the rule would grant more than it says.

A document is stored with its *packed rules*: the parsed rules as compressed JSON, so that its first use needs no parser.

Source: Vault's page "Policies"; features measured on a real server.
"""

import base64
import binascii
import zlib
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from typing import Final, NoReturn

import msgspec
from msgspec import Struct, structs

from conclave.core.identity.templates import check_template
from conclave.core.policy.control_groups import NO_FACTORS, SUBSCRIBE, ControlGroup, parse_control_group
from conclave.core.policy.former_grants import with_grant
from conclave.core.policy.rules import ZERO_DENIAL_NS, ZERO_TIME_NS, Policy, Rule, Scalar
from conclave.formats import hcl
from conclave.formats.durations import NANOSECONDS, parse_seconds
from conclave.formats.text import shortened
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import VALUE_BYTES_MAX

POLICY_BYTES_MAX: Final = VALUE_BYTES_MAX
"""Limit of a document together with its packed rules, which usually add a tenth to its size."""
POLICY_CHARACTERS_MAX: Final = POLICY_BYTES_MAX
"""Limit of a document alone."""
RULES_MAX: Final = 22_000
"""Limit of a document's rules, because each process merges them in one step at their first use. Release 0.3.0 accepted
almost as many."""
PARSED_AT_ONCE_MAX: Final = 4096
"""The longest document, in characters, that is parsed on the event loop."""
_SPLIT: Final = "split it into several policies"

QUOTED_CHARACTERS_MAX: Final = 2000
"""Limit of the quoted text in an error message."""
SECONDS_DIGITS_MAX: Final = 11
"""Limit of digits for a time in seconds: until the year 5138."""

CAPABILITIES: Final = frozenset(
    {"create", "read", "update", "patch", "delete", "list", "scan", "recover", "subscribe", "sudo", "deny"}
)
# For `_plain_grant`. It is a tuple because a document may have a list among its capabilities, and looking a list up in a set
# would raise TypeError.
_PLAIN_CAPABILITIES: Final = tuple(CAPABILITIES - {"deny", "recover", "subscribe"})
_RESTRICTIONS: Final = {
    "list_scan_response_keys_filter_path": "listings are not filtered",
    "mfa_methods": "second factors are checked at login only; see identity/mfa/login-enforcement",
    "pagination_limit": "the size of a page cannot be limited",
}
"""Keys that narrow a rule in Vault or OpenBao, and why they cannot be enforced."""
_EMPTY: Final[tuple[hcl.Value, ...]] = ([], "", 0)
_LEGACY: Final = {
    "deny": frozenset({"deny"}),
    "read": frozenset({"read", "list"}),
    "write": frozenset({"create", "read", "update", "delete", "list"}),
    "sudo": frozenset({"create", "read", "update", "delete", "list", "sudo"}),
}
"""The form before capabilities: `policy = "read"`."""
_decode_rules: Final = msgspec.json.Decoder(tuple[Rule, ...]).decode


class Document(Struct, frozen=True):
    """A valid document, ready to be stored."""

    text: str
    rules: tuple[Rule, ...]
    packed_rules: bytes  # as compressed JSON, which is much faster to read than the text


class InvalidPolicy(InvalidRequest):
    """A document that cannot be parsed. Its message is Vault's, which often has no line.

    Attributes:
        problem: the cause alone.
        line: counted from 1.
    """

    def __init__(self, message: str, problem: str, line: int) -> None:
        super().__init__(f"failed to parse policy: {shortened(message, QUOTED_CHARACTERS_MAX)}")
        self.problem = shortened(problem, QUOTED_CHARACTERS_MAX)
        self.line = line


def parse_policy(name: str, text: str, *, allows_colons: bool = False) -> Policy:
    """Parse a policy document.

    Args:
        name: the name of the policy.
        text: HCL or JSON.
        allows_colons: whether to accept `capabilities: [...]`, which is not HCL.

    Raises:
        InvalidPolicy: it is invalid.
    """
    return policy_of(name.lower(), text, rules_of(text, allows_colons=allows_colons))


def rules_of(text: str, *, allows_colons: bool = False) -> tuple[Rule, ...]:
    """Return all rules of a document; raises like `parse_policy`."""
    try:
        document = hcl.parse(text, allows_colons=allows_colons)
        _check_keys(document.body)
        blocks = document.body.blocks("path")
    except hcl.HclError as error:
        place = f"{error.line}:{error.column}" if error.column else f"line {error.line}"
        raise InvalidPolicy(f"At {place}: {error.problem}", error.problem, error.line) from None
    return tuple(parse_rule(block) for block in blocks)


def policy_of(name: str, text: str, rules: tuple[Rule, ...], expires_ns: int = 0) -> Policy:
    """Return the policy of a document whose rules are already parsed.

    Release 0.6.0 stored each grant of `conclave access grant` as a document. `with_grant` recognises those.
    """
    return with_grant(Policy(name, rules, expires_ns), text)


def read_document(text: str) -> Document:
    """Parse a client's document, which may be in base64. Call this in a thread beyond `PARSED_AT_ONCE_MAX`."""
    text = plain_document(text)
    rules = rules_of(text)
    packed_rules = pack_rules(text, rules)
    check_size(rules, packed_rules)
    return Document(text, rules, packed_rules)


def check_size(rules: Sequence[Rule], packed_rules: bytes) -> None:
    """Raise `InvalidRequest` if the first use of a stored policy would delay other requests."""
    if len(rules) > RULES_MAX:
        raise InvalidRequest(f"a policy has at most {RULES_MAX} rules; {_SPLIT}")
    if not packed_rules:  # `pack_rules` has found the text and the rules too large for one record.
        raise InvalidRequest(
            f"a policy and its compiled rules have at most {POLICY_BYTES_MAX} bytes together; {_SPLIT}"
        )


def pack_rules(text: str, rules: tuple[Rule, ...]) -> bytes:
    """Return the rules to store with a text; empty if a record cannot hold both."""
    packed = zlib.compress(msgspec.json.encode(rules))
    return packed if len(text.encode()) + len(packed) <= POLICY_BYTES_MAX else b""


def unpack_rules(packed: bytes) -> tuple[Rule, ...]:
    """Return the rules in a result of `pack_rules`. To save memory, equal sets in them are replaced by one shared set."""
    rules = _decode_rules(zlib.decompress(packed))
    for rule in rules:
        structs.force_setattr(rule, "capabilities", _one_of_each(rule.capabilities))
        structs.force_setattr(rule, "event_types", _one_of_each(rule.event_types))  # Even an empty set takes 216 bytes.
    return rules


def plain_document(text: str) -> str:
    """Return a document as plain text, after checking that it is short enough to parse."""
    # Base64 adds a third. So a text beyond this bound would be too long even after decoding, and is rejected undecoded.
    if len(text) <= POLICY_CHARACTERS_MAX * 3 // 2:
        text = decode_text(text)
    if len(text) > POLICY_CHARACTERS_MAX:
        raise InvalidRequest(f"a policy has at most {POLICY_BYTES_MAX} bytes; {_SPLIT}")
    return text


def decode_text(text: str) -> str:
    """Return a document as plain text; it may be encoded in base64."""
    try:
        return base64.b64decode(text, validate=True).decode()
    except binascii.Error, ValueError:  # every policy has characters that base64 does not have
        return text


def _check_keys(body: hcl.Object) -> None:
    wrong = [item for item in body.items if item.key not in ("path", "name")]
    if wrong:
        raise InvalidPolicy(_invalid_keys(wrong), f'invalid key "{wrong[0].key}"', wrong[0].line)


def _invalid_keys(items: Sequence[hcl.Item]) -> str:
    """List the invalid keys; like Vault, without the line of a block."""
    lines = [
        f'\t* invalid key "{item.key}" on line {0 if isinstance(item.value, hcl.Object) else item.line}\n'
        for item in items
    ]
    noun = "1 error" if len(items) == 1 else f"{len(items)} errors"
    return f"{noun} occurred:\n{''.join(lines)}\n"


def parse_rule(block: hcl.Item) -> Rule:
    """Parse one `path` block; raises `InvalidPolicy`."""
    path = block.labels[0]
    assert isinstance(block.value, hcl.Object), "blocks() returns only objects"
    _check_path(path, block)
    if granted := _plain_grant(block.value):
        return Rule(path.removeprefix("/"), granted, line=block.line)
    items = [item for item in block.value.items if not _is_unused(path, item)]
    rule = _as_written(path, items, block.line)
    if rule.max_wrapping_ttl_seconds and rule.max_wrapping_ttl_seconds < rule.min_wrapping_ttl_seconds:
        _reject(path, block, "max_wrapping_ttl cannot be less than min_wrapping_ttl")
    is_denied = "deny" in rule.capabilities
    if is_denied:  # A denial overrides the rule's other capabilities.
        # With an `expiration` of 0 or before 1970, the denial stays in force; `rules.py` explains these two constants.
        expires_ns = ZERO_DENIAL_NS if rule.expires_ns == ZERO_TIME_NS else rule.expires_ns
        rule = structs.replace(rule, capabilities=frozenset({"deny"}), expires_ns=expires_ns)
    control_group = _control_group(path, items, is_denied=is_denied)
    # A subscription cannot wait for an approval. So a rule that demands one for `subscribe` grants no events.
    if control_group is not None and control_group.guards_events:
        rule = structs.replace(rule, capabilities=rule.capabilities - {SUBSCRIBE}, event_types=frozenset())
    return structs.replace(rule, control_group=control_group)


def _check_path(path: str, block: hcl.Item) -> None:
    if "{{" in path or "}}" in path:
        try:
            check_template(path)
        except ValueError as error:
            _reject(path, block, f"failed to validate policy templating: {error}")
    if "+*" in path:
        _reject(path, block, f"path \"{path}\": invalid use of wildcards ('+*' is forbidden)")


def _as_written(path: str, items: Sequence[hcl.Item], line: int) -> Rule:
    """Read each key of a rule by itself, except `control_group`. `parse_rule` applies the rules between the keys."""
    # `_one_of_each` returns a set that equal rules share, to save memory. A union would create a new set, so the case
    # "capabilities" forms one only if the rule has some already.
    capabilities: frozenset[str] = _one_of_each(())
    allowed: dict[str, list[Scalar]] | None = None
    denied: dict[str, list[Scalar]] | None = None
    required: tuple[str, ...] = ()
    wrapping = {"min_wrapping_ttl": 0, "max_wrapping_ttl": 0}
    expires_ns = 0
    event_types: frozenset[str] = _one_of_each(())
    for item in items:
        match item.key:
            case "comment" | "control_group":
                pass
            case "policy":
                capabilities |= _legacy(path, item)
            case "capabilities":
                capabilities = capabilities | _capabilities(path, item) if capabilities else _capabilities(path, item)
            case "allowed_parameters":
                allowed = _parameters(path, item)
            case "denied_parameters":
                denied = _parameters(path, item)
            case "required_parameters":
                required = tuple(_strings(path, item))
            case "min_wrapping_ttl" | "max_wrapping_ttl":
                wrapping[item.key] = _seconds(path, item)
            case "subscribe_event_types":
                event_types = _one_of_each((*event_types, *_strings(path, item)))
            case "expiration":
                expires_ns = _point_in_time(path, item)
            case _:
                raise InvalidPolicy(f'path "{path}": {_invalid_keys([item])}', f'invalid key "{item.key}"', item.line)
    return Rule(
        path.removeprefix("/"),
        capabilities,
        allowed,
        denied,
        required,
        wrapping["min_wrapping_ttl"],
        wrapping["max_wrapping_ttl"],
        expires_ns,
        line,
        event_types=event_types,
    )


def _plain_grant(body: hcl.Object) -> frozenset[str] | None:
    """Return the capabilities of a block that has nothing but a list of `_PLAIN_CAPABILITIES`; None for any other block.

    Most blocks are like that, and `parse_rule` skips its further checks for them.
    """
    if len(body.items) != 1 or body.items[0].key != "capabilities":
        return None
    values = body.items[0].value
    is_plain = isinstance(values, list) and all(map(_PLAIN_CAPABILITIES.__contains__, values))
    return _one_of_each(tuple(values)) if is_plain else None


def _control_group(path: str, items: Sequence[hcl.Item], *, is_denied: bool) -> ControlGroup | None:
    blocks = [item for item in items if item.key == "control_group"]
    try:
        return parse_control_group(blocks) if blocks else None
    except hcl.HclError as error:
        if is_denied:  # Vault ignores an invalid control group in a `deny` rule, and no request can reach that group.
            return NO_FACTORS
        problem = f"control_group on line {error.line}: {error.problem}"
        # `_reject` reports the line of its item, so this copy of the block has the line of the error.
        _reject(path, hcl.Item(blocks[0].key, blocks[0].labels, blocks[0].value, error.line), problem)


def _is_unused(path: str, item: hcl.Item) -> bool:
    """Tell whether a key of a rule changes nothing on this server; reject one that would have to restrict the rule."""
    if item.key not in _RESTRICTIONS:
        return item.key == "control_group" and item.value in _EMPTY
    if item.value not in _EMPTY:
        _reject(
            path,
            item,
            f'"{item.key}" on line {item.line} is not supported: {_RESTRICTIONS[item.key]}. '
            "Without it, the rule would grant more than it says",
        )
    return True


def _reject(path: str, item: hcl.Item, what: str) -> NoReturn:
    place = f'path "{path}": '  # some of Vault's messages have it twice
    raise InvalidPolicy(place + what, what.removeprefix(place), item.line)


def _strings(path: str, item: hcl.Item) -> list[str]:
    return [_text(value) for value in _scalars(path, item)]


def _scalars(path: str, item: hcl.Item) -> list[Scalar]:
    values = item.value
    if not isinstance(values, list) or not all(isinstance(value, str | int | float) for value in values):
        _reject(path, item, f'path "{path}": "{item.key}" must be a list of strings, on line {item.line}')
    return values


def _text(value: hcl.Value) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


def _legacy(path: str, item: hcl.Item) -> frozenset[str]:
    if not isinstance(item.value, str) or item.value not in _LEGACY:
        _reject(path, item, f'path "{path}": invalid policy "{_text(item.value)}"')
    return _LEGACY[item.value]


def _capabilities(path: str, item: hcl.Item) -> frozenset[str]:
    found = _strings(path, item)
    wrong = next((each for each in found if each not in CAPABILITIES), None)
    if wrong is not None:
        _reject(path, item, f'path "{path}": invalid capability "{wrong}"')
    return _one_of_each(tuple(found))


@lru_cache(1024)
def _one_of_each(capabilities: tuple[str, ...] | frozenset[str]) -> frozenset[str]:
    """Return a shared set for all rules with the same capabilities, because there may be thousands."""
    return frozenset(capabilities)


def _parameters(path: str, item: hcl.Item) -> dict[str, list[Scalar]]:
    """Parse `{ "name" = ["value", …] }`; names are case-insensitive.

    If two names differ only in case, their lists are combined. An empty list stands for every value, so if only one is
    empty, the stricter one applies: the empty list in `denied_parameters`, and the other list in `allowed_parameters`.
    """
    objects = item.value if isinstance(item.value, list) else [item.value]
    found: dict[str, list[Scalar]] = {}
    for each in objects:
        if not isinstance(each, hcl.Object):
            _reject(path, item, f'path "{path}": "{item.key}" must be a map of lists, on line {item.line}')
        for inner in each.items:
            name = inner.key.lower()
            values = _scalars(path, inner)
            before = found.get(name, values)
            is_everything = item.key == "denied_parameters" and not (before and values)
            if is_everything:
                found[name] = []
            elif before is values:  # The name occurs for the first time.
                found[name] = values
            else:
                found[name] = [*before, *values]
    return found


def _seconds(path: str, item: hcl.Item) -> int:
    value = item.value
    if not isinstance(value, (str, int, float)):
        _reject(path, item, f'"{item.key}" must be a duration, on line {item.line}')
    try:
        seconds = parse_seconds(value)
    except ValueError as error:
        _reject(path, item, f"error parsing {item.key}: {error}")
    if seconds < 0:
        _reject(path, item, f"{item.key} must not be negative")
    return seconds


def _point_in_time(path: str, item: hcl.Item) -> int:
    try:
        # An `expires_ns` of 0 means that the rule has no `expiration`. So 0 and times before 1970 become `ZERO_TIME_NS`, with
        # which a rule keeps restricting, but grants nothing.
        return max(ZERO_TIME_NS, parse_time_ns(_text(item.value)))
    except ValueError as error:
        _reject(path, item, f'path "{path}": invalid expiration time: {error}')


def parse_time_ns(text: str) -> int:
    """Return a time, given in RFC 3339 or as seconds since 1970, in nanoseconds.

    Raises:
        ValueError: it has neither form.
    """
    if text.isascii() and text.isdecimal() and len(text) <= SECONDS_DIGITS_MAX:
        return int(text) * NANOSECONDS
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        moment = None
    if moment is None or moment.tzinfo is None:
        raise ValueError("could not parse string as date and time")
    return round(moment.timestamp()) * NANOSECONDS
