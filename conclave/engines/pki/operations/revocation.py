"""Revocation of certificates: by serial number, by certificate, by proof of the private key, and with their lease.

A revocation is listed on the CRL of the certificate's *authority*: the issuers with one subject and key
(`engines/pki/store/catalog.py`). A CRL is *overdue* while it is due but not yet published, as when an external key has
still to sign it. An *external key* is kept in another system, its *holder*. A step cannot wait for that system, so a
background task has such a CRL signed (`engines/pki/store/crl.py`).
"""

from functools import partial
from typing import Annotated, Any, Final, override

from msgspec import Meta, Struct

from conclave.engines.pki.encoding import der
from conclave.engines.pki.encoding.fields import String
from conclave.engines.pki.encoding.formats import (
    expiry_of,
    first_object,
    load_certificate,
    load_private_key,
    normal_serial,
    serial_text,
)
from conclave.engines.pki.encoding.settings import CRL_ENTRIES_DEFAULT, crl_settings_of
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import catalog_of
from conclave.engines.pki.store.crl_store import DELTA, FULL, CrlStore
from conclave.engines.pki.store.inventory import (
    CERTIFICATES,
    REVOCATIONS,
    Revocation,
    emit_certificate,
    find_certificate,
    store_certificate,
)
from conclave.sdk import (
    MULTILINE,
    Context,
    Engine,
    HeldLease,
    HolderFailed,
    InvalidRequest,
    Later,
    MountContext,
    Response,
    Step,
    confidential,
    hints,
    normalized,
    operation,
)
from conclave.sdk.errors import RequestError
from conclave.sdk.formats import NANOSECONDS, rfc3339
from conclave.sdk.x509 import Certificate

OVERDUE: Final = "the new CRL is waiting for the issuer's external key; if this lasts, check the key's holder and grant"


class LeasedCertificate(Struct, frozen=True, array_like=True):
    """The data of a certificate's lease. New fields go last, with defaults."""

    serial: str


class Revoke(Struct):
    serial_number: Annotated[
        String,
        Meta(description="Required without `certificate`. The serial number, in hexadecimal with colons or dashes."),
        normalized(normal_serial),
    ] = ""
    certificate: Annotated[str, Meta(description="The certificate in PEM form; it need not be stored."), MULTILINE] = ""


class RevokeWithKey(Revoke):
    private_key: Annotated[
        str, Meta(description="Required. The certificate's private key, in PEM form."), confidential(), MULTILINE
    ] = ""


class RevocationOperations(Engine):
    """The operations that revoke certificates and rebuild CRLs."""

    @operation("revoke", update=Revoke)
    @hints(title="Revoke a certificate", destroys="A revoked certificate cannot become valid again.")
    def revoke_certificate(self, ctx: MountContext, body: Revoke) -> Response | Later:
        """Revoke a certificate."""
        return _revoke_and_publish(ctx, _named(ctx, body))

    @operation("revoke-with-key", update=RevokeWithKey)
    @hints(destroys="A revoked certificate cannot become valid again.")
    def revoke_with_key(self, ctx: MountContext, body: RevokeWithKey) -> Response | Later:
        """Revoke a certificate whose private key the client has."""
        certificate = _named(ctx, body)
        key = load_private_key(first_object(body.private_key, "private_key", "PRIVATE KEY"))
        if key.public_key() != certificate.public_key():
            raise InvalidRequest("provided private key does not match certificate's public key")
        return _revoke_and_publish(ctx, certificate)

    # As in Vault, a client rebuilds CRLs with a read. `writes=True` runs that read on the leader, where it can store them.
    # With `destroys=""`, the web interface asks for no confirmation.
    @operation("crl/rotate", read=True, writes=True)
    @hints(title="Rebuild the CRLs", destroys="")
    async def rotate_crls(self, ctx: MountContext) -> Response:
        """Rebuild the CRLs of all issuers."""
        return await _rotate(ctx, FULL)

    @operation("crl/rotate-delta", read=True, writes=True)
    @hints(title="Rebuild the delta CRLs", destroys="")
    async def rotate_delta_crls(self, ctx: MountContext) -> Response:
        """Rebuild the delta CRLs of all issuers."""
        return await _rotate(ctx, DELTA)

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> Step | None:
        """Revoke the certificate of a lease, unless it has expired.

        The CRL is built in a second step, which also removes the lease. So leases that end together share one CRL.
        """
        revocation = await ctx.atomically(partial(_revoke_leased, lease.read(LeasedCertificate).serial))
        return None if revocation is None else partial(_publish, revocation)


def _revoke_leased(serial: str, ctx: MountContext) -> Revocation | None:
    stored = find_certificate(ctx.storage, serial)
    # `cautious_wall_ns` leaves out jumps forward that no operator has accepted, so such a jump does not skip a revocation.
    if stored is None or stored.expires_at * NANOSECONDS <= ctx.cautious_wall_ns:
        return None
    return revoke(ctx, stored.certificate, builds_crl=False)


def _publish(revocation: Revocation, ctx: MountContext) -> Response:
    if not crl.is_published(ctx, revocation.authority, revocation.position):
        crl.update(ctx, revocation.authority)
    return Response()


def _revoke_and_publish(ctx: MountContext, certificate: Certificate) -> Response | Later:
    """Revoke a certificate. With an external key, commit that first, and then wait for the CRL."""
    catalog = catalog_of(ctx.storage)
    external_issuers = (each for each in catalog.issuers.values() if catalog.external_ref(each))
    external_signer = next((each for each in external_issuers if each.has_signed(certificate)), None)
    if external_signer is None:
        return _respond(revoke(ctx, certificate))
    authority = external_signer.authority

    def store(step: MountContext) -> tuple[bool, Revocation | None, bool]:
        """Revoke; also return whether the CRL was overdue before, and whether it is afterwards."""
        was_overdue = crl.is_overdue(step, authority)
        revocation = revoke(step, certificate)
        return was_overdue, revocation, crl.is_overdue(step, authority)

    async def store_and_wait() -> Response:
        was_overdue, revocation, is_overdue = await ctx.atomically(store)
        if revocation is None or not is_overdue:
            return _respond(revocation)
        # If the CRL was overdue before this revocation, the key's holder is probably down. So during an outage, only the
        # first revocation waits for the CRL.
        is_published = False
        if not was_overdue:
            is_published = await crl.await_entry(ctx, authority, revocation.position)
        if not is_published:
            ctx.warn(f"the revocation is stored, but {OVERDUE}")
        return _respond(revocation)

    return store_and_wait()


def revoke(ctx: MountContext, certificate: Certificate, *, builds_crl: bool = True) -> Revocation | None:
    """Revoke a certificate within this step. Return its revocation, which may be an earlier one; None if it has expired.

    With `builds_crl`, the CRL is also built in this step, if that is possible. Otherwise it is only scheduled.

    Raises:
        InvalidRequest: this mount did not sign it, it is one of the mount's issuers, or the CRL is full.
    """
    serial = certificate.serial_number
    catalog = catalog_of(ctx.storage)
    for issuer in catalog.issuers.values():
        if issuer.certificate == certificate:
            raise InvalidRequest(
                f"adding issuer (id: {issuer.id}) to its own CRL is not allowed; use issuer/{issuer.id}/revoke"
            )
    stored = CERTIFICATES.get(ctx.storage, serial)
    if stored is not None and stored.certificate.tbs_certificate_bytes != certificate.tbs_certificate_bytes:
        raise InvalidRequest(f"another certificate with serial {serial_text(serial)} is stored in this mount")
    authority = catalog.authority_of(certificate) if stored is None else stored.authority
    if not authority:
        raise InvalidRequest("unable to verify signature on presented cert from any present issuer in this mount")
    if earlier := earlier_revocation(ctx, serial, authority):
        # `end_lease` revokes in one step and builds the CRL in the next, so the CRL may still lack this revocation.
        if builds_crl:
            _publish(earlier, ctx)
        return earlier
    has_expired = expiry_of(certificate) * NANOSECONDS < ctx.cautious_wall_ns
    if has_expired and not crl_settings_of(ctx.storage).allow_expired_cert_revocation:
        ctx.warn(f"certificate with serial {serial_text(serial)} already expired; refusing to add to CRL")
        return None
    _check_capacity(ctx, authority)
    if stored is None:
        store_certificate(ctx, certificate, authority)
    revocation = record_revocation(ctx, serial, expiry_of(certificate), authority)
    if not builds_crl:
        crl.schedule(ctx, authority)
        return revocation
    is_crl_current = crl.update(ctx, authority)
    # For an external key, `_revoke_and_publish` waits for the CRL, and has its own warning.
    if not is_crl_current and not crl.external_ref(ctx, authority):
        ctx.warn("the CRL is being rebuilt in the background; OCSP already reports the revocation")
    return revocation


def _check_capacity(ctx: Context, authority: str) -> None:
    """Enforce `max_crl_entries`.

    Earlier releases allowed a CRL to grow beyond today's default. While the limit has its default, such a CRL may grow on.
    """
    settings = crl_settings_of(ctx.storage)
    count = CrlStore(ctx.storage, authority).count()
    limit = settings.max_crl_entries
    # -1 is no limit. This check stops the count at the limit, so a CRL with exactly the default count is full. One with
    # more entries has grown without this check, and is exempt while the limit has its default.
    is_full = 0 < limit <= count
    has_outgrown_default = limit == CRL_ENTRIES_DEFAULT and count > limit
    if is_full and not settings.disable and not has_outgrown_default:
        raise InvalidRequest(
            f"revocation list size ({count + 1}) exceeds configured maximum ({limit}); the certificate was not revoked. "
            "Raise max_crl_entries in config/crl, or run tidy with tidy_revoked_certs=true"
        )


def earlier_revocation(ctx: Context, serial: int, authority: str) -> Revocation | None:
    """Return the revocation of a certificate, if it has one.

    Raises:
        InvalidRequest: the serial number is taken. Imported authorities may have counted from the same start.
    """
    earlier = REVOCATIONS.get(ctx.storage, serial)
    if earlier is not None and earlier.authority != authority:
        raise InvalidRequest(
            f"another issuer of this mount has revoked a certificate with serial {serial_text(serial)}"
        )
    return earlier


def record_revocation(ctx: Context, serial: int, not_after: int, authority: str, revoked_ns: int = 0) -> Revocation:
    """Store a new revocation and its CRL entry, without building a CRL. Only an import gives an earlier time."""
    revoked_ns = revoked_ns or ctx.wall_ns
    revoked_at = revoked_ns // NANOSECONDS
    # A CRL omits the entries that expired before its *cutoff*, a time in the past that tidy sets. So a certificate that has
    # expired already counts as expiring at its revocation.
    expires_at = max(not_after, revoked_at)
    position = CrlStore(ctx.storage, authority).append(expires_at, der.crl_entry(serial, revoked_at))
    revocation = Revocation(expires_at, authority, revoked_ns, position)
    REVOCATIONS.put(ctx.storage, serial, revocation)
    emit_certificate(ctx, "pki/revoke", serial, not_after)
    return revocation


def revocation_times(revoked_ns: int) -> dict[str, Any]:
    """Return the fields of a response for the time of a revocation; 0 means none."""
    return {
        "revocation_time": revoked_ns // NANOSECONDS,
        "revocation_time_rfc3339": rfc3339(revoked_ns) if revoked_ns else "",
    }


def _named(ctx: Context, body: Revoke) -> Certificate:
    """Return the certificate that a request names, in PEM form or by its serial number."""
    if body.serial_number and body.certificate:
        raise InvalidRequest("Must provide either the certificate or the serial to revoke; not both.")
    if body.certificate:
        return load_certificate(first_object(body.certificate, "certificate", "CERTIFICATE"))
    if not body.serial_number:
        raise InvalidRequest("The serial number or certificate to revoke must be provided.")
    stored = find_certificate(ctx.storage, body.serial_number)
    if stored is None:
        raise InvalidRequest(f"certificate with serial {body.serial_number} not found.")
    return stored.certificate


def _respond(revocation: Revocation | None) -> Response:
    return Response(None if revocation is None else {"state": "revoked", **revocation_times(revocation.revoked_ns)})


async def _rotate(ctx: MountContext, kind: str) -> Response:
    """Rebuild all CRLs that can be signed, those of internal keys first."""
    failures: list[RequestError] = []
    # The reference of an internal key is "", which sorts first.
    for authority in sorted(catalog_of(ctx.storage).authorities(), key=lambda each: crl.external_ref(ctx, each)):
        try:
            await crl.rotate(ctx, authority, kind)
        except (HolderFailed, InvalidRequest) as error:
            failures.append(error)
    if failures:
        raise failures[0]
    return Response({"success": True})
