"""Whether the fields of a request fit a rule's `allowed_parameters` and `denied_parameters`. Pure.

Clients write both lists, so plain values are looked up in a set, and the comparisons with globs are limited.
Source: Vault's page "Policies", "Parameter constraints".
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from conclave.core.policy.policies import Scalar
from conclave.sdk.errors import InvalidRequest

Listed: TypeAlias = Mapping[str, Sequence[Scalar]]
"""Values by the names of parameters; an empty list stands for all values."""

COMPARISONS_MAX: Final = 50_000
"""Limit of a request's comparisons of a string with a glob: about 20 ms."""
COMPARED_CHARACTERS: Final = 256
"""A string counts once more for each piece of this length."""
_POLICY_FIELDS: Final = frozenset({"policies", "token_policies"})
"""Parameters with names of policies, which are case-insensitive, and may be one string with commas."""


def parameters_fit(allowed: Listed, denied: Listed, parameters: Mapping[str, Any]) -> bool:
    """Whether no parameter is denied, and all are allowed.

    Raises:
        InvalidRequest: deciding that needs too many comparisons.
    """
    if parameters and "*" in denied:
        return False
    given: dict[str, list[Any]] = {}  # Names that differ only in case are all checked.
    for spelled, value in parameters.items():
        name = spelled.lower()
        if name in allowed or name in denied:
            given.setdefault(name, []).append(_meant(name, value))
        elif allowed and "*" not in allowed:
            return False
    if allowed and "*" not in allowed and not allowed.keys() >= given.keys():
        return False
    comparer = _Comparer()
    return not any(
        (name in denied and comparer.is_any_denied(denied[name], values))
        or not comparer.are_all_allowed(allowed.get(name, ()), values)
        for name, values in given.items()
    )


def _meant(name: str, value: Any) -> Any:
    """Return a value as the handler will interpret it, so that no other spelling of a policy's name gets through."""
    if name not in _POLICY_FIELDS:
        return value
    if isinstance(value, str) and value.count(",") >= COMPARISONS_MAX:
        raise InvalidRequest(f"'{name}' has more than {COMPARISONS_MAX} entries")
    texts = value.split(",") if isinstance(value, str) else value
    return (
        [each.strip().lower() if isinstance(each, str) else each for each in texts]
        if isinstance(texts, list)
        else value
    )


class _Comparer:
    """Compares the values of one request, within its limit. A list is compared by its entries."""

    def __init__(self) -> None:
        self._comparisons = 0

    def is_any_denied(self, denied: Sequence[Scalar], values: list[Any]) -> bool:
        """Compare as strings, so that no other spelling gets through."""
        if not denied:
            return True
        texts = set(map(_text, _entries(values)))
        return len(self._unmatched(texts, map(_text, denied))) < len(texts)

    def are_all_allowed(self, allowed: Sequence[Scalar], values: list[Any]) -> bool:
        """Compare strings by globs, numbers and booleans by value. A single `*` allows nothing, as in Vault."""
        if not allowed:
            return True
        entries = _entries(values)
        others = {(isinstance(each, bool), each) for each in allowed if not isinstance(each, str)}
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


def _entries(values: list[Any]) -> list[Any]:
    """Return the entries of a list and of all lists in it."""
    found, waiting = [], [values]
    while waiting:
        for each in waiting.pop():
            if isinstance(each, list):
                waiting.append(each)
            else:
                found.append(each)
    return found


def _text(value: object) -> str:
    return ("true" if value else "false") if isinstance(value, bool) else str(value)


def _matches(glob: str, text: str) -> bool:
    """Match a string against a glob with `*` at its start, its end, or both."""
    if not glob.endswith("*"):
        return text.endswith(glob[1:])
    return glob[1:-1] in text if glob.startswith("*") else text.startswith(glob[:-1])
