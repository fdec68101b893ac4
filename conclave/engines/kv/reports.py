"""Describes kv secrets to `sys/reports`, and handles the metadata that reports use: a secret's owner and deadlines.

That metadata exists only in version 2 of the engine, and is stored in the secret's *upkeep* (`records.Upkeep`). `owner`,
`expire_time` and `rotation_period` are fields of their own, because Vault's clients replace all of `custom_metadata`.
Responses have them only if they are set, and a write without them keeps them.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from conclave.engines.kv import generating, search
from conclave.engines.kv.records import NO_UPKEEP, Secret, Upkeep
from conclave.sdk import Context, InvalidRequest, normalized
from conclave.sdk.engine.reports import Facts, Stored
from conclave.sdk.formats import NANOSECONDS, Seconds, clean_value, format_duration, parse_deadline, rfc3339

OWNER_CHARACTERS_MAX: Final = 256

type Owner = Annotated[
    str | None,
    Meta(description="The person or team that looks after the secret, for reports."),
]
type ExpireTime = Annotated[
    str | None,
    Meta(description="When the secret expires, for reports: `2027-03-01`, or RFC 3339. It stays readable."),
    normalized(str.upper),
]
type RotationPeriod = Annotated[
    Seconds | None,
    Meta(
        description="How often the keys in `generate` get new values; 0: never. Without `generate`, reports list "
        "the secret as overdue at this age."
    ),
]

_decode_secret = msgspec.msgpack.Decoder(Secret).decode


def _facts(record: bytes) -> Facts:
    """Return what a report needs from the stored metadata of a secret. A time of 0 means none."""
    secret = _decode_secret(record)
    upkeep = secret.upkeep or NO_UPKEEP
    current = secret.versions.get(secret.current_version)
    written_ns = secret.created_ns if current is None else current.created_ns
    period_ns = upkeep.rotation_period_seconds * NANOSECONDS
    # From `deleted_ns` on, the current data is unreadable, and reports leave the secret out.
    if current is None:
        deleted_ns = 0
    elif current.is_destroyed:
        deleted_ns = 1  # Any time in the past will do.
    else:
        deleted_ns = current.deletion_ns
    # `due_ns` is the date of the next automatic rotation. It is 0 without `generate`, which names the keys that the engine
    # rotates itself. The period then counts from the last write.
    rotation_due_ns = upkeep.due_ns
    if not rotation_due_ns and period_ns:
        rotation_due_ns = written_ns + period_ns
    return Facts(
        created_ns=secret.created_ns,
        owner=upkeep.owner,
        expires_ns=upkeep.expires_seconds * NANOSECONDS,
        rotation_due_ns=rotation_due_ns,
        deleted_ns=deleted_ns,
        has_data=current is not None,
    )


# Where reports find the secrets of version 1 and of version 2, and which permissions reveal them: the same as for a search.
UNVERSIONED_ONLY: Final = Stored(search.UNVERSIONED_ONLY.directories, search.UNVERSIONED_ONLY.disclosures)
VERSIONED: Final = Stored(search.VERSIONED.directories, search.VERSIONED.disclosures, describe=_facts)


def changed_upkeep(before: Upkeep, given: Mapping[str, Any]) -> Upkeep:
    """Return the owner and deadlines after a request with these decoded fields; None or an empty value removes one."""
    changes: dict[str, Any] = {}
    if "owner" in given:
        owner = changes["owner"] = clean_value(given["owner"] or "")
        if len(owner) > OWNER_CHARACTERS_MAX or not owner.isprintable():
            raise InvalidRequest(f"owner has at most {OWNER_CHARACTERS_MAX} characters, which must be printable")
    if "expire_time" in given:
        try:
            changes["expires_seconds"] = parse_deadline(clean_value(given["expire_time"] or ""))
        except ValueError:
            raise InvalidRequest(
                "expire_time must be a date such as 2027-03-01, or a time such as 2027-03-01T12:00:00Z, after 1970"
            ) from None
    if "rotation_period" in given:
        changes["rotation_period_seconds"] = given["rotation_period"] or 0
    return msgspec.structs.replace(before, **changes)


def describe_upkeep(ctx: Context, secret: Secret) -> dict[str, Any]:
    """Return the fields that are set, for a response."""
    if (upkeep := secret.upkeep) is None:
        return {}
    # `next_ns` is earlier than `due_ns` if `delete_version_after` would delete the newest version before its rotation.
    fields = {
        "expire_time": rfc3339(upkeep.expires_seconds * NANOSECONDS) if upkeep.expires_seconds else "",
        "generate": upkeep.generate,
        "next_rotation_time": rfc3339(ctx.to_wall(generating.next_ns(ctx, secret))) if upkeep.due_ns else "",
        "owner": upkeep.owner,
        "rotation_period": format_duration(upkeep.rotation_period_seconds) if upkeep.rotation_period_seconds else "",
    }
    return {name: value for name, value in fields.items() if value}
