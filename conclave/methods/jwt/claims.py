"""Checks of claims against a role, and the values that a role takes from them.

A role *binds* a claim by listing its accepted values in `bound_claims`; a login needs one of them for each bound claim.
A name with a leading slash is a JSON pointer (RFC 6901), such as `/org/unit/0`. A null claim counts as missing.

Source: Vault's API page "JWT/OIDC auth method"; RFC 7519, section 4.1; messages measured on a real server.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from conclave.sdk import InvalidRequest
from conclave.sdk.auth.patterns import any_cooperatively, glob_steps
from conclave.sdk.jwt import Claims

HELD_VALUES_MAX: Final = 32 * 1024
"""Limit of the values in one claim that a role reads. No signed token can hold more, but a provider's response can."""
_INDEX_DIGITS_MAX: Final = 9


def claim(claims: Claims, name: str) -> Any:
    """Return a claim by its name or JSON pointer; None if it is missing."""
    return pointed(claims, name) if name.startswith("/") else claims.get(name)


def pointed(claims: Claims, pointer: str) -> Any:
    """Return the value at a JSON pointer; None if there is none."""
    value: Any = claims
    for part in pointer[1:].split("/"):
        key = _key(part)
        if isinstance(value, Mapping):
            value = value.get(key)
        elif isinstance(value, list) and _is_index(key, len(value)):
            value = value[int(key)]
        else:
            return None
    return value


def _is_index(key: str, length: int) -> bool:
    # The digits are counted first, because `int` raises an error for a very long number.
    return key.isdecimal() and len(key) <= _INDEX_DIGITS_MAX and int(key) < length


def with_claim(claims: Claims, name: str, value: Any) -> Claims:
    """Return a copy of the claims in which a name or JSON pointer has this value."""
    keys = [_key(part) for part in name[1:].split("/")] if name.startswith("/") else [name]
    *parent_keys, leaf_key = keys
    copy = dict(claims)
    inner = copy
    for key in parent_keys:  # Each object on the way is copied, too, so that `claims` stays unchanged.
        inner[key] = dict(inner[key]) if isinstance(inner.get(key), Mapping) else {}
        inner = inner[key]
    inner[leaf_key] = value
    return copy


def _key(part: str) -> str:
    return part.replace("~1", "/").replace("~0", "~")  # the escapes of a JSON pointer


# -- what a role binds --


def check_bound(bound: Mapping[str, Any], claims: Claims, *, are_globs: bool) -> None:
    """Check that each bound claim has an accepted value.

    Args:
        bound: the accepted value, or a list of them, by the claim's name.
        claims: of the token; for a list, one matching item is enough.
        are_globs: whether `*` is a wildcard.

    Raises:
        InvalidRequest: a claim is missing or has another value.
    """
    for name, allowed in sorted(bound.items()):
        if not any(_steps(name, allowed, claims, are_globs=are_globs)):
            is_near = any(_steps(name, allowed, claims, are_globs=are_globs, ignores_case=True))
            raise _mismatch(name, differs_in_case=is_near)


async def check_bound_cooperatively(bound: Mapping[str, Any], claims: Claims, *, are_globs: bool) -> None:
    """Do what `check_bound` does, and let other requests run in between."""
    for name, allowed in sorted(bound.items()):
        if not await any_cooperatively(_steps(name, allowed, claims, are_globs=are_globs)):
            is_near = await any_cooperatively(_steps(name, allowed, claims, are_globs=are_globs, ignores_case=True))
            raise _mismatch(name, differs_in_case=is_near)


def _steps(name: str, allowed: Any, claims: Claims, *, are_globs: bool, ignores_case: bool = False) -> Iterator[bool]:
    """Compare a claim with its accepted values in small pieces, and yield for each piece whether it has a match.

    Many globs and many values take long, so a caller can let other requests run between the pieces. `ignores_case` only
    serves to word the rejection.
    """
    held = claim(claims, name)
    if held is None:
        raise InvalidRequest(f'error validating claims: claim "{name}" is missing')
    if isinstance(held, Mapping):
        raise InvalidRequest(f'error validating claims: claim "{name}" is not a string, bool, int or list')
    values = _held_values(name, held)
    if ignores_case:
        values = _in_lower_case(values)
        allowed = _in_lower_case(as_list(allowed))
    if are_globs:
        yield from glob_steps(as_list(allowed), (each for each in values if isinstance(each, str)))
    else:
        yield not _comparable(values).isdisjoint(_comparable(as_list(allowed)))


def _comparable(values: Sequence[Any]) -> set[tuple[bool, object]]:
    """Return the values that are no object or list. Each is paired with whether it is a boolean, because `True == 1`."""
    return {(isinstance(each, bool), each) for each in values if not isinstance(each, (dict, list))}


def _in_lower_case(values: Sequence[Any]) -> list[Any]:
    return [each.lower() if isinstance(each, str) else each for each in values]


def _mismatch(name: str, *, differs_in_case: bool) -> InvalidRequest:
    message = f'error validating claims: claim "{name}" does not match any associated bound claim values'
    if differs_in_case:
        message += "; it differs only in case from one, so give the role the token's spelling"
    return InvalidRequest(message)


def bound_values(bound: Mapping[str, Any]) -> list[Any]:
    """Return the accepted values of all claims."""
    return [value for allowed in bound.values() for value in as_list(allowed)]


def check_bindable(bound: Mapping[str, Any], *, are_globs: bool) -> None:
    """Check the accepted values in a role.

    Raises:
        InvalidRequest: no claim can match a value.
    """
    for name, allowed in bound.items():
        for value in as_list(allowed):
            if are_globs and not isinstance(value, str):
                raise InvalidRequest(f"claim is not a string: {value}")
            if not is_bindable(value):
                raise InvalidRequest(f'the bound claim "{name}" must be a string, bool, int or list of these')


def is_bindable(value: Any) -> bool:
    """Whether a claim can match a value, and a role can store it."""
    if isinstance(value, int):  # This includes booleans. A stored integer has 64 bits.
        return abs(value) < 1 << 63
    return isinstance(value, (str, float))


def as_list(value: Any) -> Sequence[Any]:
    """Return the values of a claim that has one or a list of them."""
    return value if isinstance(value, list) else [value]


def _held_values(name: str, value: Any) -> Sequence[Any]:
    if len(as_list(value)) > HELD_VALUES_MAX:
        raise InvalidRequest(f'the claim "{name}" has more than {HELD_VALUES_MAX} values')
    return as_list(value)


# -- what a role takes --


def user_name(claims: Claims, name: str, *, is_pointer: bool) -> str:
    """Return the name of the user.

    Raises:
        InvalidRequest: the claim is missing, empty or not a string.
    """
    value = claim(claims, name) if is_pointer else claims.get(name)
    if value is None:
        raise InvalidRequest(f'claim "{name}" not found in token')
    if not isinstance(value, str):
        raise InvalidRequest(f'claim "{name}" could not be converted to string')
    if not value:
        raise InvalidRequest(f'claim "{name}" is empty: there is no name for an alias')
    return value


def mapped(claims: Claims, mappings: Mapping[str, str]) -> dict[str, str]:
    """Return metadata from claims, without missing ones.

    Raises:
        InvalidRequest: a claim is not a string.
    """
    metadata = {}
    for name, target in mappings.items():
        value = claim(claims, name)
        if value is None:
            continue
        if not isinstance(value, str):
            raise InvalidRequest(f"error converting claim '{name}' to string")
        metadata[target] = value
    return metadata


def group_names(claims: Claims, name: str) -> list[str]:
    """Return the names of groups in a claim.

    Raises:
        InvalidRequest: the claim is missing, or has other values than strings.
    """
    value = claim(claims, name)
    if value is None:
        raise InvalidRequest(f'failed to fetch groups: "{name}" claim not found in token')
    if isinstance(value, Mapping):
        raise InvalidRequest(f'"{name}" claim could not be converted to string list')
    for each in _held_values(name, value):
        if not isinstance(each, str):
            raise InvalidRequest(f"value {each} in groups claim could not be parsed as string")
    return [each for each in as_list(value) if each]
