"""Lets the settings of a secondary's archive follow those of its primary.

An *archive* is the place, such as an S3 bucket, to which the primary writes its snapshots and log. A DR secondary follows
the primary by reading that archive, and writes it after a promotion. So it needs current settings, such as the credentials.

The primary's settings arrive with its other writes, and are kept beside this cluster's own. Each field that the primary has
changed is then copied. So a value that only the secondary needs, such as its endpoint, stays. The archive's owner, the
cluster that writes it, is never copied.

That takes three versions of the settings: this cluster's own, the primary's latest (*received*), and the primary's at the
last copy (*adopted*). The primary's changes are the difference of the last two. *Access* means the fields in `aws`, which
say how to reach the bucket. `follower.py` adopts those only after they have worked from this node.
"""

from collections.abc import Mapping
from typing import Final

from msgspec import msgpack, structs

from conclave.core.state.local_records import ARCHIVES_KEY, read_fixed, replication_key, store_fixed
from conclave.core.state.role import read_role
from conclave.core.state.view import StateView
from conclave.storage.barrier.cipher import Barrier
from conclave.system.backup.archive_settings import RETAIN_MAX, ArchiveSettings, read_archives, store_archives
from conclave.system.replication.records import read_upstream

RECEIVED_KEY: Final = replication_key("archives of the primary")
ADOPTED_KEY: Final = replication_key("adopted settings")
"""The primary's settings when their changes were last copied. A secondary that release 0.3.0 has paired lacks it."""
UNKNOWN_SETTINGS: Final = (
    f"the primary's settings of the archive have not been read, so a promotion sets retain={RETAIN_MAX}; "
    "check the settings afterwards"
)

_FIELDS: Final = {
    "interval_seconds": "interval",
    "sync_interval_seconds": "sync_interval",
    "retain": "retain",
    "local_max_space": "local_max_space",
    "is_append_only": "append_only",
}
"""The copied fields of `ArchiveSettings`, with their names in the API."""
_CREDENTIALS: Final = frozenset({"aws_access_key_id", "aws_secret_access_key", "aws_session_token"})


def receive_settings(view: StateView, barrier: Barrier, records: Mapping[bytes, bytes | None]) -> None:
    """Keep the primary's archives, if its encrypted records include them."""
    if archives := records.get(ARCHIVES_KEY):
        store_fixed(view, RECEIVED_KEY, msgpack.decode(barrier.decrypt_record(ARCHIVES_KEY, archives)))


def received_settings(view: StateView) -> dict[str, ArchiveSettings]:
    """Return the primary's archives by name; empty if they are unknown."""
    return read_fixed(view, RECEIVED_KEY, dict[str, ArchiveSettings]) or {}


def lacks_settings(view: StateView) -> bool:
    """Tell whether this cluster has a primary whose settings are unknown: a secondary of release 0.3.0 did not keep them."""
    return read_upstream(view) is not None and not received_settings(view)


def changed_settings(view: StateView) -> ArchiveSettings | None:
    """Return the settings of the followed archive with the primary's changes; None if it has made none."""
    name = read_role(view).archive
    new = received_settings(view).get(name)
    old = read_fixed(view, ADOPTED_KEY, ArchiveSettings)
    if new is None or new == old:
        return None
    local = read_archives(view)[name]
    if old is None:
        # The primary's changes are unknown, so all is copied but the endpoint, which may be this cluster's own.
        fields = {field: getattr(new, field) for field in _FIELDS}
        aws_keys = new.aws.keys() - {"aws_s3_endpoint"}
    else:
        fields = {field: getattr(new, field) for field in _FIELDS if getattr(new, field) != getattr(old, field)}
        aws_keys = {key for key in new.aws if new.aws[key] != old.aws.get(key)}
    if aws_keys & _CREDENTIALS:  # The credentials work only together.
        aws_keys |= _CREDENTIALS & new.aws.keys()
    return structs.replace(local, aws=local.aws | {key: new.aws[key] for key in aws_keys}, **fields)


def adopt_settings(view: StateView, *, with_access: bool) -> None:
    """Store `changed_settings`. Without `with_access`, the changes in `aws` are left out, and remain for a later call."""
    name = read_role(view).archive
    archives = read_archives(view)
    if (changed := changed_settings(view)) is None:
        return
    adopted = received_settings(view)[name]
    before = read_fixed(view, ADOPTED_KEY, ArchiveSettings)
    if not with_access:
        # Both keep their old `aws`. So the received access still differs from the adopted one, and a later call copies it.
        changed = structs.replace(changed, aws=archives[name].aws)
        adopted = structs.replace(adopted, aws=before.aws if before else {})
    # The first adopted settings are stored only together with their access. With an empty `aws`, all of the primary's keys
    # would later count as changed, and its endpoint would replace this cluster's.
    if adopted != before and (with_access or before):
        store_fixed(view, ADOPTED_KEY, adopted)
    if changed != archives[name]:
        store_archives(view, archives | {name: changed})


def settings_after_promotion(view: StateView) -> ArchiveSettings:
    """Adopt the primary's changes other than access, and return the settings for writing the followed archive.

    Their retention deletes no backup that the primary would have kept.
    """
    adopt_settings(view, with_access=False)
    name = read_role(view).archive
    own = read_archives(view)[name]
    if lacks_settings(view):
        return structs.replace(own, retain=RETAIN_MAX)
    theirs = received_settings(view).get(name, own)
    # `keeping` adjusts the interval and `retain`, to keep as many backups as the primary, for at least as long.
    own = own.keeping(theirs.interval_seconds, theirs.retain)
    return structs.replace(own, is_append_only=own.is_append_only or theirs.is_append_only)


def differences(view: StateView) -> list[str]:
    """Describe how this cluster's archives differ from the primary's. Clients without a token can read this."""
    if lacks_settings(view):
        return [UNKNOWN_SETTINGS]
    name = read_role(view).archive
    own = read_archives(view)
    theirs = received_settings(view)
    found = [
        f"only the primary writes the archive {other!r}; after a promotion, nothing does"
        for other in sorted(theirs.keys() - own.keys())
    ]
    if name in theirs and name in own:
        fields = ", ".join(different_fields(own[name], theirs[name]))
        if fields:
            found.append(f"these settings of the archive {name!r} differ from the primary's: {fields}")
    return found


def different_fields(own: ArchiveSettings, theirs: ArchiveSettings) -> list[str]:
    """Return the API's names of the replicated settings that differ."""
    fields = [shown for field, shown in _FIELDS.items() if getattr(own, field) != getattr(theirs, field)]
    return fields + [key for key, value in theirs.aws.items() if own.aws.get(key) != value]
