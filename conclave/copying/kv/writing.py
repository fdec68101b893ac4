"""Writes secrets with their versions to a server, and reads them back.

Each secret is first compared with the target's (`comparison.py`), and each version is written with check-and-set. So an
import can be repeated at any point without duplicate versions, and does not overwrite a concurrent change of a versioned
secret.

In the methods, `secret` is the source's secret, and `found` is the target's, or None if the target has none. Only a secret
with a history has `metadata`.

The *upkeep* of a secret is the metadata that only Conclave has: `owner`, `expire_time`, `rotation_period` and `generate`.
"""

import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Final

from conclave.copying.kv import comparison, limits
from conclave.copying.kv.comparison import MARK, PLACEHOLDER, Relation
from conclave.copying.kv.losses import losses
from conclave.copying.kv.model import Folder, Metadata, Secret, Version
from conclave.copying.kv.reading import TooLarge, read_newest, read_secret, read_state
from conclave.copying.outcome import Outcome
from conclave.copying.remote import Refused, Remote, concurrently
from conclave.formats import typed_json
from conclave.formats.typed_json import Raw
from conclave.importing.report import Report

VERSIONS_DEFAULT: Final = 10
"""Versions that a server keeps without a setting."""
VERSION_NUMBER_MAX: Final = 100_000
"""The highest version number that is copied. No number can be skipped, so version 100,000 takes 100,000 writes."""
ATTEMPTS_MAX: Final = 3
"""For one secret. After a failed check-and-set, the secret is read and compared again.

The cause may be another client's write, or a request of our own that was repeated after it had succeeded.
"""
_BY_HAND: Final = "Correct it and run the command again, or copy this secret with `conclave kv put`."
_OWN_SCHEDULE: Final = (
    "The target generates its own values from now on, and its next rotation may be a whole period away.",
    "`conclave kv rotate` rotates it now; `conclave kv metadata patch -rotation-period=0` stops its schedule.",
)
_ROUNDED: Final = ("The target returns its numbers as doubles, with other digits.", "Store such numbers as strings.")


class Existing(Enum):
    """What happens to a different secret on the target."""

    KEEP = auto()
    OVERWRITE = auto()  # it gets the current data as a new version
    REPLACE = auto()  # it is removed with all its versions


@dataclass
class Writer:
    """Writes into one folder.

    Attributes:
        conflict_remedy: what the operator can do about a different secret.
        mount_versions_max: the mount's `max_versions`; None if it is unknown.
        is_conclave: False for Vault and OpenBao. Their versioned mounts return numbers as doubles, their secrets have no
            upkeep, and `limits.py` does not apply to them.
    """

    remote: Remote
    folder: Folder
    conflict_remedy: str
    existing: Existing = Existing.KEEP
    is_dry_run: bool = False
    mount_versions_max: int | None = None
    is_conclave: bool = True

    def read_config(self) -> None:
        """Find out which server has the mount, and how many versions it keeps, if the token may."""
        with suppress(Refused):
            mount = self.remote.fields(f"sys/internal/ui/mounts/{self.folder.mount}") or {}
            self.is_conclave = "conclave" in str(mount.get("running_plugin_version"))
            if self.folder.is_versioned:
                self.mount_versions_max = (self.remote.fields(f"{self.folder.mount}/config") or {}).get("max_versions")

    def write_all(
        self, secrets: Iterable[Secret], report: Report, on_each: Callable[[Outcome], None] | None = None
    ) -> None:
        """Write secrets concurrently, and report the results."""
        has_history = False

        def watched() -> Iterator[Secret]:  # `secrets` may be an iterator, which can be read only once.
            nonlocal has_history
            for secret in secrets:
                has_history |= secret.metadata is not None
                yield secret

        for outcome in concurrently(self._write, watched(), self.remote):
            outcome.add_to(report, "kv_secrets")
            if on_each:
                on_each(outcome)
        if has_history and not self.folder.is_versioned:
            text = "This mount has no versions, so it gets only the current data, without metadata."
            report.note(f"{self.folder.mount}/", text, "Use a mount of version 2 to keep them.")

    def _write(self, secret: Secret) -> Outcome:
        read = read_secret if secret.metadata or self.existing is Existing.REPLACE else read_newest
        for _ in range(ATTEMPTS_MAX):
            outcome = Outcome(self.folder.shown(secret.path))
            try:
                self.write_over(secret, read(self.remote, self.folder, secret.path), outcome)
            except TooLarge:
                outcome.fail("The target's secret is too large to compare.", "Destroy some of its old versions.")
            except Refused as error:
                outcome.fail(str(error), error.remedy(_BY_HAND))
                if "check-and-set" in str(error):
                    continue
            break
        return outcome

    def write_over(self, secret: Secret, found: Secret | None, outcome: Outcome) -> None:
        """Write one secret, given the one that the target has.

        Raises:
            Refused, TooLarge: see their classes.
        """
        if self.is_conclave and not limits.is_storable(secret.current_data):
            outcome.fail(f"It is too large: its data has {limits.TOO_LARGE}.", "Split it into several secrets.")
        elif secret.metadata is not None and self.folder.is_versioned:
            fitted = limits.fitted_history(secret, outcome) if self.is_conclave else secret
            self._write_history(fitted, found, outcome)
            is_scheduled = self.is_conclave and {"generate", "rotation_period"}.issubset(secret.metadata.upkeep())
            if is_scheduled and outcome.result in ("created", "updated"):
                outcome.note(*_OWN_SCHEDULE)
        else:
            self._write_current(secret, found, outcome)

    def is_same(self, one: Raw, other: Raw) -> bool:
        """Compare data as exactly as the target returns it."""
        is_exact = self.is_conclave or not self.folder.is_versioned
        return (comparison.is_same_data if is_exact else comparison.is_same_when_rounded)(one, other)

    # -- without history --

    def _write_current(self, secret: Secret, found: Secret | None, outcome: Outcome) -> None:
        data = secret.current_data
        if not data:
            outcome.note("It is left out, because its current version is deleted, destroyed or missing.")
        elif found is not None and self.is_same(data, found.current_data):
            outcome.result = "unchanged"
        elif found is not None and (found.versions or found.data) and self.existing is Existing.KEEP:
            outcome.fail("The target has a different secret.", self.conflict_remedy)
        elif found is not None and self.existing is Existing.REPLACE and self.folder.is_versioned:
            # Only `_write_history` removes the target's old versions, so the data becomes a history with one version.
            versioned = Secret(secret.path, metadata=Metadata(), versions=[Version(1, data=data)])
            self._write_history(versioned, found, outcome)
        else:
            outcome.result = "created" if found is None else "updated"
            outcome.losses = losses(found, data, metadata=None) if found else []
            if not self.is_dry_run:
                self._put(secret.path, data, found.current_version if found else 0)
                self._verify_current(secret, outcome)

    def _verify_current(self, secret: Secret, outcome: Outcome) -> None:
        stored = read_newest(self.remote, self.folder, secret.path)
        if stored is None or not self.is_same(secret.current_data, stored.current_data):
            outcome.fail("It was written, but the target returns other data.", _BY_HAND)
        elif not comparison.is_same_data(secret.current_data, stored.current_data):
            outcome.note(*_ROUNDED)

    def _put(self, path: str, data: Raw, current_version: int) -> None:
        body = {"data": data, "options": {"cas": current_version}} if self.folder.is_versioned else data
        self.remote.write(self.folder.api_path("data", path), body)

    # -- with history --

    def _write_history(self, secret: Secret, found: Secret | None, outcome: Outcome) -> None:
        if not self.is_conclave and secret.metadata is not None and secret.metadata.upkeep():
            outcome.note("The target does not support owner, expire_time, rotation_period and generate.")
            plain = replace(secret.metadata, owner=None, expire_time=None, rotation_period=None, generate=None)
            secret = replace(secret, metadata=plain)
        # the target has                           relation    result
        # the same versions and metadata           SAME        it stays unchanged
        # no secret, or only the first versions    BEGINNING   the missing versions are appended
        # anything else, and `Existing.REPLACE`    DIFFERENT   it is removed, and all versions are written
        # anything else                            DIFFERENT   it keeps its versions; see `_write_over_other_history`
        #
        # A secret with only the first versions must also have the same metadata, or the mark of an interrupted import.
        relation = comparison.relation(secret, found, time.time(), self.is_same)
        if relation is Relation.SAME:
            outcome.result = "unchanged"
            return
        if relation is Relation.DIFFERENT and self.existing is not Existing.REPLACE:
            assert found is not None, "nothing is not different"
            self._write_over_other_history(secret, found, outcome)
            return
        if secret.current_version > VERSION_NUMBER_MAX:
            remedy = "Use `conclave kv export` and `conclave kv import -current-only` for it."
            outcome.fail(f"Its version number is higher than {VERSION_NUMBER_MAX}.", remedy)
            return
        kept = None  # the target's secret, if it has the beginning of the history
        replaced = None  # the target's secret, if it must be removed first
        if found is None:
            outcome.result = "created"
        elif relation is Relation.BEGINNING:
            kept = found
            outcome.result = "updated"
            outcome.losses = losses(found, secret.current_data, secret.metadata, keeps_upkeep=True)
        else:
            replaced = found
            outcome.result = "updated"
            outcome.losses = losses(found, secret.current_data, secret.metadata, keeps_upkeep=False)
            if found.versions:
                outcome.losses.append(f"The target loses all its versions ({len(found.versions)}).")
        if not self.is_dry_run:
            if replaced is not None:
                self._remove(secret, replaced)
            self._append_and_verify(secret, kept, outcome)
        if outcome.result:  # A failed verification has cleared it.
            self._note_lost_versions(secret, outcome)

    def _append_and_verify(self, secret: Secret, kept: Secret | None, outcome: Outcome) -> None:
        try:
            self._append(secret, kept)
        except Refused:
            outcome.note("The target may have only its first versions, so a read may return outdated data.")
            raise
        self._verify_history(secret, outcome)

    def _write_over_other_history(self, secret: Secret, found: Secret, outcome: Outcome) -> None:
        """Handle a target with another history: keep its versions, and at most write the current data and the metadata."""
        has_data = self.is_same(secret.current_data, found.current_data)
        has_metadata = comparison.has_same_metadata(secret, found)
        if has_data and has_metadata:
            outcome.result = "unchanged"
            outcome.note("The target has the same current data, but other versions.", self.conflict_remedy)
        elif self.existing is Existing.KEEP:
            difference = "other metadata" if has_data else "a different secret"
            outcome.fail(f"The target has {difference}.", self.conflict_remedy)
        elif not (has_data or secret.current_data):
            outcome.fail("Its current version has no data to overwrite the target's secret with.", self.conflict_remedy)
        else:
            outcome.result = "updated"
            outcome.losses = losses(found, secret.current_data, None if has_metadata else secret.metadata)
            if not self.is_dry_run:
                if not has_data:
                    self._put(secret.path, secret.current_data, found.current_version)
                if not has_metadata:
                    self._set_metadata(secret.path, secret.metadata)
                self._verify_current(secret, outcome)

    def _remove(self, secret: Secret, found: Secret) -> None:
        """Remove the target's secret, so that the source's history can start at version 1.

        If the server rejected the new data or metadata after the removal, the target would have no secret at all. So both
        are first written to the old secret, as a trial.
        """
        if secret.current_data:
            self._put(secret.path, secret.current_data, found.current_version)
        if secret.metadata != Metadata():
            self._set_metadata(secret.path, secret.metadata)
        self.remote.delete(self.folder.api_path("metadata", secret.path))

    def _append(self, secret: Secret, found: Secret | None) -> None:
        """Write the versions that the target lacks; `found` has the first ones already."""
        metadata = secret.metadata or Metadata()
        first_missing = found.current_version + 1 if found else 1
        # A history is *plain* if its versions can simply be written in order. Any other, such as one with a destroyed
        # version, is written under temporary metadata. That has a *mark*, by which a later run recognises an interrupted
        # import. `first_marked` is the version number in the mark; 0 if the target has no mark.
        first_marked = comparison.first_marked_version(found)
        if first_marked:  # An interrupted import is continued.
            self._append_marked(secret, first_missing, first_marked)
            return
        if not self._is_plain(secret, metadata):
            self._append_marked(secret, first_missing, first_marked=first_missing)
            return
        # Writing a version creates the secret with default metadata.
        needs_metadata = metadata != Metadata() or not secret.versions
        if found is None and needs_metadata:
            self._set_metadata(secret.path, metadata)
        for version in secret.versions[first_missing - 1 :]:  # A plain secret has version 1 at index 0.
            self._put(secret.path, version.data, current_version=version.version - 1)

    def _is_plain(self, secret: Secret, metadata: Metadata) -> bool:
        """Tell whether the versions of a secret can be written one after the other, under its final metadata."""
        starts_at_one = secret.current_version == len(secret.versions)
        if not starts_at_one or len(secret.versions) > self._kept_versions(metadata):
            return False
        # A version without data must be destroyed afterwards. One with a deletion time needs its own `delete_version_after`.
        if any(not each.data or each.deletion_time for each in secret.versions):
            return False
        # The final `delete_version_after` would give a deletion time to versions that have none on the source.
        if metadata.delete_version_after != Metadata().delete_version_after:
            return False
        # `generate` must be set last, so that no rotation comes between the versions.
        return not metadata.generate

    def _append_marked(self, secret: Secret, first_missing: int, first_marked: int) -> None:
        """Write versions under temporary settings, so that the server prunes and deletes the same ones as the source.

        The temporary metadata has a mark with `first_marked`: the first version that this import has written, or an
        interrupted one before it.
        """
        path = secret.path
        by_number = {each.version: each for each in secret.versions}
        # Say that the source has only versions 8 to 10. Then 1 to 7 are written as placeholders, and a limit of 3 makes the
        # server prune exactly those.
        max_versions = len(by_number)
        if 1 in by_number:
            # The source has pruned no version, so the target must prune none. With a high limit, that holds even if another
            # client writes a version meanwhile.
            max_versions = max(limits.VERSIONS_MAX, max_versions)
        temporary = Metadata(max_versions=max_versions, custom_metadata={MARK: str(first_marked)})
        stored: Metadata | None = None
        for number in range(first_missing, secret.current_version + 1):
            version = by_number.get(number, Version(number))
            # The API cannot set a version's deletion time. The server derives it from `delete_version_after` at the write.
            wanted = replace(temporary, delete_version_after=_remaining_lifetime(version))
            if wanted != stored:
                self._set_metadata(path, wanted)
                stored = wanted
            # The server numbers versions itself, so a number for which the source has no data gets a *placeholder*: an empty
            # version, which `_delete_like_source` destroys.
            self._put(path, version.data or PLACEHOLDER, current_version=number - 1)
        self._delete_like_source(secret, first_marked)
        # The final metadata removes the mark, so it comes last.
        self._set_metadata(path, secret.metadata)

    def _delete_like_source(self, secret: Secret, first_marked: int) -> None:
        """Delete the imported versions that the source has deleted, and destroy the placeholders."""
        path = secret.path
        by_number = {each.version: each for each in secret.versions}
        imported = range(first_marked, secret.current_version + 1)  # Later versions are another client's.
        numbers = [number for number in self._stored_numbers(path) if number in imported]
        written = [by_number.get(number, Version(number)) for number in numbers]
        self._change("delete", path, [each for each in written if _is_deleted(each)])
        # A placeholder that is only deleted could be undeleted, and applications would get an empty secret.
        self._change("destroy", path, [each for each in written if not each.data])

    def _stored_numbers(self, path: str) -> list[int]:
        """Return the numbers of the versions that the target has."""
        state = read_state(self.remote, self.folder, path)
        if state is None or state.versions is None:
            return []
        return list(state.versions)

    def _change(self, endpoint: str, path: str, versions: list[Version]) -> None:
        if versions:
            self.remote.write(self.folder.api_path(endpoint, path), {"versions": [each.version for each in versions]})

    def _set_metadata(self, path: str, metadata: Metadata | None) -> None:
        state = read_state(self.remote, self.folder, path)
        fields: dict[str, Any] = typed_json.members(metadata or Metadata())
        # This is the check-and-set of the metadata; 0 for a new secret. Vault ignores the field.
        fields["metadata_cas"] = (state and state.current_metadata_version) or 0
        self.remote.write(self.folder.api_path("metadata", path), fields)

    def _kept_versions(self, metadata: Metadata) -> int:
        return max(metadata.max_versions, self.mount_versions_max or 0) or VERSIONS_DEFAULT

    def _verify_history(self, secret: Secret, outcome: Outcome) -> None:
        stored = read_secret(self.remote, self.folder, secret.path)
        if stored is None or comparison.relation(secret, stored, time.time(), self.is_same) is not Relation.SAME:
            outcome.fail("It was written, but the target returns other versions or metadata.", _BY_HAND)
            return
        wanted_metadata = secret.metadata or Metadata()
        stored_metadata = stored.metadata or Metadata()
        if wanted_metadata.metadata_cas_required and not stored_metadata.metadata_cas_required:
            outcome.note("The target does not support metadata_cas_required.")
        if not _has_exact_data(secret, stored):
            outcome.note(*_ROUNDED)
        lasting = {each.version for each in secret.versions if each.data and not each.deletion_time}
        if any(each.deletion_time and each.version in lasting for each in stored.versions):
            remedy = "Unset it, and undelete the versions."
            outcome.note("The delete_version_after of the target's mount will delete its versions.", remedy)

    def _note_lost_versions(self, secret: Secret, outcome: Outcome) -> None:
        deleted = [str(each.version) for each in secret.versions if each.is_deleted]
        if deleted:
            outcome.note(
                f"The API does not return the data of deleted versions, so these are destroyed: {', '.join(deleted)}.",
                "To keep their data, undelete them on the source first.",
            )
        kept = self._kept_versions(secret.metadata or Metadata())
        if self.mount_versions_max is not None and len(secret.versions) > kept:
            outcome.note(f"The next write prunes all but {kept} of its versions.", "Raise max_versions to keep them.")


def _remaining_lifetime(version: Version) -> str:
    """Return the `delete_version_after` with which a version that is written now is deleted on time; "0s": never."""
    if not version.data:
        return "0s"
    remaining_seconds = version.deletion_seconds - time.time()
    if 0 < remaining_seconds < math.inf:
        return f"{math.ceil(remaining_seconds)}s"
    return "0s"


def _has_exact_data(secret: Secret, stored: Secret) -> bool:
    """Tell whether each version for which the target returns data has exactly the source's."""
    returned = {each.version: each.data for each in stored.versions if each.data}
    return all(comparison.is_same_data(each.data, returned.get(each.version, each.data)) for each in secret.versions)


def _is_deleted(version: Version) -> bool:
    """Tell whether a version's deletion time has passed: by this machine's clock, or the source has withheld its data."""
    if version.deletion_seconds <= time.time():
        return True
    return bool(version.deletion_time) and version.is_deleted
