"""Copies objects, such as roles and policies, from one running server (the *source*) to Conclave (the *target*).

For each object, `Copier` reads the source, compares with the target, writes, and reads the result back. The object's `Kind`
says how to read and write it (`kinds.py`). The target may not accept the object as it is:

* A number above one of Conclave's limits is lowered.
* A setting that Conclave lacks or rejects is omitted, and the rest is copied. But that must not grant more than the source
  did. So unless `Kind.optional` allows the omission, the whole object is left out.
* An object that reads back differently is a failure. A new member of a collection is then removed again.
* An object that the target already has is not changed, unless it has only defaults.

Each object has an `Outcome`, whose `result` stays empty if the object is left out. `note` adds a remark to the report, `skip`
reports something that stays behind, and `fail` also makes the command exit with an error.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from conclave.copying.kv.model import is_addressable
from conclave.copying.outcome import Outcome, Report
from conclave.copying.remote import ONLY_LISTED, Refused, Remote, concurrently
from conclave.core.policy.store import CEILING_POLICY, DEFAULT_POLICY
from conclave.core.state.cluster_settings import ALWAYS_EXEMPT
from conclave.importing.values import is_empty, is_same, with_new_ids, without_values
from conclave.migration.live.kinds import Fields, Kind
from conclave.sdk.errors import RequestError
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing.fitting import fitted

CONFLICT_REMEDY: Final = "Keep it, change it by hand, or delete it on the target and run the command again."
BY_HAND: Final = "Write it by hand in a form that Conclave accepts."
_CHECK_CHANGE: Final = "Check that you do not rely on the source's value, above all as a restriction."
NAMED_MAX: Final = 10
"""Names in one entry of the report."""
_DESCRIBING: Final = frozenset(
    {"name", "id", "namespace_id", "namespace_path", "creation_time", "last_update_time", "next_vault_rotation"}
)
"""The fields in a read of any kind that describe the object, and do not configure it."""
_BUILT_IN: Final[dict[str, Fields]] = {
    "sys/policies/acl/default": {"policy": DEFAULT_POLICY},
    "sys/policies/acl/default-ceiling": {"policy": CEILING_POLICY},
    "sys/auth/token/tune": {"description": "token based credentials"},
    "sys/quotas/config": {"rate_limit_exempt_paths": list(ALWAYS_EXEMPT)},
    "identity/oidc/assignment/allow_all": {"entity_ids": ["*"], "group_ids": ["*"]},
    "identity/oidc/provider/default": {"allowed_client_ids": ["*"]},
    "identity/oidc/key/default": {
        "algorithm": "RS256",
        "allowed_client_ids": ["*"],
        "rotation_period": "24h",
        "verification_ttl": "24h",
    },
}
"""The objects of a new namespace, with their settings that are not empty."""


@dataclass
class Copied(Outcome):
    """The outcome for an object.

    Attributes:
        stored: what the target has now; None if it has nothing, as in a dry run.
        is_rejected: whether the target did not accept the write.
    """

    stored: Fields | None = None
    is_rejected: bool = False


class Copier:
    """The state of one run. A path starts with its namespace, relative to the namespace of each server's client.

    Attributes:
        new_ids: the target's accessors and ids, by those of the source.
        has_failed: whether something is left out that the API could have carried.
        is_repeated: whether the target has objects of an earlier run.
    """

    def __init__(
        self, source: Remote, target: Remote, show_progress: Callable[[str, int, int], None], *, is_dry_run: bool
    ) -> None:
        self.source = source
        self.target = target
        self.show_progress = show_progress
        self.is_dry_run = is_dry_run
        # The report has no limit: the source's names are in memory anyway, and later steps rely on each finding.
        self.report = Report(sys.maxsize)
        self.new_ids: dict[str, str] = {}
        self.has_failed = False
        self.is_repeated = False
        self._written: dict[str, list[str]] = {}  # some names of the written objects, by folder

    # -- in the main thread --

    def ask[T](self, path: str, question: Callable[[str], T], consequence: str = "") -> T | None:
        """Return `question(path)`, a call to the source; None if the source refuses it.

        A refusal is reported as a failure, with the sentence `consequence`, unless the source just lacks the feature.
        """
        try:
            return question(path)
        except Refused as error:
            if not error.is_unsupported:
                outcome = Outcome(path)
                outcome.fail(
                    f"The source refuses {error}", error.remedy("Check the source, and run the command again.")
                )
                outcome.explain(f"Nothing at or below this path is copied. {consequence}".strip())
                self.record(outcome, "")
            return None

    def names(self, folder: str, consequence: str = "") -> list[str]:
        """Return the source's names in a folder and below."""
        found = []
        for name in self.ask(folder, self.source.names, consequence) or ():
            found += [name + each for each in self.names(folder + name)] if name.endswith("/") else [name]
        return found

    def each[T](self, folder: str, work: Callable[[T], Copied], items: Sequence[T]) -> Iterator[Copied]:
        """Work on the items of a folder concurrently, with a progress bar."""
        for done, copied in enumerate(concurrently(work, items, self.source, self.target), 1):
            self.show_progress(f"Copying {folder}", done, len(items))
            yield copied

    def record(self, outcome: Outcome, kind: str) -> None:
        """Add an outcome to the report, where it is counted under the name `kind`, and `watch` it."""
        outcome.add_to(self.report, kind)
        self.watch(outcome, is_evidence=kind not in ("settings", "mounts") and _built_in(outcome.path) is None)

    def watch(self, outcome: Outcome, *, is_evidence: bool = True) -> None:
        """Remember an outcome for `has_failed` and `note_repeated_writes`.

        A role that is already the same on the target shows that an earlier run has copied it. A built-in policy or a default
        setting is the same on any server, and shows nothing: pass `is_evidence=False` for those.
        """
        self.has_failed |= outcome.is_failure
        self.is_repeated |= is_evidence and outcome.result == "unchanged"
        if outcome.result in ("created", "updated"):
            folder, _, name = outcome.path.rstrip("/").rpartition("/")
            names = self._written.setdefault(folder + "/", [])
            if len(names) <= NAMED_MAX:  # One name beyond the limit shows that there are more.
                names.append(name)

    def note_repeated_writes(self) -> None:
        """Name the objects that a repeated run has written.

        The earlier run may have been interrupted before them. But an operator may also have deleted them from the target on
        purpose, and this run cannot tell which.
        """
        if not self.is_repeated:
            return
        for folder, names in self._written.items():
            listed = ", ".join(names[:NAMED_MAX]) + (", and more" if len(names) > NAMED_MAX else "")
            remedy = "If you removed one of them from the target on purpose, remove it again."
            self.report.note(folder, f"The target has objects of an earlier run, but lacked: {listed}.", remedy)

    # -- in any thread --

    def copy(
        self, path: str, kind: Kind, obstacle: Callable[[Fields], str] | None = None, *, is_ours: bool = False
    ) -> Copied:
        """Copy the object at a path, unless `obstacle` returns a reason against it; `is_ours` as for `put`."""
        outcome = Copied(path)
        if (fields := self.fetch(kind, outcome)) is not None:
            reason = obstacle(fields) if obstacle else ""
            if reason:
                outcome.skip(reason, "Resolve that first, and run the command again.")
                outcome.explain(kind.consequence)
            else:
                self.put(kind, fields, outcome, is_ours=is_ours)
        return outcome

    def fetch(self, kind: Kind, outcome: Outcome) -> Fields | None:
        """Return the source's object at the outcome's path."""
        try:
            # Without an object, the result is None. Whether that is a failure depends on its kind:
            #
            #   the source                   member of a collection           single setting
            #   finds nothing                fails if it is still listed      is not reported
            #   lacks the operation (405)    fails                            is not reported
            #   refuses for another reason   fails                            fails
            if (fields := kind.read(self.source, outcome.path)) is not None:
                return fields
            if kind.is_collection and self.source.is_listed(outcome.path):
                outcome.fail(ONLY_LISTED, "Check it on the source, or import a snapshot instead.")
        except Refused as error:
            if kind.is_collection or not error.is_unsupported:
                outcome.fail(f"The source refuses {error}", error.remedy(BY_HAND))
        # `explain` only extends the text of a failure or a skip. Without one, it does nothing.
        outcome.explain(kind.consequence)
        return None

    def may_exist(self, path: str) -> bool:
        """Tell whether the source has an object, or does not say."""
        try:
            return self.source.fields(path) is not None
        except Refused as error:
            return error.is_denied or error.is_unsupported

    def put(self, kind: Kind, fields: Fields, outcome: Copied, *, is_ours: bool = False) -> None:
        """Write an object of the source to the outcome's path, and record the result in `outcome`.

        `is_ours` allows overwriting the target's object. Pass it for the settings of a mount that the copy has created,
        which are only that mount's defaults.
        """
        fields = with_new_ids(fields, self.new_ids)
        # Remarks on single settings are collected apart, and are reported only if the object is not left out.
        remarks = Outcome(outcome.path)
        if kind.prepare:
            kind.prepare(fields, remarks)
        if unknown := unknown_restrictions(kind, fields, remarks):
            outcome.skip(f"Conclave does not have these settings, which may be restrictions: {unknown}.", BY_HAND)
        elif not is_addressable(outcome.path):
            outcome.skip("No request can name this path.", BY_HAND)
        else:
            try:
                self._put(kind, fields, outcome, remarks, is_ours=is_ours)
            except Refused as error:
                # `_put` sets the result before it writes, so that is undone here. A denial (403) is a failure, since another
                # token could copy the object. After any other refusal, the object is skipped.
                outcome.result = ""
                outcome.is_rejected = not error.is_denied
                report = outcome.fail if error.is_denied else outcome.skip
                report(f"The target refuses {error}", error.remedy(BY_HAND))
        if outcome.result:
            _remark_on_losses(kind, fields, remarks)
            outcome.skipped += remarks.skipped
            outcome.notes += remarks.notes
            return
        # `kind.consequence` is about a missing object. If the target has it with other values, the failure says so itself.
        has_other_values = outcome.stored and outcome.is_failure
        if not has_other_values:
            outcome.explain(kind.consequence)

    def _put(self, kind: Kind, fields: Fields, outcome: Copied, remarks: Outcome, *, is_ours: bool) -> None:
        """Compare with the target, write if that is needed and allowed, and read back; raise `Refused` like the target."""
        path = outcome.path
        # The target computes the `derived` values itself. They are not written, but must come out as on the source.
        derived = {name: fields.get(name) for name in kind.derived}
        found = outcome.stored = kind.read(self.target, path)
        # `options` are written, but not compared. An example is the `cas` of a policy, with the target's version.
        options = kind.options(found) if kind.options else {}
        settings = settings_of(kind, fields)
        # `fitted` lowers or omits settings until they pass. Here it only checks locally; `write_fitted` asks the target.
        settings, changes, rejection = fitted(settings, partial(_check, kind, options), kind.optional(settings))
        for change in changes:
            remarks.note(change, _CHECK_CHANGE)
        if found is not None:
            different = differences(kind, settings | derived, found)
            if not different:
                outcome.result = "unchanged"
                return
            if not (is_ours or _has_only_defaults(kind, path, found)):
                outcome.fail(f"The target has it with other values for {different}, and keeps them.", CONFLICT_REMEDY)
                return
        if self.is_dry_run and rejection:
            outcome.skip(f"The target would refuse it: {rejection}", BY_HAND)
            return
        outcome.result = "created" if found is None else "updated"
        if not self.is_dry_run:
            settings = write_fitted(kind, settings, lambda each: self.target.write(path, each | options), remarks)
            self._read_back(kind, settings | derived, outcome)

    def _read_back(self, kind: Kind, wanted: Fields, outcome: Copied) -> None:
        outcome.stored = kind.read(self.target, outcome.path)
        stored = outcome.stored or dict.fromkeys(wanted)  # A missing object is compared as one without any values.
        if different := differences(kind, wanted, stored):
            is_removed = kind.is_collection and outcome.result == "created"
            if is_removed:
                self.target.delete(outcome.path)
                outcome.stored = None
            consequence = "so it is removed again" if is_removed else "these apply now"
            outcome.fail(f"The target stored other values for {different}; {consequence}.", BY_HAND)


def _check(kind: Kind, options: Fields, settings: Fields) -> str:
    """Return why the declaration of a write rejects these settings, which a dry run can know, too."""
    try:
        convert_fields(kind.body, settings | options)
    except RequestError as error:
        return without_values("; ".join(error.messages), settings)
    return ""


def write_fitted(kind: Kind, settings: Fields, write: Callable[[Fields], object], outcome: Outcome) -> Fields:
    """Write settings, lowering or omitting those that the target rejects, and return the written ones.

    Raises:
        Refused: the target refuses the write even then.
    """
    refusals = []

    def attempt(changed: Fields) -> str:
        try:
            write(changed)
        except Refused as error:
            if error.status != HTTPStatus.BAD_REQUEST:
                raise
            refusals.append(error)
            return str(error)
        return ""

    result = fitted(settings, attempt, kind.optional(settings))
    if result.rejection:
        raise refusals[0]
    for change in result.changes:
        outcome.note(change, _CHECK_CHANGE)
    return result.settings


def settings_of(kind: Kind, fields: Fields) -> Fields:
    """Return the body of a write for the result of a read."""
    settings: Fields = {}
    for field in kind.fields:
        # An ignored field has no effect in Conclave, and a `described` one is no setting.
        if field.is_ignored or field.name in kind.described:
            continue
        value = fields.get(field.read_name or field.name)
        # Forms do not show a hidden field, such as the older name of another field.
        is_unset = value is None or (field.is_hidden and is_empty(value))
        if not is_unset:
            settings[field.name] = value
    return settings


def differences(kind: Kind, wanted: Fields, found: Fields) -> str:
    """Return the names of the settings for which a read has other values, as a text; empty if there are none."""
    different = []
    for field in kind.fields:
        if field.name not in wanted:
            continue
        # An older name, such as `policies`, only repeats the newer one, `token_policies`.
        is_repetition = field.is_hidden and bool(wanted.get(f"token_{field.name}"))
        if is_repetition:
            continue
        if not is_same(wanted[field.name], found.get(field.read_name or field.name)):
            different.append(field.name)
    different += [name for name in kind.derived if not is_same(wanted[name], found.get(name))]
    return ", ".join(different)


def unknown_restrictions(kind: Kind, fields: Fields, outcome: Outcome) -> str:
    """Return, as a text, the settings of the source's object that Conclave lacks, and that may be restrictions.

    Empty settings do not count. Those that may be omitted (`Kind.optional`) only get a note in `outcome`.
    """
    known = {name for field in kind.fields for name in (field.name, field.read_name, field.set_if)}.union(kind.derived)
    unknown = {name for name in fields.keys() - known - kind.described - _DESCRIBING if not is_empty(fields[name])}
    if omitted := kind.optional(unknown):
        names = ", ".join(sorted(omitted))
        outcome.note(f"Conclave does not have these settings, so they do not apply: {names}.", _CHECK_CHANGE)
    return ", ".join(sorted(unknown - omitted))


def _remark_on_losses(kind: Kind, fields: Fields, outcome: Outcome) -> None:
    """Report the settings of a copied object that have no effect, and those that the source does not return."""
    ignored = [field.name for field in kind.fields if field.is_ignored and _is_set(fields.get(field.name))]
    if ignored:
        outcome.note(f"These settings have no effect in Conclave: {', '.join(ignored)}.")
    if hidden := _hidden_secrets(kind, fields):
        outcome.skip(
            f"It is copied without its write-only settings: {', '.join(hidden)}.",
            "Write those that the source has to the target, or import a snapshot instead.",
        )


def _is_set(value: Any) -> bool:
    return not is_empty(value) and type(value) is not int  # Vault fills in the numbers of unused features.


def _hidden_secrets(kind: Kind, fields: Fields) -> list[str]:
    """Return words for the secrets that the source may have, but that its read omits or redacts."""
    omitted = []
    redacted = []
    for field in kind.fields:
        if field.is_confidential and field.name not in fields:
            may_be_set = fields.get(field.set_if, True)  # Some reads tell whether the secret is set.
            if may_be_set:
                omitted.append(field.name)
        if field.redaction and field.redaction in str(fields.get(field.name)):
            redacted.append(f"a password in {field.name}")
    return omitted + redacted


def _built_in(path: str) -> Fields | None:
    """Return the default settings if a path is that of a built-in object, in any namespace; otherwise None."""
    return next((fields for end, fields in _BUILT_IN.items() if f"/{path}".endswith(f"/{end}")), None)


def _has_only_defaults(kind: Kind, path: str, found: Fields) -> bool:
    # Only a built-in object or a single setting has defaults; somebody has created any other member of a collection.
    # A field that `_BUILT_IN` does not list is empty by default.
    defaults = _built_in(path)
    if defaults is None and kind.is_collection:
        return False
    return all(is_same(value, (defaults or {}).get(name)) for name, value in settings_of(kind, found).items())
