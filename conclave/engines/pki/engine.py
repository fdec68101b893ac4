"""The pki engine, assembled from its groups of operations.

The class attributes of `Pki` describe the engine to the core; `sdk/engine/base.py` explains each of them. For example,
`root/sign-intermediate` and `issuer/default/sign-intermediate` are the same request. `same_routes` and `other_names`
declare that, so that a `deny` on one path holds at the other.
"""

from collections.abc import Iterable, Mapping
from typing import Final, override

from conclave.engines.pki import tidy, tidy_runs
from conclave.engines.pki.acme import routes as acme
from conclave.engines.pki.encoding.formats import serial_number, serial_text
from conclave.engines.pki.issuance.roles import REPORTED_ROLES, REVIEWED_ROLES, RoleOperations, as_written, role_of
from conclave.engines.pki.operations import expiring
from conclave.engines.pki.operations.authorities import AuthorityOperations
from conclave.engines.pki.operations.config import ConfigOperations
from conclave.engines.pki.operations.downloads import DownloadOperations
from conclave.engines.pki.operations.external_crls import ExternalCrlOperations
from conclave.engines.pki.operations.imports import ImportOperations
from conclave.engines.pki.operations.issuers import IssuerOperations
from conclave.engines.pki.operations.issuing import IssuingOperations
from conclave.engines.pki.operations.keys import KeyOperations
from conclave.engines.pki.operations.listings import ListingOperations
from conclave.engines.pki.operations.ocsp import OcspOperations
from conclave.engines.pki.operations.revocation import RevocationOperations
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import DEFAULT, Catalog, catalog_of
from conclave.engines.pki.store.inventory import Revocation
from conclave.sdk import Context, JobResult, MountContext, Spelling, Storage
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.restores import Compared, Loss

_BY_ROLE: Final = (
    ("issue/{role}", "issuer/{issuer_ref}/issue/{role}"),
    ("sign/{role}", "issuer/{issuer_ref}/sign/{role}"),
)


def _serial_in_path(text: str) -> str:
    """Return the normal spelling of the serial number in `cert/{serial}`; any other text stays as it is.

    So does the number 0xCA. Its normal spelling is "ca", but `cert/ca` is the path of the CA's own certificate.
    """
    number = serial_number(text)
    if number is None:
        return text
    normal = serial_text(number)
    return text if normal == "ca" else normal


def _issuer_state(ctx: Context, reference: str) -> object:
    """Return the state that must stay the same while a change of an issuer waits for its approval."""
    catalog = catalog_of(ctx.storage)
    issuer = catalog.issuer(reference)
    return issuer.id, issuer.key_id, issuer.settings, issuer.revoked_ns, issuer.id == catalog.default_issuer


def _role_state(ctx: Context, *placeholders: str) -> object:
    """Return the role of a route in `_BY_ROLE`, where `{role}` is the last placeholder."""
    return role_of(ctx.storage, placeholders[-1])


def _all_references(catalog: Catalog) -> list[dict[str, str]]:
    """Return each way to name an issuer or a key of a mount."""
    references: list[dict[str, str]] = []
    for issuer in catalog.issuers.values():
        references += [{"issuer_ref": issuer.id}, {"issuer_ref": issuer.name}]
    for key in catalog.keys.values():
        references += [{"key_ref": key.id}, {"key_ref": key.name}]
    references.append({"issuer_ref": DEFAULT, "key_ref": DEFAULT})
    return references


def _names_of(catalog: Catalog, placeholder: str, reference: str) -> list[str]:
    """Return the id and the name of an issuer or key, and "default" if it is that; nothing if the reference is unknown.

    A missing name is "". That does no harm, because the core skips a route whose placeholder would be empty.
    """
    find = catalog.find_key if placeholder == "key_ref" else catalog.find_issuer
    found = find(reference)
    if found is None:
        return []
    return [found.id, found.name, DEFAULT if find(DEFAULT) is found else ""]


class Pki(
    acme.AcmeOperations,
    tidy.TidyOperations,
    ExternalCrlOperations,
    ListingOperations,
    OcspOperations,
    DownloadOperations,
    RevocationOperations,
    ConfigOperations,
    KeyOperations,
    IssuerOperations,
    ImportOperations,
    AuthorityOperations,
    RoleOperations,
    IssuingOperations,
):
    """A certificate authority for X.509 certificates."""

    type = "pki"
    # `access grant` offers one level for a role, `use`, which allows issuing and signing with it.
    grantable = (usable("roles/{name}", dict.fromkeys(("issue/{name}", "sign/{name}"), "update")),)
    # These writes only use the mount. They do not stop a deletion of the mount that waits for its approval.
    transient_writes = ("*issue/*", "*sign/*", "*sign-*", "revoke*", "tidy*", "*/new-eab")
    # A role can be copied from a loaded snapshot to the live state.
    recoverable = (Recoverable("roles/{name}", fields=as_written),)
    # The groups of `same_routes` that use an issuer without changing it.
    using_routes = (
        *_BY_ROLE,
        (
            "sign-verbatim",
            "sign-verbatim/{role}",
            "issuer/{issuer_ref}/sign-verbatim",
            "issuer/{issuer_ref}/sign-verbatim/{role}",
        ),
        ("root/sign-intermediate", "issuer/{issuer_ref}/sign-intermediate"),
        ("root/sign-self-issued", "issuer/{issuer_ref}/sign-self-issued"),
    )
    same_routes = (
        *using_routes,
        ("root/generate/{exported}", "issuers/generate/root/{exported}", "root/rotate/{exported}"),
        ("config/issuers", "root/replace"),
        # `other_names` gives `{verb}` only the value "cross-sign", and only together with "existing" for `{exported}`.
        ("intermediate/generate/{exported}", "issuers/generate/intermediate/{exported}", "intermediate/{verb}"),
        ("config/ca", "issuers/import/bundle"),
        # A group of one pattern still has several paths: with the object's id, with its name, and perhaps with "default".
        ("issuer/{issuer_ref}",),
        ("issuer/{issuer_ref}/{rest...}",),
        ("key/{key_ref}",),
        ("root", "issuer/{issuer_ref}", "key/{key_ref}"),  # Deleting `root` deletes each issuer and key.
    )
    # An approved write to one of these paths runs only if the function's result is unchanged since it was requested. Without
    # a function, the response to a read of the path counts.
    subjects = (
        Subject("issuer/{issuer_ref}", _issuer_state),
        *map(Subject, ("key/{key_ref}", "config/issuers", "config/keys")),
        Subject("root", lambda ctx: sorted([*catalog_of(ctx.storage).issuers, *catalog_of(ctx.storage).keys])),
        Subject("root/replace", lambda ctx: catalog_of(ctx.storage).default_issuer),
        *(Subject(route, _role_state) for routes in _BY_ROLE for route in routes),
    )
    # Policies see a serial number in its normal spelling. The handler gets it as the client has typed it.
    spellings = (Spelling("cert/{serial}", _serial_in_path, keeps_typed=True),)
    # These reads and lists also work in a loaded snapshot.
    snapshot_reads = ("ca*", "cert*", "config/*", "issuer/{issuer_ref}", "issuers", "key*")
    # This task is scheduled after the wall clock was set, a restore or an upgrade. `run_task` then replaces all CRLs.
    clock_task = "clock"
    # A restore reports the revocations of certificates and issuers that it undoes, and the keys that it loses.
    compared = (
        *(
            Compared(
                Loss.REVOKED_CERTIFICATES,
                directory,
                Revocation,
                values=lambda revocation: [revocation.authority],
                name=lambda path, _: f"cert/{path.rpartition('/')[2]}",  # The path ends in the serial number.
            )
            for directory in ("revoked/", "revoked-dated/")
        ),
        Compared(
            Loss.REVOKED_CERTIFICATES,
            "catalog",
            Catalog,
            values=lambda catalog: [issuer.id for issuer in catalog.issuers.values() if issuer.revoked_ns],
            name=lambda *_: "issuers",
        ),
        Compared(Loss.KEY_VERSIONS, "catalog", Catalog, values=lambda catalog: catalog.keys, name=lambda *_: "keys"),
    )
    # `sys/reports` covers these objects, and checks those of `reviewed` for unsafe settings.
    reported = (
        REPORTED_ROLES,
        expiring.ISSUED,
        expiring.ISSUERS,
    )
    reviewed = (REVIEWED_ROLES,)
    # The web interface generates no pages for the patterns with this start.
    unlisted = ("certs/",)
    importer = "conclave.engines.pki.importing:PkiImporter"

    @override
    def other_names(self, ctx: Context, path: str, values: Mapping[str, str]) -> Iterable[Mapping[str, str]]:
        """Return the id and the name of the request's issuer or key, and "default" if it is that.

        `intermediate/cross-sign` is the same request as `intermediate/generate/existing`. The deletion of `root` deletes
        each issuer and key.
        """
        # The core fills each result into the request's group of `same_routes`. If the default issuer is named "ca":
        #
        #   the request                          the results
        #   issuer/ca/sign-intermediate          `issuer_ref` is its id, "ca" and "default"
        #   root/sign-intermediate               the same, because it signs with the default issuer
        #   issue/web                            none: the role chooses the issuer
        #   intermediate/generate/existing       one, which gives intermediate/cross-sign
        #   intermediate/generate/internal       none
        if path == "root":
            return _all_references(catalog_of(ctx.storage))
        if "exported" in values or "verb" in values:
            is_cross_sign = values.get("exported") == "existing" or values.get("verb") == "cross-sign"
            return [{"exported": "existing", "verb": "cross-sign"}] if is_cross_sign else ()
        placeholder = "key_ref" if "key_ref" in values else "issuer_ref"
        reference = values.get(placeholder)
        if not reference:  # The request names no issuer, but some routes then sign with the default one.
            is_verbatim_without_role = path == "sign-verbatim" and "role" not in values
            uses_default = path.startswith("root/sign-") or is_verbatim_without_role
            if not uses_default:
                return ()
            reference = DEFAULT
        names = _names_of(catalog_of(ctx.storage), placeholder, reference)
        return [{**values, placeholder: name} for name in names]

    @override
    def external_keys(self, storage: Storage) -> Iterable[str]:
        return [key.external_ref for key in catalog_of(storage).keys.values() if key.external_ref]

    @override
    def run_task(self, ctx: MountContext, task: str) -> JobResult:
        """Build a CRL, tidy, or do the work of ACME."""
        if task.startswith(acme.TASK_PREFIX):
            return acme.run_task(ctx, task)
        if task == tidy.AUTOMATIC_TASK:
            tidy.start_automatically(ctx)
            return None
        if task == self.clock_task:
            crl.refresh(ctx, catalog_of(ctx.storage).authorities())
            return None
        if task == tidy_runs.TASK:
            return tidy_runs.run_task(ctx)
        return crl.run_task(ctx, task.removeprefix(crl.TASK_PREFIX))


__all__ = ["Pki"]
