"""Listings of certificates and revocations, sorted by serial number. A page costs what it contains."""

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from cryptography import x509
from cryptography.x509.oid import NameOID

from conclave.engines.pki.encoding.algorithms import kind_of, supported
from conclave.engines.pki.encoding.extensions import find
from conclave.engines.pki.encoding.formats import expiry_of
from conclave.engines.pki.encoding.names import attribute_of
from conclave.engines.pki.store.inventory import CERTIFICATES, REVOCATIONS, SerialStore, find_certificate
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    Later,
    NotFound,
    Page,
    Response,
    cooperatively,
    hints,
    operation,
    raw_json,
)
from conclave.sdk.formats import NANOSECONDS, rfc3339
from conclave.sdk.x509 import Certificate

SERIALS_MAX: Final = 250_000
"""Serial numbers in one response (15 MB), which is encoded in one step."""
DETAILED_MAX: Final = 25_000
"""The same for certificates with their details."""
_SHOWN_HOSTS_MAX: Final = 5
_AT_ONCE: Final = 32


class ListingOperations(Engine):
    @operation("certs", list=Page)
    @hints(title="Certificates")
    def list_certificates(self, ctx: Context, body: Page) -> Later:
        """List the serial numbers of the stored certificates."""
        return _listing(ctx, CERTIFICATES, body)

    @operation("certs/revoked", list=Page)
    def list_revoked(self, ctx: Context, body: Page) -> Later:
        """List the serial numbers of the revoked certificates."""
        return _listing(ctx, REVOCATIONS, body)

    @operation("certs/detailed", list=Page)
    def list_detailed(self, ctx: Context, body: Page) -> Later:
        """List the stored certificates with their names, keys and validity."""
        return _detailed_listing(ctx, body)


async def _listing(ctx: Context, store: SerialStore[Any], page: Page) -> Response:
    return Response({"keys": await _serials(ctx, store, page, SERIALS_MAX)})


async def _detailed_listing(ctx: Context, page: Page) -> Response:
    details = {
        serial: raw_json(msgspec.json.encode(_details(stored.certificate)))
        async for serial in cooperatively(await _serials(ctx, CERTIFICATES, page, DETAILED_MAX), _AT_ONCE)
        if (stored := find_certificate(ctx.storage, serial))
    }
    return Response({"keys": list(details), "key_info": details})


async def _serials(ctx: Context, store: SerialStore[Any], page: Page, most: int) -> list[str]:
    wanted = page.limit if 0 < page.limit <= most else most + 1
    found: list[str] = []
    for run in store.serials(ctx.storage, page.after.lower().replace("-", ":")):
        found += await _first(run, wanted)
    found = sorted(found)[:wanted]
    if len(found) > most:
        raise InvalidRequest(f"a response lists at most {most} certificates; request pages with `limit` and `after`")
    if not found:
        raise NotFound
    return found


async def _first(run: Iterator[list[str]], count: int) -> list[str]:
    found: list[str] = []
    async for serials in cooperatively(run, _AT_ONCE):
        found += serials[: count - len(found)]
        if len(found) == count:
            break
    return found


def _details(certificate: Certificate) -> dict[str, Any]:
    kind, names = kind_of(supported(certificate.public_key())), find(certificate, x509.SubjectAlternativeName)
    return {
        "common_name": attribute_of(certificate.subject, NameOID.COMMON_NAME),
        "dns_names": names.get_values_for_type(x509.DNSName)[:_SHOWN_HOSTS_MAX] if names else None,
        "issuer": certificate.issuer.rfc4514_string(),
        "key_bits": kind.bits or 256,
        "key_type": kind.type,
        "not_after": rfc3339(expiry_of(certificate) * NANOSECONDS),
        "not_before": rfc3339(int(certificate.not_valid_before_utc.timestamp()) * NANOSECONDS),
    }
