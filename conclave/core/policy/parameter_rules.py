"""Whether the fields of a request fit a rule's allowed, denied and required parameters. Pure.

A client must not avoid a rule by spelling a value differently: if the rule denies `ttl = "1h"`, it also denies 3600. So a
field that the handler declares arrives here as a `Decoded` (`sdk/fields/decoded.py`). Its `decode` gives the *meaning* of a
value: the list of entries that the handler would get. The sent value and the rule's values are compared by their meanings. A
denial also holds for the text as it was sent, and without the white space around it, which most handlers remove.

A field can also have several names, such as `policies` and `token_policies`. And it can be *in the path*: the request has
given its value through a placeholder of the route, such as `{name}`, or through another field.

Clients write both the policies and the requests, and could make the comparison slow. So plain values are looked up in a set,
and the comparisons with globs are limited.

Source: Vault's page "Policies", "Parameter constraints".
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from conclave.core.policy.rules import Scalar
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from conclave.sdk.fields.decoded import POLICY_FIELDS, Decoded, undeclared

type Listed = Mapping[str, Sequence[Scalar]]
"""Values by the names of parameters; an empty list stands for all values."""

COMPARISONS_MAX: Final = 50_000
"""Limit of a request's comparisons of a string with a glob: about 20 ms."""
COMPARED_CHARACTERS: Final = 256
"""A string counts once more for each piece of this length."""
SPELLINGS_MAX: Final = 4
"""Limit of a request's names for one restricted parameter, because each is compared with all values of the rule."""


def parameters_fit(
    allowed: Listed,
    denied: Listed,
    parameters: Mapping[str, Any],
    required: Collection[str] = (),
    in_rule: Collection[str] = (),
) -> bool:
    """Whether no parameter is denied, all are allowed, and the required ones have a value.

    `in_rule` has the route's placeholders that the rule's own path includes, such as "name" for `identity/group/name/*`. If
    that rule denies all values of the parameter "name", it keeps the name out of the body, but accepts the name in the path.

    Raises:
        InvalidRequest: deciding that needs too many comparisons, or a compared value is too long.
    """
    _check_spellings(allowed, denied, parameters)
    comparer = _Comparer()
    missing = set(required)
    for spelled, value in parameters.items():  # Names that differ only in case are all checked.
        parameter = _Parameter(spelled, value)
        if parameter.sent is not None:
            missing.difference_update(parameter.spellings)
        if parameter.is_excluded(allowed, denied):
            return False
        denials = parameter.denials(allowed, denied, in_rule)
        if any(comparer.is_denied(values, parameter.sent, parameter.field) for values in denials):
            return False
        lists = parameter.allowed_lists(allowed)
        if lists and not any(comparer.is_allowed(values, parameter.sent, parameter.field) for values in lists):
            return False
    return not missing


class _Parameter:
    """One parameter of a request. Its methods find the parts of a rule that apply to it.

    Attributes:
        field: how to decode its values; None if they are only compared as they are.
        sent: its plain JSON value.
        spellings: the name that was sent, and then the other names of its field.
        names: the same in lower case, as a rule has them.
    """

    def __init__(self, spelled: str, value: Any) -> None:
        # Of the fields that the handler does not declare, only those with names of policies can be decoded.
        self.field = value if isinstance(value, Decoded) else undeclared(spelled.lower(), value)
        self.sent, others = (value, ()) if self.field is None else (self.field.sent, self.field.names)
        self.spellings = (spelled, *others)
        self.names = [name.lower() for name in self.spellings]

    def is_excluded(self, allowed: Listed, denied: Listed) -> bool:
        """Whether the rule denies all parameters, or allows only others. Neither applies to a part of the path."""
        if self.field is not None and self.field.is_in_path:
            return False
        is_unlisted = bool(allowed) and "*" not in allowed and allowed.keys().isdisjoint(self.names)
        return "*" in denied or is_unlisted

    def denials(self, allowed: Listed, denied: Listed, in_rule: Collection[str]) -> list[Sequence[Scalar]]:
        """Return the lists of its denied values, one for each of its names; an empty list denies all values."""
        sent_name = self.names[0]
        # A denial holds for all names of the field, with one exception. Say that a rule allows some `token_policies`, and
        # denies `policies` altogether. Its author only wants to close the second name. So if the rule lists the sent name,
        # an empty list under another name is ignored.
        is_listed = sent_name in allowed or sent_name in denied
        names = [name for name in self.names if name in denied]
        denials = [denied[name] for name in names if denied[name] or name == sent_name or not is_listed]
        if self.field is not None and self.field.is_in_path and self.field.placeholder in in_rule:
            return list(filter(None, denials))  # Only denials of particular values apply; see `parameters_fit`.
        return denials

    def allowed_lists(self, allowed: Listed) -> list[Sequence[Scalar]]:
        """Return the lists of its allowed values; one of them must fit, if there are any."""
        # If the sent name has a list, only that list counts: the list of another name must not allow further values.
        names = self.names[:1] if self.names[0] in allowed else self.names
        return [_allowed_for(name, allowed) for name in names if name in allowed]


def _check_spellings(allowed: Listed, denied: Listed, parameters: Collection[str]) -> None:
    if len(parameters) <= SPELLINGS_MAX:
        return
    for name, count in Counter(map(str.lower, parameters)).items():
        if count > SPELLINGS_MAX and (allowed.get(name) or denied.get(name)):
            raise InvalidRequest(
                f"a parameter that the policy restricts may be sent in at most {SPELLINGS_MAX} spellings"
            )


def _check_length(sent: Any) -> None:
    """Reject a value that takes too long to normalise, or to write as text.

    Only the routes that store a client's own data accept a body with such a value.
    """
    length = 0
    waiting = [sent]
    while waiting:
        each = waiting.pop()
        if isinstance(each, str):
            length += len(each)
        elif isinstance(each, int):
            length += each.bit_length() // 3  # about its digits
        elif isinstance(each, list):
            waiting += each
        elif isinstance(each, dict):
            waiting += (*each, *each.values())
    if length > FIELDS_BYTES_MAX:
        raise InvalidRequest(f"a parameter whose values the policy restricts has at most {FIELDS_BYTES_MAX >> 20} MiB")


class _Comparer:
    """Compares the values of one request, within its limit. A list is compared by its entries."""

    def __init__(self) -> None:
        self._comparisons = 0

    def is_denied(self, denied: Sequence[Scalar], sent: Any, field: Decoded | None) -> bool:
        """Tell whether a value is denied. All values are compared as strings, so that no other spelling gets through.

        The texts are the value as sent and as the field decodes it, and the denied values are decoded in the same way. One
        match denies. A denied value that decodes to several entries, such as "a,b", denies only a request with all of them.
        """
        if not denied:
            return True
        _check_length(sent)
        texts = set(map(_text, _entries([sent])))
        patterns = set(map(_text, denied))
        texts.update(field.implied if field else ())  # further spellings, such as the other names of an object
        # `loose_decode`, which few fields have, takes even more spellings for one value. Only denials use it.
        decoders = () if field is None or sent is None else (field.decode, field.loose_decode)
        for decode in filter(None, decoders):
            if field is None or (meant := decode(sent)) is None:
                continue
            texts.update(map(_text, _entries(meant) or [""]))
            texts.update([clean_value(text) for text in texts])
            # A denied value with one entry becomes a further pattern. One with several is compared here, without globs.
            for values in filter(None, map(decode, denied)):
                if len(values) == 1:
                    patterns.add(_text(values[0]))
                elif texts.issuperset(map(_text, values)):
                    return True
        return len(self._unmatched(texts, patterns)) < len(texts)  # At least one text has matched.

    def is_allowed(self, allowed: Sequence[Scalar], sent: Any, field: Decoded | None) -> bool:
        """Tell whether a value is allowed: by its meaning, or as it was sent if it cannot be decoded."""
        if not allowed:
            return True
        _check_length(sent)
        meant = None if field is None or sent is None else field.decode(sent)
        if field is None or meant is None:
            return self._are_listed(allowed, _entries([sent]))
        # Each allowed value is decoded, too. `lists` has these meanings; the sent meaning may equal one as a whole.
        # `singles` has the meanings with one entry; the sent entries may be any choice of these, or match them as globs.
        decoded = [(each, values) for each in allowed if each != "*" and (values := field.decode(each)) is not None]
        lists = [values for _, values in decoded]
        singles = [values[0] for each, values in decoded if len(values) == 1 and _stars(values[0]) <= _stars(each)]
        # An empty text can decode to no entries, which `_are_listed` would accept. That must be no way around a required
        # field, so `meant` must have an entry.
        if meant in lists or (meant and self._are_listed(singles, _entries(meant))):
            return True
        # A glob may be meant for the text as it was sent: "*m" allows the duration "5m", although its meaning is 300.
        return len(meant) <= 1 and self._are_listed(allowed, _entries([sent]))

    def _are_listed(self, allowed: Sequence[Any], entries: list[Any]) -> bool:
        """Compare strings by globs, numbers and booleans by value. A single `*` allows nothing, as in Vault."""
        # In Python, True equals 1. The first item of each pair keeps booleans and numbers apart.
        others = {(isinstance(each, bool), each) for each in allowed if isinstance(each, int | float)}
        if not all(
            isinstance(each, str) or (isinstance(each, int | float) and (isinstance(each, bool), each) in others)
            for each in entries
        ):
            return False
        patterns = (each for each in allowed if isinstance(each, str) and each != "*")
        return not self._unmatched({each for each in entries if isinstance(each, str)}, patterns)

    def _unmatched(self, texts: set[str], patterns: Iterable[str]) -> set[str]:
        """Return the strings that match no pattern."""
        known = set(patterns)
        globs = [each for each in known if each.startswith("*") or each.endswith("*")]
        left = texts - known
        self._comparisons += len(globs) * (len(left) + sum(map(len, left)) // COMPARED_CHARACTERS)
        if self._comparisons > COMPARISONS_MAX:
            raise InvalidRequest(
                "the request's values are too many or too long for the globs in its policy's parameters"
            )
        for glob in globs:
            left = {text for text in left if not _matches(glob, text)}
        return left


def _allowed_for(name: str, allowed: Listed) -> Sequence[Scalar]:
    """Return the allowed values of a parameter.

    If the parameter takes names of policies, an allowed name counts only in its normal spelling: in lower case, without
    commas, and without white space around it. Any other becomes `*`, which allows nothing. It cannot simply be dropped,
    because an empty list would allow everything.
    """
    if name not in POLICY_FIELDS:
        return allowed[name]
    return [
        "*" if isinstance(each, str) and ("," in each or each != each.strip().lower()) else each
        for each in allowed[name]
    ]


def _stars(value: object) -> set[int]:
    """Return the ends at which a value has a `*`: 0 for its start, and -1 for its end.

    `is_allowed` uses this to ignore an allowed value that becomes a glob only by decoding, as "a*/" does if it loses its
    slash.
    """
    return {end for end in (0, -1) if isinstance(value, str) and value and value[end] == "*"}


def _entries(values: list[Any]) -> list[Any]:
    """Return the entries of a list and of all lists in it."""
    found = []
    waiting = [values]
    while waiting:
        for each in waiting.pop():
            if isinstance(each, list):
                waiting.append(each)
            else:
                found.append(each)
    return found


def _text(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


def _matches(glob: str, text: str) -> bool:
    """Match a string against a glob with `*` at its start, its end, or both."""
    if not glob.endswith("*"):
        return text.endswith(glob[1:])
    return glob[1:-1] in text if glob.startswith("*") else text.startswith(glob[:-1])
