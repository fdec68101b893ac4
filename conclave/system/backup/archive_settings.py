"""The stored settings of all archives, and the secondaries that follow one.

An *archive* is a continuous backup in a bucket or directory. It consists of *bases*, which are full snapshots, and of
numbered *segments* with the log entries between them. The *writer* is the leader's task that stores them
(`archiving/writer.py`).

Only one cluster, the *owner*, may write to an archive. Another cluster takes it over with a *claim*: a segment that names the
new owner, and has a higher *generation* than the claim before it (`archiving/claims.py`).

A node buffers log entries for the writer, even while it is sealed. So the settings are one encrypted record with a fixed
storage key: a sealed node cannot read that record, but can tell that it exists.
"""

import re
from typing import Final

from msgspec import Struct, structs

from conclave.core.state.local_records import ARCHIVES_KEY, read_fixed, replication_key, store_fixed
from conclave.core.state.view import StateView
from conclave.storage.state.transaction import Transaction
lazy from conclave.formats.retention import matching_schedule

PAIRINGS_KEY: Final = replication_key("pairings")
BREAKS_KEY: Final = replication_key("breaks of the log")
BREAKS_MAX: Final = 256
"""More than the elections during one outage of a bucket."""
NAME: Final = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
NAME_RULE: Final = "has at most 128 letters, digits, `_`, `-` and `.`"
RETAIN_MAX: Final = 10_000


class Mark(Struct, frozen=True, array_like=True):
    """Identifies a segment that the cluster has written. New fields go last.

    `until_ns` is the date at which the segment ends. If `number` is 0, only that date is known.
    """

    until_ns: int = 0
    number: int = 0
    checksum: bytes = b""


class ArchiveSettings(Struct, frozen=True, array_like=True):
    """The settings of one archive. New fields go last, with defaults.

    Attributes:
        interval_seconds, retain: the time between two bases, and the number of bases to keep.
        sync_interval_seconds: 0: the archive has only bases, and no segments.
        aws: the fields of `S3Settings`.
        is_conditional: whether its store honours conditional writes.
        owner: the id of the cluster that may write with these settings. A restored copy of that cluster has the settings,
            too, but another id.
        replaced_claim: the segment number of a claim that the owner may replace, if that claim has no generation; 0: none.
        ignores_pause: whether it was set up on a node with `pause_jobs`, so that this pause does not stop the writer.
        revision: rises with each write of the settings, so that each restarts the writer.
        is_append_only: whether nothing is deleted or overwritten. The bucket's lifecycle does the retention.
        generation: of the owner's claim (`archiving/claims.py`); 0 if unknown.
        is_behind: whether the owner's state lacks writes that the owner has archived, as after a start from old disks.
        abandoned_ns: the cluster's time up to which `take_over` or a reload has given such archived writes up.
        inherits_retention: whether the previous owner's retention applies, too. That owner may have raised its retention
            in writes that this cluster has not received before its promotion.
        may_be_empty: whether an archive without segments is normal. It is set when a write of the settings finds no
            segment, and cleared after the first one. From then on, an empty archive has lost objects.
        reports_loss: whether the writer reports lost objects. It is stored because the next leader could not find that out.
        mark: a segment that the archive must reach; if the archive ends earlier, it has lost objects. The mark is renewed
            with each writer and each base.
    """

    storage_type: str = ""
    path_prefix: str = ""
    file_prefix: str = "vault-snapshot"
    interval_seconds: int = 0
    sync_interval_seconds: float = 1.0
    retain: int = 1
    local_max_space: int = 0
    aws: dict[str, str | bool] = {}
    url: str = ""
    is_conditional: bool = True
    owner: str = ""
    replaced_claim: int = 0
    ignores_pause: bool = False
    revision: int = 0
    is_append_only: bool = False
    generation: int = 0
    is_behind: bool = False
    abandoned_ns: int = 0
    inherits_retention: bool = False
    may_be_empty: bool = False
    reports_loss: bool = False
    mark: Mark = Mark()

    def __repr__(self) -> str:
        return f"ArchiveSettings(url={self.url!r})"

    @property
    def location(self) -> tuple[object, ...]:
        """What distinguishes its objects from those of other archives."""
        return self.aws.get("aws_s3_endpoint", ""), self.url, self.file_prefix

    def without_findings(self) -> ArchiveSettings:
        """Return the settings without what the writer has found out and stored. A change of that does not restart it."""
        return structs.replace(self, may_be_empty=False, reports_loss=False, mark=Mark())

    def keeping(self, interval_seconds: int, retain: int) -> ArchiveSettings:
        """Return settings that keep at least as many bases, and as much time, as another owner's interval and `retain`."""
        interval_seconds, retain = matching_schedule(self.interval_seconds, interval_seconds, retain)
        return structs.replace(self, interval_seconds=interval_seconds, retain=max(self.retain, retain))


# A primary has one *pairing* for each secondary. It has the keys that encrypt the keyring for that secondary.
class Pairing(Struct, frozen=True, array_like=True):
    """A secondary's X25519 public key, and a random secret of both clusters. New fields go last, with defaults."""

    public_key: bytes
    secret: bytes

    def __repr__(self) -> str:
        return "Pairing()"


def read_archives(view: StateView) -> dict[str, ArchiveSettings]:
    """Return the settings by name."""
    return read_fixed(view.root, ARCHIVES_KEY, dict[str, ArchiveSettings]) or {}


def store_archives(view: StateView, archives: dict[str, ArchiveSettings]) -> None:
    """Replace all settings."""
    store_fixed(view.root, ARCHIVES_KEY, archives or None)


def read_pairings(view: StateView) -> dict[str, Pairing]:
    """Return a primary's secondaries by id."""
    return read_fixed(view, PAIRINGS_KEY, dict[str, Pairing]) or {}


def store_pairings(view: StateView, pairings: dict[str, Pairing]) -> None:
    # Without pairings, as after a demotion, the record is deleted. Unlike `keep_pairings`, this resets `has_been_paired`.
    store_fixed(view, PAIRINGS_KEY, pairings or None)


def has_been_paired(state: Transaction) -> bool:
    """Tell whether a primary has secondaries, or has revoked some."""
    return state.get(PAIRINGS_KEY) is not None


def keep_pairings(view: StateView, kept: dict[str, Pairing]) -> None:
    """Revoke all pairings except `kept`.

    The record stays even if it becomes empty, so that `has_been_paired` remains true: a secondary that has missed its
    revocation can still be promoted.
    """
    if has_been_paired(view.transaction):
        store_fixed(view, PAIRINGS_KEY, kept)


def read_breaks(view: StateView) -> dict[int, int]:
    """Return the *breaks* of the log: the times without entries around each change of the term (`archiving/history.py`)."""
    # Each key is the cluster's time at which a break starts, and its value is the time at which that break ends.
    return read_fixed(view, BREAKS_KEY, dict[int, int]) or {}
