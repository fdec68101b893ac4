"""CRLs whose entries come from the client: merged from other CRLs, or listed one by one. They are signed, and not stored."""

from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from typing import Annotated, Any, Final, NamedTuple

from cryptography import x509
from msgspec import Meta, Struct

from conclave.engines.pki.encoding import der
from conclave.engines.pki.encoding.algorithms import supported
from conclave.engines.pki.encoding.extensions import Extension, extension
from conclave.engines.pki.encoding.fields import String
from conclave.engines.pki.encoding.formats import first_object, parse_oid, parse_time, serial_number
from conclave.engines.pki.encoding.signing import signature
from conclave.engines.pki.operations.downloads import crl_pem
from conclave.engines.pki.store.catalog import CRL_SIGNING, Issuer, catalog_of, signing_key_of
from conclave.engines.pki.store.crl import crl_extensions
from conclave.sdk import (
    MULTILINE,
    Engine,
    InvalidRequest,
    MountContext,
    Response,
    cooperatively,
    normalized,
    one_of,
    operation,
)
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.formats import NANOSECONDS, Seconds
from conclave.sdk.x509 import LIBRARY_ERRORS

CRLS_MAX: Final = 64
CRL_CHARACTERS_MAX: Final = 1 << 20
"""One CRL to merge, about 20,000 entries; it is parsed in one step."""
EXTENSIONS_MAX: Final = 32
_AT_ONCE: Final = 128
"""Entries that are handled before other requests get a turn."""


class CrlFields(Struct):
    """The fields of both operations."""

    crl_number: Annotated[int, Meta(description="The number of the CRL.", ge=0)] = 0
    delta_crl_base_number: Annotated[
        int, Meta(description="For a delta CRL: the number of its base CRL. -1: a full CRL.", ge=-1)
    ] = -1
    next_update: Annotated[Seconds, Meta(description="The lifetime of the CRL.", ge=1)] = 72 * 3600
    format: Annotated[
        str,
        Meta(description="The CRL's format: `pem`, or `der` in Base64."),
        one_of("pem", "der"),
        normalized(str.lower),
    ] = "pem"


class ResignCrls(CrlFields):
    crls: Annotated[
        list[str], Meta(description="Required. CRLs of this issuer, in PEM form.", max_length=CRLS_MAX), MULTILINE
    ] = []


class SignRevocationList(CrlFields):
    revoked_certs: Annotated[
        list[dict[str, Any]], Meta(description="Objects with `serial_number`, `revocation_time` and `extensions`.")
    ] = []
    extensions: Annotated[
        list[dict[str, Any]], Meta(description="Objects with `id`, `critical` and `value` (Base64).")
    ] = []


class _GivenEntry(Struct):
    serial_number: String
    revocation_time: String
    extensions: list[dict[str, Any]] = []


class _GivenExtension(Struct):
    id: String
    value: str
    critical: bool = False


class _Entry(NamedTuple):
    """An entry of a CRL. Those of one certificate sort by the time of their revocation."""

    serial: int
    revoked_at: int  # seconds since 1970
    encoded: bytes


class ExternalCrlOperations(Engine):
    """The operations that sign a client's CRL."""

    @operation("issuer/{issuer_ref}/resign-crls", update=ResignCrls)
    async def resign_crls(self, ctx: MountContext, issuer_ref: str, body: ResignCrls) -> Response:
        """Merge CRLs of one issuer, such as those of several clusters. Each certificate keeps its earliest revocation."""
        issuer = catalog_of(ctx.storage).signer(issuer_ref, CRL_SIGNING, InvalidRequest)
        if not body.crls:
            raise InvalidRequest("crls must contain at least one CRL")
        earliest: dict[int, _Entry] = {}
        async for text in cooperatively(body.crls, at_once=1):
            async for entry in cooperatively(_entries_of(text, issuer), _AT_ONCE):
                known = earliest.get(entry.serial)
                if known is None or entry < known:
                    earliest[entry.serial] = entry
        return await _signed(ctx, issuer, body, [entry.encoded for entry in earliest.values()], given_extensions=[])

    @operation("issuer/{issuer_ref}/sign-revocation-list", update=SignRevocationList)
    async def sign_revocation_list(self, ctx: MountContext, issuer_ref: str, body: SignRevocationList) -> Response:
        """Sign a CRL with the given entries and extensions."""
        issuer = catalog_of(ctx.storage).signer(issuer_ref, CRL_SIGNING, InvalidRequest)
        given = cooperatively(map(_entry, body.revoked_certs), _AT_ONCE)
        entries = {entry.serial: entry.encoded async for entry in given}
        if len(entries) < len(body.revoked_certs):
            raise InvalidRequest("revoked_certs contains a duplicate serial number")
        return await _signed(ctx, issuer, body, list(entries.values()), body.extensions)


async def _signed(
    ctx: MountContext, issuer: Issuer, body: CrlFields, entries: list[bytes], given_extensions: Sequence[dict[str, Any]]
) -> Response:
    """Return the response with a signed CRL. It has the server's own extensions, and then the client's."""
    form = body.format.lower()
    now = ctx.wall_ns // NANOSECONDS
    if form not in ("pem", "der"):
        raise InvalidRequest('format must be "pem" or "der"')
    listed = _extensions(given_extensions, crl_extensions(issuer, body.crl_number, body.delta_crl_base_number))
    # Other requests may have run since the handler read the issuer. So this checks again that it may sign CRLs.
    key = signing_key_of(ctx.storage, catalog_of(ctx.storage).signer(issuer.id, CRL_SIGNING).key_id)
    name = issuer.certificate.subject_der
    scheme = issuer.revocation_scheme
    validity = (now, now + body.next_update)
    unsigned = await ctx.in_thread(lambda: der.unsigned_crl(name, scheme, validity, entries, listed))
    # The signed CRL is `before`, the entries, and `after`. It can be large, so it is joined and encoded in a thread.
    before, after = unsigned.frame(await signature(ctx, key, scheme, unsigned.content))

    def write() -> bytes:
        crl = b"".join([before, *entries, after])
        return b64encode(crl) if form == "der" else b"".join(crl_pem(crl))

    return Response({"crl": (await ctx.in_thread(write)).decode()})


def _entries_of(text: str, issuer: Issuer) -> Iterator[_Entry]:
    """Yield the entries of a CRL that this issuer has signed."""
    try:
        crl = x509.load_pem_x509_crl(first_object(text, "crls", "X509 CRL", CRL_CHARACTERS_MAX))
        # If the issuer's certificate is not strict DER, `cryptography` cannot read its name as it is, so only the signature
        # is checked.
        has_other_name = issuer.certificate.is_strict and crl.issuer != issuer.subject
        if has_other_name or not crl.is_signature_valid(supported(issuer.certificate.public_key())):
            raise InvalidRequest("a CRL was not signed by requested issuer")
        for entry in crl:
            serial = entry.serial_number
            revoked_at = int(entry.revocation_date_utc.timestamp())
            yield _Entry(serial, revoked_at, der.crl_entry(serial, revoked_at, list(entry.extensions)))
    except LIBRARY_ERRORS as error:
        raise InvalidRequest(f"failed decoding a CRL: {error}") from None


def _entry(fields: dict[str, Any]) -> _Entry:
    given = convert_fields(_GivenEntry, fields)
    serial = int(given.serial_number) if given.serial_number.isdecimal() else serial_number(given.serial_number)
    if serial is None:
        raise InvalidRequest("serial_number must be decimal, or hexadecimal with colons or dashes")
    revoked_at = parse_time(given.revocation_time, "revocation_time")
    return _Entry(serial, revoked_at, der.crl_entry(serial, revoked_at, _extensions(given.extensions)))


def _extensions(given: Sequence[dict[str, Any]], own: Sequence[Extension] = ()) -> list[Extension]:
    if len(given) > EXTENSIONS_MAX:
        raise InvalidRequest(f"a CRL or an entry has at most {EXTENSIONS_MAX} extensions")
    found = {each.oid: each for each in own}
    for each in (convert_fields(_GivenExtension, fields) for fields in given):
        oid = parse_oid(each.id, "extensions")
        if oid in found:
            raise InvalidRequest(f"the extension {each.id} is a duplicate, or is set by the server")
        try:
            value = b64decode(each.value, validate=True)
        except ValueError:
            raise InvalidRequest(f"the value of the extension {each.id} is not Base64") from None
        found[oid] = extension(x509.UnrecognizedExtension(oid, value), is_critical=each.critical)
    return list(found.values())
