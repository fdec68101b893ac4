"""Rejects an unknown field that looks like a misspelt restriction. Pure.

Vault ignores unknown fields, and clients rely on that: they send the fields of other versions, and write back what a read
returned. But an ignored `secret_id_bound_cidr` gives a role that works from everywhere. So an unknown field is rejected if

* the declared field that it resembles most is absent, under each of its names, and
* its value would restrict something in that field.

The words in a field's name tell whether it restricts. So the rule covers every engine and plugin without a declaration.

Resemblance is measured in *slips*. A slip is one added, dropped or wrong letter, or two swapped ones. Names that differ only
in plurals or in the order of their words are also one slip apart. `declared` is the struct with the fields of the operation.
"""

import re
from collections.abc import Iterable, Mapping
from functools import cache, lru_cache
from typing import Any, Final

from msgspec import Struct

from conclave.sdk.engine import Request
from conclave.sdk.engine.mark_keys import OLDER_NAME_OF
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import WITH_BODY, convert_fields, decode_as_sent
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.sdk.fields.marks import marked_fields

NAMES_MAX: Final = 64
"""Unknown fields of one request that are compared. A login needs no token, and may send thousands."""
NAME_CHARACTERS_MAX: Final = 64
"""A longer name resembles no field."""
LONG_NAME_CHARACTERS: Final = 10
"""From this length, a name may have two slips instead of one."""

_SENT_BY_CLIENTS: Final = frozenset({"min_encryption_versoin"})
"""Terraform's provider sends this for each new transit key, and its users cannot correct it."""

_LIMITS: Final = re.compile(
    r"""
    (?:\A|_) (?:  # a whole word of the name, as in `secret_id_bound_cidrs`
        allowed | disallowed | denied | permitted | excluded? | required | bound | boundary | cidrs? | approvals?
      | policy | policies | scopes | audiences? | principals | key_usage | critical | validations | supported_algs
      | server_id_header | userfilter | groupfilter
      | max | min | ttl | uses | expiration | expiry | expire | after | lockout | cas
    ) (?:_|\Z)
    | \A (?: lease | period | token_period ) \Z  # only as the whole name
    """,
    re.VERBOSE,
)
"""Names of fields that restrict with any value but an empty one."""
_ON_RESTRICTS: Final = re.compile(
    r"""
    (?:\A|_) (?:  # a whole word of the name, as in `token_no_default_policy`
        required? | enforce | verify | bind | deny | disallow | disabled | no_default | only | dry_run
      | starttls | ocsp_enabled | disable_upsert | keep
    ) (?:_|\Z)
    """,
    re.VERBOSE,
)
"""Names of switches that restrict when they are on."""
_OFF_RESTRICTS: Final = re.compile(
    r"""
    (?:\A|_) (?: allow | allowed | renewable | flag ) (?:_|\Z)  # a whole word of the name, as in `allow_localhost`
    | \A enabled \Z
    """,
    re.VERBOSE,
)
"""Names of switches that restrict when they are off."""
_NO_LIMITS: Final = re.compile(
    r"""
    (?:\A|_) skip_                              # It skips a check.
    | \A identity_token_ | \A rotation_policy \Z  # These belong to Vault Enterprise.
    """,
    re.VERBOSE,
)
"""Names that have one of the words above, and yet restrict nothing."""
_EMPTY: Final[tuple[Any, ...]] = (None, "", 0, "0", "0s", [], {})
"""Values that set no limit, so nothing is lost if a misspelt field with one of them is ignored."""
_ABSENT: Final[tuple[Any, ...]] = (None, "", [])
"""Values with which a declared field counts as not sent. 0 and False do count as sent."""
_FILLERS: Final = frozenset({"token", "secret", "id", "bound", "name", "list", "allowed"})
"""Words that some routes have in the name of a field, and others do not."""
_OFF: Final = (False, "0", "f", "F", "false", "FALSE", "False")
"""The ways in which a client can turn a switch off."""
_WORD: Final = re.compile(r"[A-Z]?[a-z0-9]+|[A-Z0-9]+(?![a-z])")
"""A word with at most a first capital, or one in capitals: "maxTTLSeconds" has "max", "TTL" and "Seconds"."""


def reject_misspelt(declared: type[Struct], request: Request, unknown: Iterable[str]) -> None:
    """Check the fields of a request that its operation does not declare.

    Raises:
        InvalidRequest: one resembles an absent field that restricts. The message has both names, and no value.
    """
    if suspects := _suspects(declared, unknown):
        given = decode_as_sent(request.body) if request.operation in WITH_BODY else request.query
        _check(declared, given, suspects)


def convert_checked[S: Struct](declared: type[S], given: Mapping[str, Any]) -> S:
    """Convert an object within a request, such as a mount's `config`; raises like `convert_fields` and `reject_misspelt`."""
    unknown = [name for name in given if name not in declared.__struct_encode_fields__]
    _check(declared, given, _suspects(declared, unknown))
    return convert_fields(declared, given)


def _suspects(declared: type[Struct], unknown: Iterable[str]) -> list[str]:
    """Return the unknown names that resemble a field."""
    names = [name for name in unknown if len(name) <= NAME_CHARACTERS_MAX and name not in _SENT_BY_CLIENTS]
    return [name for name in names[:NAMES_MAX] if _nearest(declared, name)]


def _check(declared: type[Struct], given: Mapping[str, Any], suspects: list[str]) -> None:
    for name in suspects:
        nearest = _nearest(declared, name)
        declared_names = (other for field in nearest for other in _names_of(declared, field.name))
        is_also_sent_correctly = any(given.get(other) not in _ABSENT for other in declared_names)
        if is_also_sent_correctly:
            continue
        for field in nearest:
            if _restricts(field, given[name]):
                raise InvalidRequest(
                    f'unknown field "{name}": did you mean "{field.name}"? Without it, that restriction would not apply'
                )


def _restricts(field: Field, value: Any) -> bool:
    if field.is_ignored or _NO_LIMITS.search(field.name):
        return False
    if field.kind != "boolean":
        return value not in _EMPTY and bool(_LIMITS.search(field.name))
    if value in _OFF:
        return bool(_OFF_RESTRICTS.search(field.name))
    return value not in _EMPTY and bool(_ON_RESTRICTS.search(field.name))


@cache
def _names_of(declared: type[Struct], name: str) -> frozenset[str]:
    """Return the current name of a field, and its older ones."""
    newer_by_older = {field.encode_name: newer for field, newer in marked_fields(declared, OLDER_NAME_OF)}
    current = newer_by_older.get(name, name)
    return frozenset({current, *(older for older, newer in newer_by_older.items() if newer == current)})


@lru_cache(maxsize=1024)  # A client sends the same unknown fields each time.
def _nearest(declared: type[Struct], name: str) -> tuple[Field, ...]:
    """Return the fields that a name resembles most; none if it resembles none.

    The fields with the fewest slips win. If two slips are not enough, a name that sounds like a restriction may have left out
    a word: `policies` then resembles `allowed_policies`.
    """
    typed = _words(name)
    for slips in range(3):
        found = tuple(field for field, words in _spellings(declared) if _resembles(typed, words, slips))
        if found:
            return found
    if not (_LIMITS.search("_".join(typed)) or _OFF_RESTRICTS.search(name)):
        return ()
    shared_word_count = {field.name: len({*typed} & {*words}) for field, words in _spellings(declared)}
    near = [field for field, words in _spellings(declared) if _lacks_a_word(typed, words)]
    return tuple(sorted(near, key=lambda field: -shared_word_count[field.name]))


@cache
def _spellings(declared: type[Struct]) -> list[tuple[Field, list[str]]]:
    """Return the fields with their words; older names come last."""
    fields = sorted(fields_of(declared), key=lambda field: field.is_hidden)
    return [(field, _words(field.name)) for field in fields]


def _words(name: str) -> list[str]:
    """Split a name at underscores, dashes and capitals."""
    return [word.lower() for word in _WORD.findall(name)]


def _resembles(typed: list[str], declared: list[str], slips: int) -> bool:
    typed_text = "".join(typed)
    declared_text = "".join(declared)
    if slips == 0:
        return typed_text == declared_text
    if slips == 1 and _stems(typed) == _stems(declared):
        return True
    if slips == 2 and len(declared_text) < LONG_NAME_CHARACTERS:
        return False
    return _is_within(typed_text, declared_text, slips)


def _stems(words: list[str]) -> list[str]:
    """Return words without their order and their plurals. Only some routes have "token" in the names of a token's fields."""
    return sorted(re.sub(r"ies\Z", "y", word).removesuffix("s") for word in words if word != "token")


def _lacks_a_word(typed: list[str], declared: list[str]) -> bool:
    """Tell whether the typed name is the declared one with at most one word left out. `_FILLERS` are ignored in both.

    For example, `policies` matches `allowed_policies`, and `domains` matches `permitted_domains`.
    """
    typed_stems = set(_stems(typed)) - _FILLERS
    declared_stems = set(_stems(declared)) - _FILLERS
    if not typed_stems:
        return False
    return typed_stems <= declared_stems and len(declared_stems - typed_stems) <= 1


def _is_within(one: str, other: str, slips: int) -> bool:
    """Tell whether so many added, dropped, wrong or swapped letters make two texts equal (Damerau, 1964)."""
    if one == other:
        return True
    if slips == 0 or abs(len(one) - len(other)) > slips:
        return False
    while one[:1] == other[:1]:
        one = one[1:]
        other = other[1:]
    # The first letters differ now. Try each slip that explains that: an added, a dropped or a wrong letter, or a swap.
    rests = [(one[1:], other), (one, other[1:]), (one[1:], other[1:])]
    if one[:2] == other[:2][::-1]:
        rests.append((one[2:], other[2:]))
    return any(_is_within(*rest, slips - 1) for rest in rests)
