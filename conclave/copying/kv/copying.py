"""Copies and moves secrets on one server, with the reader of an export and the writer of an import.

Each secret is handled alone, and all progress is on the server, so a transfer can be repeated after any request. Overwriting
a versioned secret only adds versions. A source is removed only if the target returns all of it, and it has not changed.

Conclave moves a versioned secret itself. Other servers get the same requests as for a copy, so times and authors are new
there, and a secret with deleted versions stays: reading those would need an undelete, which exposes them.

A move without the server's help copies the secret, reads the copy back, and removes the source. On Conclave, that removal is
conditional on the source's *revision* (`engines/kv/revisions.py`). A revision changes with each write, and also when a key
rotation encrypts the record again. So if the removal fails, a move compares the content, and tries again if that is
unchanged.

The way of one secret:

    a copy                  `_copy`, with `_copy_history` or `_copy_current`
    a move by the server    `_move_on_server`
    any other move          `_move`, with `_move_history` or `_move_current`, and then `_remove_source`

Each of these writes its result or its failure into the secret's `Outcome`.

`secret` is the source's secret, and `found` is the target's. A *history* is a secret with all its versions and its metadata.
While several versions are being written, the target has a *mark* in its custom metadata, so that a later run can tell an
unfinished copy from a different secret (`comparison.py`). A *conflict* is a different secret on the target.
"""

import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from conclave.client.errors import UsageError
from conclave.copying.kv import comparison, histories, moving
from conclave.copying.kv.comparison import Relation, first_marked_version
from conclave.copying.kv.losses import losses, metadata_names
from conclave.copying.kv.model import Folder, Secret, is_addressable
from conclave.copying.kv.moving import Changed
from conclave.copying.kv.reading import (
    TOO_LARGE,
    TRY_AGAIN,
    State,
    TooLarge,
    read_current,
    read_newest,
    read_secret,
    read_version,
)
from conclave.copying.kv.trees import exists
from conclave.copying.kv.writing import Existing, Writer
from conclave.copying.outcome import Outcome
from conclave.copying.remote import Refused, Remote, concurrently

ATTEMPTS_MAX: Final = 5
"""How often a move is tried if only revisions change. A key rotation encrypts the source and the target again: once each, or
twice in a namespace with its own seal. So it can make four attempts fail."""

# Each pair is the reason and the remedy for an `Outcome`.
_CHANGED: Final = ("It or its target has changed meanwhile, so the source is kept.", "Check both, and try again.")
_MISSING: Final = ("There is no such secret, or it is deleted.", TRY_AGAIN)
_NO_DATA: Final = ("Its current version is deleted, destroyed or missing.", "Undelete it, or choose another target.")
_UNFINISHED: Final = ("It is an unfinished copy of another secret.", "Repeat the copy, move or import that wrote it.")
_HAS_DELETED: Final = (
    "It has deleted versions, which this server could only move by making them readable.",
    "Destroy or undelete them first, or move only the current data (-current-only).",
)
_NEW_TIMES: Final = "This server cannot keep times and authors, so the moved versions get new ones."
_NO_HISTORY: Final = "The target's mount has no versions"


class _Plan(NamedTuple):
    """How a history is moved without the server's help."""

    wanted: Secret  # the history that the target must get
    start: Secret  # the state of the target from which the writer continues


class Transfer:
    """A copy or a move from one folder to another. Outcomes have the paths of the source.

    Args:
        is_recursive: False if the only path is "", the secret at the folder's own path.
        overwrites: whether a different secret on the target is changed, instead of being reported.
        is_current_only: leave out older versions and metadata; a move then discards them.

    Raises:
        UsageError: the target is the source, or lies in it.
    """

    def __init__(
        self,
        remote: Remote,
        source: Folder,
        target: Folder,
        *,
        is_move: bool = False,
        is_recursive: bool = True,
        overwrites: bool = False,
        is_current_only: bool = False,
        is_dry_run: bool = False,
    ) -> None:
        if not (is_addressable(source.shown("")) and is_addressable(target.shown(""))):
            raise UsageError('A path cannot have an empty segment, "." or ".."')
        if source == target:
            raise UsageError("The source and the target are the same")
        if is_recursive and source.contains(target.shown("")):
            raise UsageError("The target is inside the source; choose a path outside of it")
        self._remote = remote
        self._source = source
        self._target = target
        self._is_move = is_move
        self._overwrites = overwrites
        self._is_dry_run = is_dry_run
        self._is_current_only = is_current_only
        self._has_history = source.is_versioned and target.is_versioned and not is_current_only
        # The writer never rejects a conflict itself: `_record_conflict` decides before each write.
        self._writer = Writer(remote, target, conflict_remedy="", existing=Existing.OVERWRITE, is_dry_run=is_dry_run)
        self._writer.read_config()
        self._is_on_server = is_move and self._has_history and self._writer.is_conclave and moving.has_route(remote)

    def run(self, paths: Iterable[str]) -> Iterator[Outcome]:
        """Transfer several secrets at once; yield one outcome for each path, in their order."""
        return concurrently(self._transfer, paths, self._remote)

    def conflicts(self, paths: Iterable[str]) -> Iterator[Outcome | None]:
        """Yield for each path its outcome if it has a conflict, and otherwise None. It needs fewer requests than `run`."""
        assert self._is_dry_run, "this must not write"

        def conflict(path: str) -> Outcome | None:
            # `exists` returns None if the token cannot find out.
            if exists(self._remote, self._target, path) is False:
                return None
            outcome = self._transfer(path)
            return outcome if outcome.is_conflict else None

        return concurrently(conflict, paths, self._remote)

    def _transfer(self, path: str) -> Outcome:
        outcome = Outcome(self._source.shown(path))
        try:
            is_target_a_mount = not (path or self._target.key)
            if is_target_a_mount:
                outcome.fail("A secret cannot have the path of a mount.", "Give it a name there.")
            elif path and self._source.contains(self._target.shown(path)):
                outcome.fail("Its target is inside the source.", "Take it to a path outside of the source first.")
            elif self._is_on_server:
                self._move_on_server(path, outcome)
            elif self._is_move:
                self._move(path, outcome)
            else:
                self._copy(path, outcome)
        except Changed:
            outcome.fail(*_CHANGED)
        except TooLarge:
            outcome.fail(*TOO_LARGE)
        except Refused as error:
            if _is_concurrent_change(error):
                outcome.fail(*_CHANGED)
            else:
                outcome.fail(str(error), error.remedy(TRY_AGAIN))
        return outcome

    def _copy(self, path: str, outcome: Outcome) -> None:
        is_whole = self._source.is_versioned and not self._is_current_only
        read = read_secret if is_whole else read_current
        secret = read(self._remote, self._source, path)
        # Only the secret at the folder's own path must have data; any other is skipped with a note.
        report_no_data = outcome.note if path else outcome.fail
        if secret is None:
            report_no_data(*_MISSING)
        elif first_marked_version(secret):
            outcome.fail(*_UNFINISHED)
        elif self._has_history:
            self._copy_history(secret, outcome)
        elif secret.current_data:
            self._copy_current(secret, outcome)
            if outcome.result and _has_more_than_data(secret):
                outcome.note(f"{_NO_HISTORY}, so it gets only the current data.")
        else:
            report_no_data(*_NO_DATA)

    def _copy_current(self, secret: Secret, outcome: Outcome) -> None:
        found = self._read_target(secret.path)
        is_taken = bool(found.versions or found.data)
        is_conflict = is_taken and not self._writer.is_same(secret.current_data, found.current_data)
        self._record_conflict(outcome, is_conflict=is_conflict)
        if not outcome.is_failure:
            self._writer.write_over(secret.without_history(), found if is_taken else None, outcome)

    def _copy_history(self, secret: Secret, outcome: Outcome) -> None:
        found = self._read_target(secret.path)
        if found.metadata is None:  # The target has no secret.
            self._create(secret, outcome)
            return
        relation = comparison.relation(secret, found, time.time(), self._writer.is_same)
        is_alike = self._writer.is_same(secret.current_data, found.current_data)
        # relation    the target has                 a conflict, unless                the writer
        # BEGINNING   the source's first versions    it is an interrupted copy         appends the other versions
        # SAME        the whole history              current data and metadata agree   writes nothing
        # DIFFERENT   other versions or metadata     current data and metadata agree   writes those two, if they differ
        if relation is Relation.BEGINNING:
            is_conflict = not _is_unfinished(secret, found)
        else:
            is_conflict = not (is_alike and comparison.has_same_metadata(secret, found))
        # The target has current data, and the source has none to overwrite it with.
        if relation is Relation.DIFFERENT and not (is_alike or secret.current_data):
            outcome.fail(*_NO_DATA)
            return
        self._record_conflict(outcome, is_conflict=is_conflict)
        if not outcome.is_failure:
            self._writer.write_over(secret, found, outcome)

    def _create(self, secret: Secret, outcome: Outcome) -> None:
        """Write a new secret. Several versions get the mark, which tells an interrupted copy from an outdated one."""
        # The writer stores the mark if it continues from an empty secret that has one.
        start = histories.marked(Secret(secret.path), first=1) if secret.current_version > 1 else None
        try:
            self._writer.write_over(secret, start, outcome)
        except Refused as error:
            may_have_denied_mark = start is not None and error.is_denied
            if not may_have_denied_mark or self._read_target(secret.path).metadata:
                raise
            # Nothing was written. A token may lack the right to write metadata, and so the mark. A plain history does not
            # need that right, so begin again without the mark.
            outcome.notes.clear()
            self._writer.write_over(secret, None, outcome)
        if outcome.result:  # It is empty after a failure. With `start`, the writer has reported "updated".
            outcome.result = "created"

    def _move_on_server(self, path: str, outcome: Outcome) -> None:
        """Let the server move a secret. A new revision may only mean a key rotation, so it is looked at again."""
        earlier_contents = None  # of the source and the target, in the previous attempt
        for attempts_left in reversed(range(ATTEMPTS_MAX)):
            source = moving.look(self._remote, self._source, path)
            target = moving.look(self._remote, self._target, path)
            contents = (source.content if source else None, target.content if target else None)
            if earlier_contents is not None and contents != earlier_contents:
                raise Changed
            if source is None:
                outcome.fail(*_MISSING)
                return
            earlier_contents = contents
            fields = self._plan_on_server(path, source, target, outcome)
            if fields is None:
                return
            try:
                warnings = moving.move_on_server(self._remote, fields, is_dry_run=self._is_dry_run)
            except Refused as error:
                if error.is_absent and moving.has_arrived(self._remote, self._target, path, source):
                    return  # The response was lost, and the request repeated.
                if not (attempts_left and _is_concurrent_change(error)):
                    raise
            else:
                for warning in warnings:
                    outcome.note(warning)
                return

    def _plan_on_server(
        self, path: str, source: moving.Seen, target: moving.Seen | None, outcome: Outcome
    ) -> dict[str, str] | None:
        """Return the fields of the server's move; None if it must not happen."""
        if first_marked_version(_outline(path, source)):
            outcome.fail(*_UNFINISHED)
            return None
        fields = {"source": self._source.api_path("data", path), "target": self._target.api_path("data", path)}
        if target is None:  # Without `target_revision`, the server moves only if the target still does not exist.
            outcome.result = "created"
            return fields
        secret = self._with_current(self._source, path, source)
        found = self._with_current(self._target, path, target)
        if found.current_data and not secret.current_data:
            outcome.fail(*_NO_DATA)
            return None
        # The server replaces all metadata, even the *upkeep*: the fields that only Conclave has, such as the owner.
        lost = losses(found, secret.current_data, secret.metadata, keeps_upkeep=False)
        is_alike = bool(secret.current_data) and comparison.is_same_data(secret.current_data, found.current_data)
        # The target may be overwritten without a conflict if it loses nothing, and is an equal or an unfinished copy.
        is_harmless = not lost and (is_alike or bool(first_marked_version(found)))
        self._record_conflict(outcome, is_conflict=not is_harmless)
        if outcome.is_failure:
            return None
        outcome.result = "updated"
        outcome.losses = lost
        return fields | {"source_revision": source.revision, "target_revision": target.revision}

    def _with_current(self, folder: Folder, path: str, seen: moving.Seen) -> Secret:
        """Return a secret with its metadata and its current data, but without versions."""
        return replace(_outline(path, seen), data=read_version(self._remote, folder, path))

    def _move(self, path: str, outcome: Outcome) -> None:
        seen = moving.look(self._remote, self._source, path)
        if seen is None:
            outcome.fail(*_MISSING)
            return
        secret = moving.read_seen(self._remote, self._source, path, seen)
        if first_marked_version(secret):
            outcome.fail(*_UNFINISHED)
            return
        move = self._move_history if self._has_history else self._move_current
        copied = move(secret, outcome)
        if self._is_dry_run or outcome.is_failure:
            return
        if copied is None:
            outcome.fail("The target does not return exactly the same, so the source is kept.", "Compare both.")
            return
        self._remove_source(seen, copied, must_touch_target=outcome.result == "unchanged")
        # Without revisions, a move in the opposite direction can have removed the target. Then the source is restored.
        if exists(self._remote, self._target, path) is False:
            writer = replace(self._writer, folder=self._source, existing=Existing.KEEP)
            writer.write_over(copied, read_secret(self._remote, self._source, path), outcome)
            raise Changed

    def _remove_source(self, seen: moving.Seen, copied: Secret, *, must_touch_target: bool) -> None:
        """Remove the source if it still has the content of `seen`. If only a revision has changed, it tries again.

        `must_touch_target`: this move has not written the target. `_touch_target` explains why it must, before the removal.
        """
        for attempts_left in reversed(range(ATTEMPTS_MAX)):
            try:
                if must_touch_target:
                    self._touch_target(copied)
                moving.remove(self._remote, self._source, copied.path, seen)
            except (Changed, Refused) as error:
                # Only Conclave has revisions. On other servers, a change is always one of the content, so it is not retried.
                if not (attempts_left and seen.revision and _is_concurrent_change(error)):
                    raise
                now = moving.look(self._remote, self._source, copied.path)
                if now is None or now.content != seen.content:
                    raise
                seen = now
                # Only the revision has changed. Without versions, the cause may be the `_touch_target` of a move in the
                # opposite direction, which looks like a key rotation. So this move must write its target again, too.
                if not self._source.is_versioned:
                    must_touch_target = True
            else:
                return

    def _touch_target(self, copied: Secret) -> None:
        """Change the target's revision, and check that it still has the copy.

        Suppose that A and B are equal, and one client moves A to B while another moves B to A. Neither has anything to copy,
        and both would remove their source, which loses the secret. So every move writes its target after the last look at
        its source. That write makes the other move's removal fail, and at most one of the two removes its source.
        """
        moving.touch(self._remote, self._target, copied.path)
        found = self._read_target(copied.path)
        if self._has_history:
            wanted = histories.continued(copied, found)
            has_copy = wanted is not None and histories.is_complete(wanted, found)
        else:
            has_copy = comparison.is_same_data(copied.current_data, found.current_data)
        if not has_copy:
            raise Changed

    def _move_current(self, secret: Secret, outcome: Outcome) -> Secret | None:
        """Copy the current data; return the secret if the target has it then."""
        if not secret.current_data:
            outcome.fail(*_NO_DATA)
            return None
        if _has_more_than_data(secret) and not self._is_current_only:
            remedy = "To discard its older versions and metadata, move only the current data (-current-only)."
            outcome.fail(f"{_NO_HISTORY}, so the source is kept.", remedy)
            return None
        self._copy_current(secret, outcome)
        if outcome.result and secret.metadata is not None:
            lost_names = metadata_names(secret.metadata)
            if lost_names:
                outcome.note(f"This metadata of the source is not moved, and is lost: {', '.join(lost_names)}.")
        stored = self._read_target(secret.path)
        return secret if comparison.is_same_data(secret.current_data, stored.current_data) else None

    def _move_history(self, secret: Secret, outcome: Outcome) -> Secret | None:
        """Copy all versions; return the secret if the target has them then."""
        if any(each.is_deleted for each in secret.versions):
            outcome.fail(*_HAS_DELETED)
            return None
        found = self._read_target(secret.path)
        plan = self._plan(secret, found, outcome)
        if plan is None:
            return None
        if secret.versions:
            outcome.note(_NEW_TIMES)
        if outcome.result == "unchanged":
            return secret
        wanted = plan.wanted
        try:
            if self._is_dry_run:
                return None
            if outcome.result == "created":
                self._create(wanted, outcome)
            else:
                self._writer.write_over(wanted, plan.start, outcome)
        finally:
            # The losses are also reported for a dry run, and after an error. The writer's own list would lack the target's
            # metadata, because `plan.start` has the mark in its place.
            outcome.losses = losses(found, wanted.current_data, wanted.metadata)
        return secret if histories.is_complete(wanted, self._read_target(secret.path)) else None

    def _plan(self, secret: Secret, found: Secret, outcome: Outcome) -> _Plan | None:
        """Set the expected result of moving a history, and return its plan; None if the move fails."""
        if found.metadata is None:  # The target has no secret.
            outcome.result = "created"
            return _Plan(secret, found)
        # This is the wanted history if the target has its beginning or all of it, and otherwise None. An earlier move may
        # have put the source's versions after those of another secret, so their numbers can differ from the source's.
        continued = histories.continued(secret, found)
        if continued is not None and histories.is_complete(continued, found):
            outcome.result = "unchanged"
            return _Plan(continued, found)
        outcome.result = "updated"
        if continued is None:
            return self._plan_after_other_history(secret, found, outcome)
        # The target has the beginning of this history.
        self._record_conflict(outcome, is_conflict=not _is_unfinished(secret, found))
        if outcome.is_failure:
            return None
        first_marked = first_marked_version(found) or found.current_version + 1
        return _Plan(continued, histories.marked(found, first_marked))

    def _plan_after_other_history(self, secret: Secret, found: Secret, outcome: Outcome) -> _Plan | None:
        """Plan to put the source's versions after those of a different secret."""
        if found.current_data and not secret.current_data:
            outcome.fail(*_NO_DATA)
            return None
        self._record_conflict(outcome, is_conflict=True)
        if outcome.is_failure:
            return None
        next_version = found.current_version + 1
        return _Plan(histories.appended(secret, found, next_version), histories.marked(found, next_version))

    def _read_target(self, path: str) -> Secret:
        """Return the target's secret; one without data and metadata if there is none."""
        read = read_secret if self._has_history else read_newest
        return read(self._remote, self._target, path) or Secret(path)

    def _record_conflict(self, outcome: Outcome, *, is_conflict: bool) -> None:
        """Record whether the target has a different secret. That fails the outcome, unless this transfer overwrites."""
        outcome.is_conflict = is_conflict
        if is_conflict and not self._overwrites:
            outcome.fail("The target has a different secret.", "Compare both, and confirm that it is overwritten.")


def _is_concurrent_change(error: Changed | Refused) -> bool:
    return isinstance(error, Changed) or "check-and-set" in str(error)


def _is_unfinished(secret: Secret, found: Secret) -> bool:
    """Tell whether a target with the beginning of a secret is left from an interruption.

    Such a target has the mark, or else it has only the source's metadata, and no version yet.
    """
    return bool(first_marked_version(found)) or (not found.versions and comparison.has_same_metadata(secret, found))


def _has_more_than_data(secret: Secret) -> bool:
    """Tell whether a secret has older versions or metadata, which a copy of its current data would leave out."""
    has_older = any(not each.destroyed for each in secret.versions[:-1])
    return has_older or not comparison.has_same_metadata(secret, Secret(secret.path))


def _outline(path: str, seen: moving.Seen) -> Secret:
    """Return a versioned secret with only its metadata."""
    assert isinstance(seen.content, State), "the mount has versions"
    return Secret(path, metadata=seen.content.metadata)
