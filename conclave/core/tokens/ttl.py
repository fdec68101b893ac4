"""The lifetime of tokens: one calculation for new and renewed ones. Pure.

The current settings apply, so a changed mount or role takes effect at the next renewal:

    maximum TTL   the least of the mount's (by default the system's), the role's, and the explicit one
    periodic      each renewal gives one period, at most the maximum TTL; only an explicit maximum limits its age
    any other     the requested TTL, else the role's, else the mount's default; its age never exceeds the maximum TTL
    root          no expiry by default, unless its parent has one

In whole seconds, as in Vault. Source: Vault's page "Tokens", "Token time-to-live, periodic tokens, and explicit max TTLs";
details that it does not cover were measured on a real server (`python -m tests.compat.lifetimes`).
"""

from msgspec import Struct

from conclave.formats.durations import NANOSECONDS, format_short
from conclave.sdk.engine import MountInfo, TokenParameters
from conclave.sdk.errors import InvalidRequest


class Lifetime(Struct, frozen=True):
    """The remaining lifetime of a token, its expiry (0: never), and warnings for its owner."""

    ttl_seconds: int
    expires_ns: int
    warnings: tuple[str, ...] = ()
    is_at_maximum: bool = False  # whether the token gets less than the wanted lifetime because of its maximum age


def lifetime(
    parameters: TokenParameters, mount: MountInfo, *, created_ns: int, now_ns: int, increment_seconds: int = 0
) -> Lifetime:
    """Return the lifetime of a new or renewed token.

    Args:
        parameters: the settings of its role or request; 0 means not set.
        mount: its auth mount, with the system's lifetimes if it has none of its own.
        created_ns: the time of its creation; `now_ns` for a new one.
        increment_seconds: the requested increment of a renewal, which overrides the role's.

    Raises:
        InvalidRequest: it has reached its maximum age.
    """
    # All are seconds: `longest` is the maximum TTL, and `wanted` is the lifetime from now on if the token's age allows it.
    # `oldest` is the maximum age, which counts from the creation; 0 means that there is none.
    explicit_max = parameters.explicit_max_ttl_seconds
    longest = least(mount.max_lease_ttl_seconds, parameters.max_ttl_seconds, explicit_max)
    warnings: list[str] = []
    if parameters.period_seconds:
        wanted = min(parameters.period_seconds, longest)
        oldest = explicit_max
        if wanted < parameters.period_seconds:
            warnings.append(_capped("period", parameters.period_seconds, longest))
    else:
        wanted = increment_seconds or parameters.ttl_seconds or mount.default_lease_ttl_seconds
        oldest = longest
    if not oldest:
        return Lifetime(wanted, now_ns + wanted * NANOSECONDS, tuple(warnings))
    left = oldest - (now_ns - created_ns) // NANOSECONDS
    if left <= 0:
        raise InvalidRequest("1 error occurred:\n\t* past the max TTL, cannot renew\n\n")
    if wanted > left:
        warnings.append(_capped("TTL", wanted, left))
    ttl = min(wanted, left)
    # `left` is rounded up to whole seconds, so the expiry is also capped at the exact end of the maximum age. The last
    # argument is `is_at_maximum`.
    return Lifetime(
        ttl, min(now_ns + ttl * NANOSECONDS, created_ns + oldest * NANOSECONDS), tuple(warnings), wanted > left
    )


def root_lifetime(parameters: TokenParameters, mount: MountInfo, *, now_ns: int, has_expiring_parent: bool) -> Lifetime:
    """Return the lifetime of a new root token; unlimited by default.

    Raises:
        InvalidRequest: it would be unlimited, but its parent is not.
    """
    if parameters.ttl_seconds or parameters.period_seconds:
        return lifetime(parameters, mount, created_ns=now_ns, now_ns=now_ns)
    explicit_max = parameters.explicit_max_ttl_seconds
    if not explicit_max and has_expiring_parent:
        raise InvalidRequest("expiring root tokens cannot create non-expiring root tokens")
    return Lifetime(explicit_max, now_ns + explicit_max * NANOSECONDS if explicit_max else 0)


def least(*seconds: int) -> int:
    """Return the smallest number, ignoring 0; 0 if there is no other."""
    smallest = 0
    for each in seconds:  # faster than `min` with a filter
        if each and (each < smallest or not smallest):
            smallest = each
    return smallest


def _capped(name: str, wanted: int, longest: int) -> str:
    return (
        f'{name} of "{format_short(wanted)}" exceeded the effective max_ttl of "{format_short(longest)}"; '
        f"{name} value is capped accordingly"
    )
