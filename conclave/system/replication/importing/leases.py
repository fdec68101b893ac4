"""Imports the leases of secrets from a snapshot of Vault or OpenBao, the *source*.

Each mount's importer translates its engine's part of a lease, so that Conclave can revoke the secret later. Leases that have
expired, or that the source failed to revoke, are imported, too. They are due at once, and so are revoked after the import.
"""

import msgspec

from conclave.core.leases import secret_leases
from conclave.core.leases.store import LeaseKind, LeaseRecord
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.view import AREA_TOKENS
from conclave.core.tokens.store import TokenRecord, Tokens
from conclave.importing.context import Import, NamespaceImport
from conclave.importing.tokens import LEASES, StoredLease, Terms, decode_lease
from conclave.sdk.importing import SourceLease, Unsupported, seconds_of, time_ns_of


def import_leases(namespace: NamespaceImport) -> None:
    """Import the leases of a namespace, after its mounts and all tokens."""
    # A lease's id starts with the path of its mount. Those of auth mounts are skipped: Conclave's auth methods lease only
    # tokens, and those leases were imported with their tokens.
    auth_paths = tuple(path for path, mount in namespace.mounts.items() if mount.record.is_auth)
    for lease_id, value in namespace.source.below(LEASES).other_items(auth_paths):
        with namespace.item(lease_id):  # After `Unsupported`, it reports the lease as left out, and the loop goes on.
            lease = decode_lease(value)
            if lease.secret is not None:
                secret_leases.add_imported(namespace.view, _record(namespace, lease, lease.secret))
                namespace.run.report.counts["leases"] += 1


def _record(namespace: NamespaceImport, lease: StoredLease, terms: Terms) -> LeaseRecord:
    mount = namespace.mount_at(lease.path)
    if mount is None:
        raise Unsupported(
            "the mount of this lease is left out, so Conclave cannot revoke its secret",
            "revoke the lease before the snapshot, or remove the secret by hand",
        )
    token = _token(namespace.run, lease.client_token)
    view = namespace.view
    # The source's times are dates of the wall clock. `from_wall` converts them to the cluster's time, which expiry uses.
    expires_ns = view.now_ns if lease.revoke_error else view.from_wall(time_ns_of(lease.expire_time))
    path = lease.path.removeprefix(mount.record.path)
    accessor = "" if token is None else token.accessor
    source = SourceLease(
        path=path,
        internal_data=terms.internal_data or {},
        data=lease.data or {},
        expires_ns=expires_ns,
        token_accessor=accessor,
    )
    imported = mount.importer.import_lease(mount, source)
    return LeaseRecord(
        id=lease.lease_id,
        kind=LeaseKind.SECRET,
        issued_ns=view.from_wall(time_ns_of(lease.issue_time)),
        expires_ns=expires_ns,
        token=_holder(namespace.run, token),
        is_renewable=terms.renewable,
        renewed_ns=view.from_wall(time_ns_of(lease.last_renewal_time)),
        ttl_seconds=seconds_of(terms.lease),
        max_ttl_seconds=seconds_of(terms.max_ttl),
        imported_ns=view.now_ns,
        mount_uuid=mount.record.uuid,
        data=msgspec.msgpack.encode(imported.data),
        target=imported.target,
    )


def _token(run: Import, text: str) -> TokenRecord | None:
    """Return the imported record of a token, valid or not. Its text names its namespace, which may not be the lease's."""
    owner = run.namespaces.get(namespace_id_in(text))
    return None if owner is None else Tokens(owner.view).find_unchecked(text)


def _holder(run: Import, record: TokenRecord | None) -> str:
    """Return the name of the token that a lease is revoked with: its own, or a batch token's parent; empty if none."""
    if record is None:
        return ""
    name = record.name or record.parent  # A batch token is not stored, and has no name.
    if not name:
        return ""
    owner = run.namespaces.get(namespace_id_in(name))
    if owner is None or not owner.view.area(AREA_TOKENS).exists(name):
        return ""
    return name
