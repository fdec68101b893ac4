"""Certificates, chains and CRLs for everybody: any node serves them, without a token.

Paths that end in `pem`, `der` or `raw`, and the short ones (`ca`, `crl`), return a file; a missing one is a 204. The
others return JSON. A path without an issuer means the default one. An *authority* is the set of issuers with one subject and
key, which share a CRL (`engines/pki/store/catalog.py`).
"""

import asyncio
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import suppress
from email.utils import formatdate, parsedate_to_datetime
from typing import Any, Final

from cryptography import x509

from conclave.engines.pki.encoding.extensions import find
from conclave.engines.pki.encoding.formats import written_der
from conclave.engines.pki.operations.issuers import public_data
from conclave.engines.pki.operations.revocation import revocation_times
from conclave.engines.pki.store.catalog import CRL_SIGNING, DEFAULT, Issuer, catalog_of
from conclave.engines.pki.store.crl import lowest_number
from conclave.engines.pki.store.crl_store import DELTA, FULL, SMALL_PAGES_MAX, CrlStore, Published
from conclave.engines.pki.store.inventory import REVOCATIONS, find_certificate
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    Later,
    MountContext,
    Response,
    Unavailable,
    cooperatively,
    operation,
    or_not_found,
)
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.x509 import Certificate

REBUILD_SECONDS_MAX: Final = 5
RECENT_RESTORE_NS: Final = 600 * 10**9
"""During this time after a restore, a download waits up to `REBUILD_SECONDS_MAX` for the first new CRL."""
_POLL_SECONDS: Final = 0.02
JSON_CRL_BYTES_MAX: Final = 4 << 20
"""The largest CRL within JSON, about 100,000 entries: a response is encoded in one step. Files have no limit."""
_CERTIFICATE_TYPES: Final = {"der": "application/pkix-cert", "pem": "application/pem-certificate-chain"}
_CRL_TYPES: Final = {"der": "application/pkix-crl", "pem": "application/x-pem-file"}
_TRIMMED: Final = "trimmed pem"
"""A third form of CRLs, besides "der" and "pem": PEM without the last newline, for the paths without an issuer."""
_PEM_PIECE_BYTES: Final = 48 * 1024  # 48 bytes fill one line of PEM, so each piece has whole lines.
_PEM_PIECES_AT_ONCE: Final = 8


def _public[Handler: Callable[..., Any]](*patterns: str) -> Callable[[Handler], Handler]:
    """Declare reads that need no token."""

    def declare(handler: Handler) -> Handler:
        for pattern in patterns:
            operation(pattern, read=True, authenticated=False)(handler)
        return handler

    return declare


class DownloadOperations(Engine):
    """The public paths. The fixed ones below `cert/` come before those with a serial number."""

    @_public("ca", "ca/pem", "cert/ca/raw", "cert/ca/raw/pem", "issuer/{issuer_ref}/der", "issuer/{issuer_ref}/pem")
    def download_issuer(self, ctx: MountContext, issuer_ref: str = "") -> Response:
        """Return the certificate of an issuer, or of the default one, as a DER file; at `/pem`, as PEM."""
        issuer = _chosen(ctx, issuer_ref)
        form = _form(ctx)
        if issuer is None:
            return _file(b"", _CERTIFICATE_TYPES[form])
        # As with CRLs (`_TRIMMED`), PEM ends with a newline only at the paths with an issuer.
        if form == "der":
            content = issuer.der
        elif issuer_ref:
            content = issuer.pem.encode() + b"\n"
        else:
            content = issuer.pem.encode()
        return _unmodified(ctx) or _file(content, _CERTIFICATE_TYPES[form])

    @_public("issuer/{issuer_ref}/json")
    def read_public_issuer(self, ctx: MountContext, issuer_ref: str) -> Response:
        """Return the certificate and the chain of an issuer."""
        catalog = catalog_of(ctx.storage)
        issuer = catalog.issuer(issuer_ref)
        return _unmodified(ctx) or Response(public_data(catalog, issuer))

    @_public("cert/ca")
    def read_default_certificate(self, ctx: MountContext) -> Response:
        """Return the certificate of the default issuer."""
        issuer = catalog_of(ctx.storage).issuer(DEFAULT, InvalidRequest)
        return _unmodified(ctx) or Response(_described(issuer.certificate) | revocation_times(issuer.revoked_ns))

    @_public("ca_chain")
    def download_chain(self, ctx: Context) -> Response:
        """Return the chain of the default issuer as a PEM file."""
        issuer = _chosen(ctx, "")
        return _file(b"" if issuer is None else _chain(ctx, issuer).encode(), _CERTIFICATE_TYPES["der"])

    @_public("cert/ca_chain")
    def read_chain(self, ctx: Context) -> Response:
        """Return the chain of the default issuer."""
        issuer = catalog_of(ctx.storage).issuer(DEFAULT, InvalidRequest)
        chain = _chain(ctx, issuer)
        chain_fields = {"certificate": chain, "ca_chain": chain}
        return Response(_described(issuer.certificate) | chain_fields | revocation_times(revoked_ns=0))

    @_public("issuer/{issuer_ref}/crl/der", "issuer/{issuer_ref}/crl/pem")
    @_public("crl", "crl/pem", "cert/crl/raw", "cert/crl/raw/pem")
    def download_crl(self, ctx: MountContext, issuer_ref: str = "") -> Response | Later:
        """Return the CRL of an issuer, or of the default one, as a DER file; at `/pem`, as PEM."""
        return _crl_file(ctx, issuer_ref, FULL)

    @_public("issuer/{issuer_ref}/crl/delta/der", "issuer/{issuer_ref}/crl/delta/pem")
    @_public("crl/delta", "crl/delta/pem", "cert/delta-crl/raw", "cert/delta-crl/raw/pem")
    def download_delta_crl(self, ctx: MountContext, issuer_ref: str = "") -> Response | Later:
        """Return the delta CRL of an issuer, or of the default one, as a DER file; at `/pem`, as PEM."""
        return _crl_file(ctx, issuer_ref, DELTA)

    @_public("cert/crl", "issuer/{issuer_ref}/crl")
    def read_crl(self, ctx: MountContext, issuer_ref: str = "") -> Response | Later:
        """Return the CRL of an issuer, or of the default one."""
        return _crl_json(ctx, issuer_ref, FULL)

    @_public("cert/delta-crl", "issuer/{issuer_ref}/crl/delta")
    def read_delta_crl(self, ctx: MountContext, issuer_ref: str = "") -> Response | Later:
        """Return the delta CRL of an issuer, or of the default one."""
        return _crl_json(ctx, issuer_ref, DELTA)

    @_public("cert/{serial}")
    def read_certificate(self, ctx: Context, serial: str) -> Response:
        """Return a stored certificate, and the time of its revocation."""
        stored = or_not_found(find_certificate(ctx.storage, serial))
        certificate = stored.certificate
        data = _described(certificate) | revocation_times(revoked_ns=0)
        # Revocations are stored by serial number alone, so one counts only if it is of the certificate's authority.
        revocation = REVOCATIONS.get(ctx.storage, certificate.serial_number)
        if revocation is not None and revocation.authority == stored.authority:
            data |= revocation_times(revocation.revoked_ns)
            if issuer := catalog_of(ctx.storage).representative(stored.authority, CRL_SIGNING):
                data["issuer_id"] = issuer.id
        return Response(data)

    @_public("cert/{serial}/raw", "cert/{serial}/raw/pem")
    def download_certificate(self, ctx: Context, serial: str) -> Response:
        """Return a stored certificate as a DER file; at `/pem`, as PEM."""
        stored = find_certificate(ctx.storage, serial)
        form = _form(ctx)
        if stored is None:
            return _file(b"", _CERTIFICATE_TYPES[form])
        return _file(stored.der if form == "der" else written_der(stored.der).encode(), _CERTIFICATE_TYPES[form])


def _described(certificate: Certificate) -> dict[str, Any]:
    data = {"certificate": certificate.pem()}
    signer = find(certificate, x509.AuthorityKeyIdentifier)
    if signer and signer.key_identifier:
        data["authority_key_id"] = signer.key_identifier.hex(":")
    return data


def crl_pem(der: bytes, form: str = "pem") -> Iterator[bytes]:
    """Yield a CRL in PEM form, in pieces; the form `_TRIMMED` has no newline at its end."""
    yield b"-----BEGIN X509 CRL-----\n"
    for start in range(0, len(der), _PEM_PIECE_BYTES):
        yield b64encode(der[start : start + _PEM_PIECE_BYTES], wrapcol=64) + b"\n"
    yield b"-----END X509 CRL-----" + (b"" if form == _TRIMMED else b"\n")


def _chosen(ctx: Context, issuer_ref: str) -> Issuer | None:
    """Return the named issuer, which must exist. Without a name, return the default one; None if there is none."""
    catalog = catalog_of(ctx.storage)
    return catalog.issuer(issuer_ref) if issuer_ref else catalog.find_issuer(DEFAULT)


def _form(ctx: Context) -> str:
    return "pem" if ctx.request.path.endswith("/pem") else "der"


def _file(content: bytes, content_type: str) -> Response:
    return Response(raw=content, content_type=content_type, status=200 if content else 204)


def _chain(ctx: Context, issuer: Issuer) -> str:
    return "\n".join(each.pem for each in catalog_of(ctx.storage).chain(issuer))


def _unmodified(ctx: MountContext, modified: int = 0) -> Response | None:
    """Return a 304 if the client's copy is newer than `modified` (in seconds) and than the last change of issuers."""
    for since in ctx.headers.get("if-modified-since", ()):
        last_change = max(modified, catalog_of(ctx.storage).modified)
        with suppress(ValueError, OverflowError):  # RFC 9110, section 13.1.3: a malformed date is ignored
            if last_change < parsedate_to_datetime(since).timestamp():
                return Response(status=304, headers={"Last-Modified": formatdate(last_change, usegmt=True)})
    return None


def _crl_file(ctx: MountContext, issuer_ref: str, kind: str) -> Response | Later:
    issuer = _chosen(ctx, issuer_ref)
    form = _form(ctx)
    if issuer is None:
        return _file(b"", _CRL_TYPES[form])
    crl_form = _TRIMMED if form == "pem" and not issuer_ref else form
    return _CrlDownload(ctx, issuer, kind, form=crl_form, show=lambda crl: _file(crl, _CRL_TYPES[form])).respond()


def _crl_json(ctx: MountContext, issuer_ref: str, kind: str) -> Response | Later:
    issuer = catalog_of(ctx.storage).issuer(issuer_ref or DEFAULT)
    crl = CrlStore(ctx.storage, issuer.authority).published(kind)
    if crl is not None and crl.entry_bytes > JSON_CRL_BYTES_MAX:
        raise InvalidRequest(
            "this CRL is too large for JSON; download it from issuer/NAME/crl/der or issuer/NAME/crl/pem"
        )

    def show(pem: bytes) -> Response:
        text = pem.decode()
        if issuer_ref:
            return Response({"crl": text})
        # The paths without an issuer lie below `cert/`, and return the CRL in the fields of a certificate.
        return Response({"certificate": text.rstrip(), **revocation_times(revoked_ns=0)})

    return _CrlDownload(ctx, issuer, kind, form="pem", show=show).respond()


class _CrlDownload:
    """One request for a CRL. It waits for a CRL that is about to be built, assembles the CRL, and shows it.

    A stored CRL lacks its entries (`engines/pki/store/crl_store.py`). Once it is assembled, each form stays in
    `Published.assembled` for later requests.

    Args:
        ctx: of the request.
        issuer: whose CRL it is.
        kind: `FULL` or `DELTA`.
        form: "der", "pem" or `_TRIMMED`.
        show: returns the response for the CRL in that form.
    """

    def __init__(
        self, ctx: MountContext, issuer: Issuer, kind: str, form: str, show: Callable[[bytes], Response]
    ) -> None:
        self._ctx = ctx
        self._issuer = issuer
        self._store = CrlStore(ctx.storage, issuer.authority)
        self._kind = kind
        self._form = form
        self._show = show

    def respond(self) -> Response | Later:
        return self._respond_after_build() if self._is_build_imminent() else self._respond_with_published()

    def _is_build_imminent(self) -> bool:
        """Whether a task is about to build the first CRL of a new issuer, or the first one after a restore."""
        ctx = self._ctx
        crl = self._store.published(self._kind)
        if crl is None:
            age_seconds = ctx.wall_ns // NANOSECONDS - catalog_of(ctx.storage).modified
            return self._issuer.can(CRL_SIGNING) and age_seconds <= REBUILD_SECONDS_MAX
        is_restore_recent = ctx.now_ns - ctx.restored_ns < RECENT_RESTORE_NS
        return is_restore_recent and crl.number < lowest_number(ctx)  # A lower number is from before the restore.

    async def _respond_after_build(self) -> Response:
        # Once the CRL is built, the remaining rounds do not sleep. If the time runs out, the stored CRL is used, if any.
        for _ in range(int(REBUILD_SECONDS_MAX / _POLL_SECONDS)):
            if self._is_build_imminent():
                await asyncio.sleep(_POLL_SECONDS)
        result = self._respond_with_published()
        return result if isinstance(result, Response) else await result

    def _respond_with_published(self) -> Response | Later:
        """Respond with the stored CRL. A small one is assembled at once, and a large one in a coroutine."""
        form = self._form
        crl = self._store.published(self._kind)
        if crl is None:
            raise InvalidRequest(
                "unable to find CRL for issuer: it lacks its key or the usage crl-signing, or has not signed one yet"
            )
        if unmodified := _unmodified(self._ctx, crl.this_update):
            return unmodified
        if form not in crl.assembled:
            if not crl.selection.is_small:
                return self._respond_with_large(crl)
            der = b"".join([crl.before, *self._store.read(crl.selection), crl.after])
            crl.assembled[form] = der if form == "der" else b"".join(crl_pem(der, form))
        return self._show(crl.assembled[form])

    async def _respond_with_large(self, crl: Published) -> Response:
        """Assemble a CRL while other requests run. Another download may do so first, while this one waits for the lock."""
        form = self._form
        async with crl.assembling:
            if "der" not in crl.assembled:
                pages = [page async for page in cooperatively(self._store.read(crl.selection), SMALL_PAGES_MAX)]
                if sum(map(len, pages)) != crl.entry_bytes:
                    raise Unavailable("tidy has replaced this CRL while it was being read; try again")
                crl.assembled["der"] = await self._ctx.in_thread(lambda: b"".join([crl.before, *pages, crl.after]))
            if form not in crl.assembled:
                pem_pieces = crl_pem(crl.assembled["der"], form)
                pieces = [piece async for piece in cooperatively(pem_pieces, _PEM_PIECES_AT_ONCE)]
                crl.assembled[form] = await self._ctx.in_thread(lambda: b"".join(pieces))
        return self._show(crl.assembled[form])
