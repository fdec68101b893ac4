"""The interface between an import and the engines.

An *import* loads a snapshot of Vault or OpenBao, the *source*. For each mount, its engine's `Importer` translates the
source's records into its own. The *report* tells the operator what was imported, what behaves differently, and what was left
out.

    class TotpImporter(Importer):
        known_paths = ("key/",)

        def import_records(self, ctx: ImportContext) -> None:
            for name, record in ctx.source.records("key/"):
                with ctx.item(f"keys/{name}", "totp_keys", record):
                    ctx.storage.put(f"keys/{name}", Key(record.text("issuer"), …))

An importer is ordinary code that runs in a thread, on a copy of the state. It may take long, but must not hold all its
records in memory, and never contacts an external system. Its tasks and leases start when the whole import is committed.
The source's times are those of the wall clock, but expiry uses the cluster's time. So convert an expiry with
`ctx.from_wall`. Never put a secret into the report.

A restriction that Conclave lacks never vanishes silently: leave the object out (`Unsupported`), or import a form that grants
less, and say so (`ImportContext.note`).
"""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import Any, ClassVar, Protocol

from msgspec import Struct

from conclave.sdk.engine import MountContext
from conclave.sdk.importing.record import Record
from conclave.sdk.importing.source import Source


class Unsupported(Exception):
    """An object cannot be carried over. Neither text may contain a secret.

    Args:
        reason: "Conclave has no keys of the type managed_key".
        remedy: what the operator can do, in the imperative.
    """

    def __init__(self, reason: str, remedy: str) -> None:
        super().__init__(reason)
        self.reason = reason
        self.remedy = remedy


class ImportContext(MountContext, Protocol):
    """A mount that is being imported. Of `MountContext`, everything works that needs no request and does not wait."""

    @property
    def source(self) -> Source:
        """The mount's records in the snapshot."""

    @property
    def source_entry(self) -> Mapping[str, Any]:
        """The mount's entry in the snapshot's mount table."""

    @property
    def is_from_openbao(self) -> bool:
        """Whether OpenBao has written the snapshot, and not Vault."""

    def item(self, path: str, kind: str = "", *records: Record) -> AbstractContextManager[None]:
        """Import one object in a `with` block.

        If the block raises `Unsupported`, a request error, or an error of decoding, its writes are undone, the report names
        the object, and the import goes on. Blocks may be nested.

        If `kind` or `records` is given, the imported object is also checked: it is read at its path, without a token. The
        report names it if that read fails, or if a setting differs from its record.

        Args:
            path: its API path below the mount, for the report.
            kind: under which the report counts it, in the plural: "transit_keys". Empty: it is not counted.
            records: the source's records of it. The report names their fields that have a value and were not read.
        """

    def note(self, path: str, text: str, remedy: str = "") -> None:
        """Report that an imported object behaves differently."""

    def skip(self, path: str, reason: str, remedy: str) -> None:
        """Report an object that is left out."""


class SourceLease(Struct, frozen=True):
    """The lease of a secret in the snapshot."""

    path: str  # of its request, below the mount: "creds/reader"
    internal_data: Mapping[str, Any]
    data: Mapping[str, Any]  # the response, with its secrets
    expires_ns: int = 0
    token_accessor: str = ""  # of the token that holds it; a batch token has none


class ImportedLease(Struct, frozen=True):
    """The arguments that `MountContext.lease` would have had."""

    data: Struct
    target: str = ""


class SourceLogin(Struct, frozen=True):
    """A token of an auth method in the snapshot."""

    path: str  # of its login, below the mount: "login/bob"
    metadata: Mapping[str, str]
    internal_data: Mapping[str, Any]


class ImportedLogin(Struct, frozen=True):
    """What the method needs to renew a token; see `Login`."""

    metadata: Mapping[str, str]
    evidence: str = ""


class Importer:
    """Translates the records of one mount; each mount gets its own instance."""

    known_paths: ClassVar[tuple[str, ...]] = ()
    """The prefixes of all records that it translates, or drops on purpose. The report names other records."""

    def import_records(self, ctx: ImportContext) -> None:
        """Write the records of `ctx.source` to `ctx.storage`."""
        raise NotImplementedError

    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        """Return what `Engine.end_lease` needs for a lease; called after `import_records`.

        Raises:
            Unsupported: Conclave could not revoke it.
        """
        del ctx, lease
        raise Unsupported("this engine has no such leases in Conclave", "revoke the lease before the snapshot")

    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        """Return what `Engine.renewal` needs for a token; called after `import_records`."""
        del ctx
        return ImportedLogin(login.metadata)
