"""Keeps a DR secondary up to date: its active node polls the primary's archive, and replays what is new there.

An *archive* is a continuous backup in a bucket or a directory (`storage/archive/segment.py`). It has *bases*, which are
snapshots, and numbered *segments* with the log entries since the previous segment. Two kinds of segments are special:

* A *reset* names a new base that does not follow from the earlier entries, as after a restore.
* A *claim* is the first segment of a new *owner*, the cluster that writes the archive. A secondary writes one when it is
  promoted.

*Pairing* makes a cluster a secondary, and stores its record `Upstream`. Segments then carry the primary's keyring, encrypted
for each paired secondary. This cluster's *position* in the archive is its record `Progress` (`records.py`).

The next segment, once authenticated, decides what happens:

    it has entries, or none                  they are replayed; if it names a new base, digests are compared
    it is a reset, missing or damaged        the newest base is loaded, if that lies beyond it
    it is this cluster's claim               the promotion is completed, also by a later leader
    it is a claim without our keyring        this cluster is superseded, and stops
    it has keyrings, but not ours            this cluster is revoked, and stops
    it is lost, and so are our last writes   this cluster is ahead of its primary, and loads nothing

A demoted primary follows, too, so that it finds the next claim; it has no `Upstream`. The position is in the log, so a later
leader continues with a new `Follower`, and needs nothing from this one's memory.
"""

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from msgspec import structs

from conclave.cluster.health import Check
from conclave.core.node.vault import Vault
from conclave.core.scope import Scope
from conclave.core.seal.batch_keys import revoke_batch_tokens, term_min
from conclave.core.seal.rotation import Depth, rotate
from conclave.core.state.clock import note_restore
from conclave.core.state.local_records import store_fixed
from conclave.core.state.role import Mode, Role, read_role, store_role
from conclave.core.state.view import StateView
from conclave.storage.archive.bundle import download
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.epochs import epoch_of, is_authentic_since
from conclave.storage.archive.keyrings import keyring_in
from conclave.storage.archive.segment import Header, Segment
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.errors import Corrupt, ObjectStoreError, StorageError, UnsupportedFormat, WrongKey
from conclave.system.backup.archive_settings import ArchiveSettings, read_archives, store_archives
from conclave.system.backup.archiving.history import lacks
from conclave.system.backup.archiving.locations import open_archive
from conclave.system.backup.schedule import failure_of
from conclave.system.lifecycle.unseal.root_key_rotation import retire_earlier_root_keys
from conclave.system.lifecycle.upgrade import finish_unless_held
from conclave.system.replication.loading import compare, consulted_keys, fetched_with, reload, rewind
from conclave.system.replication.primary_time import (
    expiry_warnings,
    leave_primary,
    pause_warnings,
    receive_time,
    rewind_ns,
)
from conclave.system.replication.records import (
    AHEAD,
    PROGRESS_KEY,
    SUPERSEDED,
    UPSTREAM_KEY,
    Progress,
    idle_reason,
    read_progress,
    read_upstream,
    unwrap_private_key,
)
from conclave.system.replication.replaying import Replayer
from conclave.system.replication.settings import (
    ADOPTED_KEY,
    RECEIVED_KEY,
    UNKNOWN_SETTINGS,
    adopt_settings,
    changed_settings,
    lacks_settings,
    receive_settings,
    settings_after_promotion,
)

log = logging.getLogger(__name__)

POLLS_PER_INTERVAL: Final = 4
POLL_SECONDS_MIN: Final = 0.01
POLL_SECONDS_MAX: Final = 1.0
IDLE_FACTOR: Final = 10
IDLE_POLL_SECONDS_MAX: Final = 2.5
"""After `IDLE_FACTOR` polls without writes, the pause grows by that factor, up to this. Each poll costs money."""
LIST_SECONDS: Final = 15.0
"""How often the segments are listed. Only that tells a deleted segment from one that is not written yet."""
RETRY_SECONDS_MAX: Final = 5.0
"""The longest pause after a failure."""
FETCH_PAUSE_SECONDS: Final = 300.0
"""Between attempts to fetch the primary's settings or take its time. Each copies a whole state, while the replay waits."""
UNREACHABLE: Final = (
    "cannot read the archive; the active node's log has the reason. "
    "If the bucket's credentials have changed, pair this cluster again, or write them to its snapshot-auto configuration"
)
RELOADING: Final = "loading a base snapshot from the archive"
ENDED_KEYS: Final = (
    "the archive's newest base snapshot was written with replaced keys. If the primary's state has gone back, "
    "pair this cluster again; otherwise the base snapshot is forged, so change the bucket's credentials"
)
DIVERGED: Final = "the state differs from the archive, and is loaded again"


class Unpaired(WrongKey):
    """This cluster has no part in the archive any more, so even a forced promotion must not claim it."""


class Ahead(Corrupt):
    """This cluster has writes that its primary and the archive have lost."""


class EndedKeys(Corrupt):
    """A base was written with keys that a rotation has replaced (`storage/archive/epochs.py`).

    Either it is forged, or the primary's state has gone back to before that rotation. Only a new pairing tells which.
    """


class UnverifiedClaim(Corrupt):
    """A claim has a tag that this cluster cannot check: it is of a forced promotion, or forged."""


class Follower:
    """Follows within one scope of the active node. Its coroutines raise `StorageError`, `RequestError` and `ClusterError`.

    Attributes:
        fault: why it does not keep up. Clients without a token can read it, so it does not locate the archive.
        pairing_may_help: whether new credentials, keys or a new copy of the data can end that fault.
        promoted_at: the last position, once it has promoted the cluster.
        warnings: of that promotion.
    """

    def __init__(self, vault: Vault, scope: Scope, spool_directory: Path, allowed_paths: Sequence[Path]) -> None:
        self.vault = vault
        self.replayer = Replayer(vault, scope)
        self.fault = ""
        self._scope = scope
        self.pairing_may_help = False
        self.promoted_at: Progress | None = None
        self.warnings: list[str] = []
        self._spool_directory = spool_directory
        self._allowed_paths = allowed_paths
        self._settings = ArchiveSettings()
        # By the monotonic clock: the last listing of the segments, the last failed trial of new settings, and when the next
        # fetch of settings and the next rewind may start. With -inf, each is due at once.
        self._listed_seconds = self._tried_seconds = self._fetch_due_seconds = self._rewind_due_seconds = float("-inf")
        self._idle_polls = 0
        self._is_comparison_due = False
        self._error: StorageError | None = None  # of the present poll
        self._comparison: asyncio.Task[bool] | None = None

    async def run(self) -> None:
        """Follow until the task is cancelled."""
        failure = ""
        pause_seconds = POLL_SECONDS_MIN
        try:
            while True:
                # `failure_of` catches any error, and returns its text, or "". It logs a text only if it is not the last one.
                failure = await failure_of(self._poll(), "replication failed", failure)
                if failure:
                    self._report_failure(failure)
                    pause_seconds = min(2 * pause_seconds, RETRY_SECONDS_MAX)
                else:
                    self._idle_polls += 1  # A segment with writes resets this; see `_take`.
                    pause_seconds = self._poll_pause_seconds()
                pause_seconds = max(pause_seconds, POLL_SECONDS_MIN)
                await asyncio.sleep(pause_seconds)
        finally:
            self._cancel_comparison()
            self._report("")

    def _poll_pause_seconds(self) -> float:
        usual_seconds = min(self._settings.sync_interval_seconds / POLLS_PER_INTERVAL, POLL_SECONDS_MAX)
        if self._idle_polls > IDLE_FACTOR:
            return min(IDLE_FACTOR * usual_seconds, IDLE_POLL_SECONDS_MAX)
        return usual_seconds

    async def _poll(self) -> None:
        self._error = None
        try:
            await self.catch_up()
        except StorageError as error:
            self._error = error
            if self._is_unreachable:
                await self.follow_settings()  # The last segments may have brought new credentials.
            raise
        await self.follow_settings()
        await self.follow_time()
        # Without an argument, `commit` only waits for the proposed entries. A comparison needs all of them applied.
        await self.replayer.commit()
        self._report(idle_reason(self.replayer.view()))
        await failure_of(self._compare(), "cannot compare the state with the archive")

    def _report_failure(self, failure: str) -> None:
        """Report the failure of the last poll, without the archive's address."""
        without_address, _, _ = failure.partition(f": {self._settings.url}/")
        pairing_may_help = isinstance(self._error, (ObjectStoreError, Ahead, Unpaired, EndedKeys, UnverifiedClaim))
        self._report(UNREACHABLE if self._is_unreachable else without_address, pairing_may_help=pairing_may_help)

    def _report(self, fault: str, *, pairing_may_help: bool = False) -> None:
        self.fault = fault
        self.pairing_may_help = pairing_may_help
        self.vault.health.report(Check.REPLICATION, fault)

    @property
    def _is_unreachable(self) -> bool:
        return isinstance(self._error, ObjectStoreError)

    @property
    def _is_following(self) -> bool:
        progress = self.replayer.progress
        return progress.number > 0 and not (progress.is_superseded or progress.is_revoked)

    # -- settings --

    async def follow_settings(self, *, is_urgent: bool = False) -> None:
        """Copy the primary's changes of the archive's settings (`settings.py`).

        A new *access* to the bucket, such as an endpoint or credentials, is copied only after it has worked from this node.
        With `is_urgent`, that is tried at once, and the slow fetch of missing settings is skipped.
        """
        view = self.replayer.view()
        now_seconds = self.vault.store.monotonic_seconds()
        if not (self._is_following and read_upstream(view)):
            return
        is_fetch_due = lacks_settings(view) and now_seconds >= self._fetch_due_seconds
        if is_fetch_due and not is_urgent and not self._is_unreachable:
            await failure_of(self._fetch_settings(), "cannot read the primary's settings of the archive")
            self._fetch_due_seconds = self.vault.store.monotonic_seconds() + FETCH_PAUSE_SECONDS
        changed = changed_settings(self.replayer.view())
        if changed is None:
            return
        access_works = changed.aws == self._settings.aws  # This node already reads the archive that way.
        is_trial_due = is_urgent or now_seconds - self._tried_seconds >= LIST_SECONDS
        if not access_works and is_trial_due:
            failure = await failure_of(self._try(changed), "cannot use the primary's settings of the archive")
            access_works = not failure
            self._tried_seconds = float("-inf") if access_works else now_seconds
        await self.replayer.commit(lambda view: adopt_settings(view, with_access=access_works))

    async def _try(self, settings: ArchiveSettings) -> None:
        await (await open_archive(settings, self._allowed_paths)).require(self.replayer.progress.number)

    async def _fetch_settings(self) -> None:
        # A secondary that ran release 0.3.0 has skipped the primary's settings in its replay. So they are read from a
        # temporary copy of the primary's whole state, which is built from the archive.
        archive = self.archive
        last = await self.last_segment()
        keyring = self.keyring
        fetching = fetched_with(consulted_keys(keyring), self.vault, self._spool_directory, archive, last, keyring)
        async with fetching as state:
            await self.replayer.commit(
                lambda view: receive_time(view, view.barrier, state.records, read_progress(view).time_ns)
            )
            await self.replayer.commit(lambda view: receive_settings(view, view.barrier, state.records))

    async def follow_time(self) -> None:
        """Set this cluster's time back if the primary's is behind it (`primary_time.py`). This needs no archive."""
        view = self.replayer.view()
        now_seconds = self.vault.store.monotonic_seconds
        behind_ns = rewind_ns(view)
        if not behind_ns or now_seconds() < self._rewind_due_seconds:
            return
        primary_now_ns = view.now_ns - behind_ns
        time_ns = max(read_progress(view).time_ns, primary_now_ns)  # never before the primary's last replayed entry
        if await failure_of(rewind(self.vault, time_ns), "cannot take the primary's time"):
            self._rewind_due_seconds = now_seconds() + FETCH_PAUSE_SECONDS

    # -- segments --

    async def catch_up(self) -> None:
        """Propose the segments that the archive has now."""
        while self._is_following:
            settings = read_archives(self.replayer.view())[self.vault.role.archive]
            if settings != self._settings:
                self.archive: Archive = await open_archive(settings, self._allowed_paths)
                self._settings = settings
            try:
                # False after a reload, a stop or a promotion. The loop then checks whether it still follows.
                has_reached_end = await self._read_on()
                if has_reached_end:
                    return
            except Corrupt:  # A segment is missing or damaged. A newer base may lead past it.
                has_moved_on = await self._skip_ahead()
                if not has_moved_on:
                    raise

    async def _read_on(self) -> bool:
        """Take the next segments; return False if the position has changed in another way, such as by a reload.

        Usually it asks for the next two segments by number. It lists the archive only if both exist, after a failure, or
        once in `LIST_SECONDS`.
        """
        archive = self.archive
        progress = self.replayer.progress
        now_seconds = self.vault.store.monotonic_seconds()
        listed_seconds = self._listed_seconds
        self._listed_seconds = float("-inf")  # Unless this call reaches the end, the next one lists the archive.
        if not progress.checksum:  # Just after a demotion, the position has only a number.
            await self.replayer.store(Progress.after(await self._final_segment(progress.number)))
        elif progress.is_diverged:
            await self._load(await self.last_segment(), self.keyring, DIVERGED)
        # Both branches store a new position, but with the same number. So `progress.number` is still right.
        if now_seconds - listed_seconds < LIST_SECONDS:
            # If both segments exist, this cluster may be far behind. `_take_listed` then downloads the rest.
            for number in (progress.number + 1, progress.number + 2):
                if (segment := await archive.segment(number)) is None:
                    self._listed_seconds = listed_seconds
                    return True
                if not await self._take(segment):
                    return False
        has_reached_end = await self._take_listed(archive)
        if has_reached_end:
            self._listed_seconds = now_seconds
        return has_reached_end

    async def _take_listed(self, archive: Archive) -> bool:
        """List the segments after the position, and take them; the result is that of `_read_on`."""
        number = self.replayer.progress.number
        last_number = max(await archive.numbers(after=number), default=number)
        # Without new segments, check that the archive still has the last applied one.
        if last_number == number:
            await self.last_segment()
        async with contextlib.aclosing(download(archive, range(number + 1, last_number + 1))) as segments:
            async for segment in segments:
                if not await self._take(segment):
                    return False
        return True

    async def _final_segment(self, number: int) -> Segment:
        """Return the segment that completed this cluster's demotion.

        If the archive has lost that segment, another one can have its number. That raises `Corrupt`.
        """
        segment = await self.archive.require(number)
        header = segment.header
        # An *epoch* begins with each rotation that locks out the earlier keys (`storage/archive/epochs.py`). The segment must
        # be authenticated by a key of the newest epoch.
        is_authentic = is_authentic_since(segment, self.keyring, epoch_of(self.keyring))
        # The segments of release 0.3.0 have neither `stored_generation` nor `is_final`.
        may_be_final = header.is_final or not header.stored_generation
        if not (is_authentic and header.owner == self._settings.owner and may_be_final):
            raise Corrupt(f"segment {number} was replaced after this cluster had written it")
        return segment

    async def last_segment(self) -> Segment:
        """Return the last applied segment; raise `Corrupt` if the archive has lost it."""
        progress = self.replayer.progress
        segment = await self.archive.require(progress.number)
        if segment.checksum != progress.checksum:
            raise Corrupt(f"segment {progress.number} was replaced after this cluster had applied it")
        return segment

    async def _take(self, segment: Segment) -> bool:
        """Act on the next segment; return whether the one after it is wanted."""
        header = segment.header
        progress = self.replayer.progress
        upstream = read_upstream(self.replayer.view())
        if header.previous != progress.checksum:
            raise Corrupt(f"segment {header.number} does not follow the segment that this cluster has applied")
        sent_keyring = self._authenticate(segment)
        is_after_pairing = upstream is not None and header.number > upstream.segment
        # If `keyrings` is None, the previous keyrings still apply.
        has_only_other_keyrings = header.keyrings is not None and not sent_keyring
        if header.is_claim and header.owner == self.vault.membership.cluster_id:
            await self.become_primary(owns_archive=True, claim=header)
        elif header.is_claim and not sent_keyring:
            await self._stop(is_superseded=True)
        elif is_after_pairing and has_only_other_keyrings:
            await self._stop(is_revoked=True)
        elif header.is_reset and upstream:
            if not await self._skip_ahead(is_linked=True):
                raise Corrupt(f"the archive ends with an older base snapshot than segment {header.number} names")
        else:
            # This is the usual case. `replay` proposes the entries, and tells whether any of them changes a record.
            await self._require_version(segment)
            if await self.replayer.replay(segment, sent_keyring or self.keyring):
                self._idle_polls = 0
            names_new_base = header.base.segment == header.number
            if names_new_base:
                self._is_comparison_due = True
            self._report("")
            return True
        return False

    @property
    def keyring(self) -> Keyring:
        return self.vault.serving_keys().barrier.keyring

    def _sent_keyring(self, segment: Segment) -> Keyring | None:
        upstream = read_upstream(self.replayer.view())
        if upstream is None or not segment.header.keyrings:
            return None
        private_key = unwrap_private_key(self.vault.serving_keys().root_key, upstream.wrapped_key)
        try:
            return keyring_in(segment.header, private_key, upstream.secret)
        except WrongKey as error:
            raise Corrupt(f"segment {segment.header.number} has a keyring that the primary did not write") from error

    def _authenticate(self, segment: Segment) -> Keyring | None:
        """Check a segment's tag; return the keyring that it has for this cluster."""
        header = segment.header
        sent = self._sent_keyring(segment)
        # A segment's *tag* is a MAC with one *key term*, a numbered key of the keyring. The last applied segment has
        # announced the next term, and so retired the earlier ones. A retired term must not add to the archive. Only a reset
        # that brings a keyring may go back to one.
        is_retired = header.key_term < self.replayer.progress.next_key_term and not (sent and header.is_reset)
        if not is_retired and self._is_authentic(segment, sent or self.keyring):
            return sent
        if header.is_claim:
            raise UnverifiedClaim(f"unless segment {header.number} is forged, {SUPERSEDED}")
        raise Corrupt(f"segment {header.number} has a wrong tag: it was changed, or written with other keys")

    def _is_authentic(self, segment: Segment, keyring: Keyring) -> bool:
        # The tag must be valid, and its key must not be from before this cluster's epoch. This cluster's keyring can already
        # have a later epoch than the segments that it has applied, so the epoch at its position counts.
        return is_authentic_since(segment, keyring, epoch_of(self.keyring, self.replayer.progress.next_key_term))

    async def _require_version(self, segment: Segment) -> None:
        # If the segment needs a higher cluster version, first try to finish this cluster's own upgrade.
        if segment.header.version > self.vault.membership.cluster_version():
            await finish_unless_held(self.vault)  # The primary has finished, so the old release could not follow it.
        if segment.header.version > self.vault.membership.cluster_version():
            raise UnsupportedFormat(
                f"a newer version wrote segment {segment.header.number}; upgrade every node of this cluster, "
                "and run `conclave operator upgrade finish`"
            )

    async def _stop(self, **cause: bool) -> None:
        # `cause` sets the flag of `Progress` that ends `_is_following`: `is_superseded` or `is_revoked`.
        await self.replayer.store(structs.replace(self.replayer.progress, **cause))
        log.warning("stopped following the archive", extra={"reason": idle_reason(self.replayer.view())})

    @property
    def generation(self) -> int:
        """The generation of the last owner whose state this cluster has; 0 if unknown."""
        # An archive's *generation* is a number that rises with each change of its owner.
        view = self.replayer.view()
        return max(read_progress(view).generation, read_archives(view)[self.vault.role.archive].generation)

    async def become_primary(self, *, owns_archive: bool, claim: Header | None = None) -> None:
        """Change the role in one entry, with a key term that no other cluster has. The archive's writer does the rest.

        Args:
            owns_archive: whether this cluster becomes the archive's owner, and so may write it.
            claim: the header of this cluster's claim, if the archive has it already. Only that claim proves that no segment
                has followed the one that completed the old primary's demotion (`Progress.is_final`).
        """
        await self.follow_time()
        progress = self.replayer.progress
        followed_generation = self.generation
        progress = structs.replace(progress, is_final=progress.is_final and claim is not None)
        generation = self._next_generation(followed_generation, claim)
        # Without a generation to compare, the settings name the claim that this cluster may replace.
        replaced_claim = 0 if claim or followed_generation else progress.claim

        def change(view: StateView) -> None:
            role = read_role(view)
            settings = settings_after_promotion(view)
            settings = structs.replace(
                settings.without_findings(),
                owner=self.vault.membership.cluster_id if owns_archive else "",
                generation=generation,
                replaced_claim=replaced_claim,
                # The next three describe the previous owner, so they are reset.
                ignores_pause=False,
                is_behind=False,
                abandoned_ns=0,
                # Without a claim, this cluster may lack writes in which the old primary has raised its retention.
                inherits_retention=settings.inherits_retention if role.is_demoting else claim is None,
            )
            store_archives(view, read_archives(view) | {role.archive: settings})
            store_role(view, Role(Mode.PRIMARY, role.archive, role.cluster_id))
            leave_primary(view)
            self.warnings += pause_warnings(view)
            for key in (UPSTREAM_KEY, PROGRESS_KEY, RECEIVED_KEY, ADOPTED_KEY):
                store_fixed(view, key, None)
            if not progress.is_final:
                # The old primary may have later writes. So this state counts as one that has gone back, as after a restore.
                note_restore(view)
            retire_earlier_root_keys(view, self.vault.serving_keys())
            # Without a claim, the old primary may go on in this archive. So the rotation then starts only a key term, and no
            # epoch, which would lock out the old primary's keys.
            depth = Depth.EPOCH if claim else Depth.TERM
            rotate(view, self.vault.serving_keys(), depth=depth, may_have_rival=not progress.is_final)
            # A full rotation ends all earlier batch tokens. The primary's keyring can have arrived without the entry of such
            # a rotation, so the tokens are revoked here.
            if self.keyring.full_term > term_min(view):
                revoke_batch_tokens(view, self.keyring.full_term)

        before = self.replayer.view()
        warnings = [UNKNOWN_SETTINGS] if lacks_settings(before) else []
        self.warnings = warnings + expiry_warnings(before)
        log.info("promoting this cluster", extra={"last_segment": progress.number})
        await self.replayer.commit(change)
        self.promoted_at = progress

    def _next_generation(self, followed_generation: int, claim: Header | None) -> int:
        if claim:
            return claim.generation
        if self.vault.role.is_demoting:
            # A demotion that has not reached the archive is only taken back. If that raised the generation, repeating it
            # could outbid a real successor.
            return max(followed_generation, 1)
        return max(followed_generation, 1) + 1

    # -- bases --

    async def _skip_ahead(self, *, is_linked: bool = False) -> bool:
        """Load the newest base if it lies beyond the next segment, or obey a later claim; return False without either.

        Args:
            is_linked: whether the next segment follows the applied one, so that the primary has seen it.
        """
        archive = self.archive
        progress = self.replayer.progress
        if (head := await archive.head()) is None:
            return False
        # The head is the archive's newest segment. A `stored_generation` of 0 is unknown.
        is_of_earlier_generation = 0 < head.header.stored_generation < progress.generation
        if is_of_earlier_generation and head.header.owner != self._settings.owner:
            return False  # A replaced primary has written there, or the archive has gone back.
        first = await archive.require(head.header.base.segment)  # the first segment that names the newest base
        base = first.header.base
        keyring = self._sent_keyring(first)
        # A base is *later* if it is a reset after the position, or if its replay begins beyond the next segment. An archive
        # that has lost its end uses numbers again, so a reset also counts as later by its date.
        is_later_reset = base.is_reset and (base.segment > progress.number or base.since_ns > progress.until_ns)
        is_later = is_later_reset or base.first_segment > progress.number + 1
        # The first case that applies decides:
        #
        #   the base is later, and has our keyring and a valid tag   it is loaded, unless a check below fails
        #   another cluster has claimed the archive                  this cluster is superseded, and stops
        #   the base is later                                        this cluster is no longer paired
        #   otherwise                                                there is nothing to skip to
        if is_later and keyring and first.is_authentic(keyring):
            await self._require_version(first)
            # If the base lacks the last entry that this cluster has applied, loading it would destroy the only copy.
            if not is_linked and lacks(first.header, progress.time_ns):
                raise Ahead(AHEAD)
            # `first.is_authentic` has checked only the tag. This also checks that its key is not from an earlier epoch.
            if not self._is_authentic(first, keyring):
                raise EndedKeys(ENDED_KEYS)
            await self._load(first, keyring, RELOADING)
        elif (claim := await self._foreign_claim(head)) is not None:
            self._authenticate(claim)
            await self._stop(is_superseded=True)
        elif is_later:
            raise Unpaired(
                "the archive's newest base snapshot has no keyring for this cluster; the primary may have revoked it"
            )
        else:
            return False
        return True

    async def _foreign_claim(self, head: Segment) -> Segment | None:
        """Return the first claim that this cluster has not followed. Retention keeps all claims."""
        progress = self.replayer.progress
        claims = head.header.claims
        # Just after a demotion, `claim` is 0, because the position has only a number.
        followed_number = progress.claim or progress.number
        later_claims = [number for number in claims if number > followed_number]
        if later_claims:
            segment = await self.archive.require(later_claims[0])
        elif head.header.generation > progress.generation > 0:  # The numbers have started again.
            segment = await self.archive.require(claims[-1])
        else:
            return None
        header = segment.header
        is_outdated = 0 < header.stored_generation <= progress.generation
        if is_outdated and head.header.owner == self._settings.owner:
            return None  # This cluster's primary has replaced that claim.
        is_foreign_claim = header.is_claim and header.owner != self.vault.membership.cluster_id
        return segment if is_foreign_claim else None

    async def _load(self, last: Segment, keyring: Keyring, reason: str) -> None:
        self._cancel_comparison()
        await self.replayer.commit()
        self.fault = self.fault or reason
        await reload(
            self.vault,
            self._spool_directory,
            self.archive,
            last,
            keyring,
            lambda view: store_fixed(view, PROGRESS_KEY, Progress.after(last)),
        )

    async def _compare(self) -> None:
        """Start a due comparison, or act on its result. It runs beside the replay."""
        if self._comparison is None and self._is_comparison_due:
            self._is_comparison_due = False
            # `compare` pins the state at this position, and returns a coroutine that tells whether the archive's is equal.
            comparing = await compare(
                self.vault, self._scope, self._spool_directory, self.archive, await self.last_segment()
            )
            self._comparison = self._scope.spawn(comparing)
        elif self._comparison is not None and self._comparison.done():
            comparison, self._comparison = self._comparison, None
            if not comparison.result():
                log.error("replication failed", extra={"reason": DIVERGED})
                self.vault.pipeline.metrics.replication_mismatches.value += 1
                await self.replayer.store(structs.replace(self.replayer.progress, is_diverged=True))

    def _cancel_comparison(self) -> None:
        comparison, self._comparison = self._comparison, None
        if comparison is None:
            return
        was_running = comparison.cancel()
        if not was_running and not comparison.cancelled():
            comparison.exception()  # It may have failed, and asyncio logs an exception that nobody has retrieved.
