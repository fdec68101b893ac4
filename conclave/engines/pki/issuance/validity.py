"""The validity of a new certificate, from its request, role, mount and issuer. Times are seconds since 1970.

The start is the role's `not_before`, else the request's, else shortly before now. The end is the role's `not_after`, else the
request's, else now plus a lifetime. The role's *bounds*, `not_before_bound` and `not_after_bound`, limit these times.
Finally, the end is checked against the issuer's own expiry.
"""

from typing import Final

from conclave.engines.pki.encoding.fields import CertificateFields
from conclave.engines.pki.encoding.formats import parse_time
from conclave.engines.pki.issuance.roles import Role
from conclave.engines.pki.store.catalog import Issuer
from conclave.sdk import Context, InvalidRequest
from conclave.sdk.formats import NANOSECONDS, format_duration, rfc3339

_BACKDATING_SECONDS: Final = 30  # for a role whose `not_before_duration` is 0


def validity(
    ctx: Context, role: Role, fields: CertificateFields, issuer: Issuer | None, behavior: str = ""
) -> tuple[int, int]:
    """Return the start and the end.

    Args:
        ctx: for the time, the mount's lifetimes, and warnings.
        role: its lifetimes and bounds.
        fields: the request.
        issuer: None for a root.
        behavior: what happens if the certificate would outlive its issuer: "truncate", "permit", or else an error. It
            overrides the issuer's `leaf_not_after_behavior`, unless it is empty or that setting is `always_enforce_err`.
    """
    now = ctx.wall_ns // NANOSECONDS
    if (role.not_before and fields.not_before) or (role.not_after and fields.not_after):
        ctx.warn("the role's not_before and not_after override those of the request")
    start = _start(role, fields, now)
    lifetime = _end(ctx, role, fields, now) - now
    end = now + ctx.within_grant(lifetime)  # The certificate must not outlast a grant that permits this request.
    if issuer is not None and end > issuer.not_after:
        if not behavior or issuer.settings.leaf_not_after_behavior == "always_enforce_err":
            behavior = issuer.settings.leaf_not_after_behavior
        if behavior == "truncate" and issuer.not_after > now:
            end = issuer.not_after
        elif behavior != "permit":
            raise InvalidRequest(
                f"cannot satisfy request, as TTL would result in notAfter of {_shown(end)} "
                f"that is beyond the expiration of the CA certificate at {_shown(issuer.not_after)}"
            )
    if start > end:
        raise InvalidRequest(
            f"The certificate's Not Before ({_shown(start)}) is later than the certificate's Not After ({_shown(end)})"
        )
    return start, end


def _start(role: Role, fields: CertificateFields, now: int) -> int:
    backdated = max(0, now - (role.not_before_duration or _BACKDATING_SECONDS))
    if fields.not_before and role.not_before_bound == "forbid":
        raise InvalidRequest("not_before_bound is set to forbid. not_before cannot be provided.")
    if role.not_before:
        return parse_time(role.not_before, "not_before")
    if not fields.not_before:
        return backdated
    start = parse_time(fields.not_before, "not_before")
    if role.not_before_bound == "duration" and start < backdated:
        raise InvalidRequest(f"not_before_bound is set to duration. not_before cannot be before {_shown(backdated)}.")
    return start


def _end(ctx: Context, role: Role, fields: CertificateFields, now: int) -> int:
    ttl = fields.ttl or role.ttl or ctx.mount.default_lease_ttl_seconds
    longest = role.max_ttl or ctx.mount.max_lease_ttl_seconds
    end = now + min(ttl, longest)
    if role.not_after or fields.not_after:
        end = _fixed_end(role, fields, now, longest=longest, end_by_ttl=end)
    elif ttl > longest:
        ctx.warn(
            f'TTL "{format_duration(ttl)}" is longer than permitted maxTTL "{format_duration(longest)}", '
            "so maxTTL is being used"
        )
    if role.not_after_bound not in ("permit", "forbid", "ttl-limited"):  # Any other bound is a time.
        _check_bound(role, end, latest=parse_time(role.not_after_bound, "not_after_bound"))
    return end


def _fixed_end(role: Role, fields: CertificateFields, now: int, *, longest: int, end_by_ttl: int) -> int:
    """Return the role's `not_after`, or else the request's. Lifetimes limit only the request's."""
    if fields.not_after and role.not_after_bound == "forbid":
        raise InvalidRequest("not_after_bound is set to forbid. not_after cannot be provided.")
    if fields.ttl:
        raise InvalidRequest(
            "Either ttl or not_after should be provided. Both should not be provided in the same request."
        )
    if role.not_after:
        return parse_time(role.not_after, "not_after")
    end = parse_time(fields.not_after, "not_after")
    # `Role.of` stores the bound "max-ttl" as "permit" with `is_within_max_ttl`.
    if role.is_within_max_ttl and end > now + longest:
        raise InvalidRequest(
            f"not_after exceeds the role's max_ttl of {format_duration(longest)}. The certificate cannot end after "
            f"{_shown(now + longest)}, unless the role has not_after_bound=permit."
        )
    if role.not_after_bound == "ttl-limited":
        _check_bound(role, end, latest=end_by_ttl)
    return end


def _check_bound(role: Role, end: int, *, latest: int) -> None:
    if end > latest:
        raise InvalidRequest(
            f"not_after_bound is set to {role.not_after_bound}. The certificate cannot end after {_shown(latest)}."
        )


def _shown(seconds: int) -> str:
    return rfc3339(seconds * NANOSECONDS)
