"""The contexts of an import: that of the whole run, of each namespace, and of each mount.

An import converts the records of a snapshot of Vault or OpenBao (the *source*), and writes them to a temporary copy of the
state (the *scratch* state). Importers wrap each object, such as a role, in an *item*: a `with` block with a savepoint. If
the object cannot be converted, the block undoes its writes, puts it into the report as skipped, and swallows the error.

An importer could also lose a setting without an error. So a mount's object is *read back* through its API path, and
compared with the source's record. Differences go into the report, too.

An engine's importer sees a `MountImport` only as the SDK's `ImportContext`. The core's own importers get the rest of it
through `core_import`.
"""

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NamedTuple, override

from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext, Runtime
from conclave.core.login.issue import UNUSABLE_LIMIT, has_unusable_limit, may_force_batch
from conclave.core.request.inner_reads import InnerRead
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.formats.import_stream import Header
from conclave.formats.protobuf import DecodeError
from conclave.importing.read_back import changed_settings
from conclave.importing.report import FINDINGS_MAX, Report
from conclave.importing.values import without_values
from conclave.sdk.engine import Engine, Operation, Request
from conclave.sdk.errors import RequestError
from conclave.sdk.importing import ImportContext, Importer, Record, Source, Unsupported
from conclave.sdk.importing.names import is_requestable
from conclave.storage.errors import LimitExceeded
from conclave.storage.state.scratch import Scratch

RECREATE: Final = "create it again after the import"
_UNEXPECTED_FORM: Final = (ValueError, LookupError, TypeError, OverflowError, DecodeError, RecursionError)
"""Their messages may quote a secret, so the report has only a general sentence."""


class Interrupted(Exception):
    """The import was told to stop."""


class AuditRules(NamedTuple):
    """What the node's configuration says about new audit devices."""

    allows_creation: bool = False
    forbidden: Sequence[Path] = ()  # directories


class Import:
    """One run.

    Attributes:
        source: all records of the snapshot.
        view: the root namespace in the scratch state.
        namespaces: by id, parents first.
        must_stop: set by another thread.
    """

    def __init__(self, header: Header, source: Source, scratch: Scratch, view: StateView, runtime: Runtime) -> None:
        self.header = header
        self.source = source
        self.scratch = scratch
        self.view = view
        self.runtime = runtime
        self.report = Report()
        self.namespaces: dict[str, NamespaceImport] = {}
        self.must_stop = threading.Event()
        self.audit_rules = AuditRules()
        self.open_items = 0

    def item(self, path: str, kind: str = "", *records: Record) -> Item:
        """Import one object, like `ImportContext.item`; its path starts at the root namespace."""
        return Item(self, path, kind, records)


class Item:
    """The `with` block of one object. A class, because it is used for each of millions."""

    __slots__ = ("_kind", "_path", "_read_back", "_records", "_run", "_savepoint")

    def __init__(
        self,
        run: Import,
        path: str,
        kind: str,
        records: tuple[Record, ...],
        read_back: Callable[[], None] | None = None,
    ) -> None:
        self._read_back = read_back
        self._run = run
        self._path = path
        self._kind = kind
        self._records = records

    def __enter__(self) -> None:
        if self._run.must_stop.is_set():
            raise Interrupted
        self._run.open_items += 1
        self._savepoint = self._run.scratch.savepoint()

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: TracebackType | None) -> bool:
        run = self._run
        run.open_items -= 1
        if error is None:
            self._report_success()
        elif explanation := _explained(error, self._records):
            run.scratch.roll_back(self._savepoint)
            reason, remedy = explanation
            # A configuration has no kind, and a path such as "auth/ldap/config" or "aws/config/root".
            if not self._kind and "config" in self._path.split("/")[-2:]:
                reason += "; none of the settings at this path applies"
            run.report.skip(self._path, reason, remedy)
        else:
            return False
        # Items may be nested, and `settle` gives up all savepoints. So only the outermost item calls it.
        if not run.open_items:
            run.scratch.settle()
        return True

    def _report_success(self) -> None:
        """Count the object, and report the fields that its importer has not read. Read it back if a request can name it."""
        report = self._run.report
        if self._kind:
            report.counts[self._kind] += 1
        unread = [name for record in self._records for name in record.unread()]
        if unread:
            reason = f"Conclave does not know these settings, and drops them: {', '.join(unread)}"
            report.note(self._path, reason, "check that none of them is a restriction that you rely on")
        if self._kind and not is_requestable(self._path.removesuffix("/")):
            reason = "no request can name this path, so it cannot be read, changed or deleted there; it stays in force"
            report.note(self._path, reason, "rename it on the old server, and take a new snapshot")
        elif self._read_back:
            self._read_back()


def _explained(error: BaseException, records: Sequence[Record]) -> tuple[str, str] | None:
    """Return the reason and the remedy for an object's error; None if it ends the import."""
    if isinstance(error, Unsupported):
        return error.reason, error.remedy
    if isinstance(error, (RequestError, LimitExceeded)):
        message = "; ".join(map(str, error.args))
        for record in records:
            # The message may quote a secret from the record, unless the record cannot even be decoded.
            with suppress(ValueError):
                message = without_values(message, record.fields)
        return f"Conclave rejects it: {message}", RECREATE
    if isinstance(error, _UNEXPECTED_FORM):
        return f"its record has an unexpected form ({type(error).__name__})", RECREATE
    return None


class NamespaceImport:
    """One namespace.

    Attributes:
        source: its area in the snapshot, with `core/`, `sys/`, `logical/` and `auth/`.
        mounts: the imported ones, by path.
        skipped_mounts: the entry of each one that is left out, by path.
    """

    def __init__(self, run: Import, source: Source, view: StateView) -> None:
        self.run = run
        self.source = source
        self.view = view
        self.path = view.namespace.path
        self.mounts: dict[str, MountImport] = {}
        self.skipped_mounts: dict[str, Record] = {}

    def item(self, path: str, kind: str = "", *records: Record) -> Item:
        """Import one object, like `ImportContext.item`; its path starts at this namespace."""
        return Item(self.run, self.path + path, kind, records)

    def mount_at(self, path: str) -> MountImport | None:
        """Return the imported mount that a path belongs to."""
        end = path.find("/")
        while end >= 0:
            if mount := self.mounts.get(path[: end + 1]):
                return mount
            end = path.find("/", end + 1)
        return None


class MountImport(RequestContext, ImportContext):
    """One mount; the core's implementation of `ImportContext`."""

    def __init__(
        self, namespace: NamespaceImport, mount: Mount, entry: Mapping[str, Any], engine: Engine, importer: Importer
    ) -> None:
        view = namespace.view
        info = mount.info(view.limits.default_lease_ttl_seconds, view.limits.max_lease_ttl_seconds)
        # Importers use a request's context, although there is no request. So this makes up a write to the mount's own
        # path, without a route and without a token.
        plan = Plan(engine, None, {}, Location(mount.path, mount, "", view.namespace), info)
        request = Request("", Operation.UPDATE, mount.path, namespace=namespace.path)
        super().__init__(plan, request, view, None, namespace.run.runtime)
        self.namespace = namespace
        self.run = namespace.run
        self.record = mount
        self.importer = importer
        self._entry = entry  # the mount's entry in the source's mount table
        self._source = namespace.source.below(f"{'auth' if mount.is_auth else 'logical'}/{entry['uuid']}/")
        self._prefix = namespace.path + mount.path
        self._differing: list[tuple[str, tuple[Record, ...]]] = []

    @property
    @override
    def source(self) -> Source:
        return self._source

    @property
    @override
    def source_entry(self) -> Mapping[str, Any]:
        return self._entry

    @property
    @override
    def is_from_openbao(self) -> bool:
        return self.run.header.product == "openbao"

    @override
    def item(self, path: str, kind: str = "", *records: Record) -> Item:
        # A cubbyhole cannot be read back, because only its own token can read it.
        is_readable = (kind or records) and self.record.engine_key != "cubbyhole"
        read_back = partial(self._read_back, path, records) if is_readable else None
        return Item(self.run, self._prefix + path, kind, records, read_back)

    def _read_back(self, path: str, records: tuple[Record, ...]) -> None:
        """Read an imported object, and remember it if it differs from its records.

        The difference is not reported yet, because later records of the mount may still complete the object.
        """
        read = InnerRead(self.view, self.runtime, self.record, path)
        if may_force_batch(self.record) and has_unusable_limit(self.record, read.data() or {}):
            # The object limits the uses of its tokens, but the mount issues batch tokens, which cannot count uses.
            reason, _, remedy = UNUSABLE_LIMIT.partition("; ")
            self.note(path, reason, remedy)
        if changed_settings(read, records) != []:  # None, for a failed read, also counts as a difference.
            self._differing.append((path, records))
            if len(self._differing) >= FINDINGS_MAX:
                self.report_differences()

    def report_differences(self) -> None:
        """Report the objects that still differ from their records, unless their importer has named the setting."""
        if not self._differing:
            return
        report = self.run.report
        reported: dict[str, str] = {}  # the text of all findings about each path
        for finding in report.skipped + report.changed:
            reported[finding.path] = f"{reported.get(finding.path, '')} {finding.reason} {finding.remedy}"
        for path, records in self._differing:
            names = changed_settings(InnerRead(self.view, self.runtime, self.record, path), records)
            if names is None:
                self.note(path, "a read of it fails after the import, so its clients may fail, too", RECREATE)
                continue
            findings_text = reported.get(self._prefix + path, "")
            unreported = [name for name in names if name not in findings_text]
            if unreported:
                reason = f"other values than on the old server apply for these settings: {', '.join(unreported)}"
                self.note(path, reason, "compare it on both servers, above all its restrictions")
        self._differing.clear()

    @override
    def note(self, path: str, text: str, remedy: str = "") -> None:
        self.run.report.note(self._prefix + path, text, remedy)

    @override
    def skip(self, path: str, reason: str, remedy: str) -> None:
        self.run.report.skip(self._prefix + path, reason, remedy)


def core_import(context: ImportContext) -> MountImport:
    """Return the context of a mount with the members that the SDK hides."""
    assert isinstance(context, MountImport), "the core creates the context of every importer"
    return context
