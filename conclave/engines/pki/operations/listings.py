"""Listings of certificates and revocations, sorted by serial number or by expiry.

The work for a page grows with the page's size, not with the number of stored certificates (`store/inventory.py`). But a
filter may reject most of them. So a page in the order of expiry examines at most `EXAMINED_MAX` certificates, and may then
be short or empty. Its `next_after` tells where to continue.
"""

import re
from collections.abc import Iterator
from typing import Annotated, Any, Final, Literal

import msgspec
from cryptography import x509
from cryptography.x509.oid import NameOID
from msgspec import Meta

from conclave.engines.pki.encoding.algorithms import kind_of, supported
from conclave.engines.pki.encoding.extensions import find
from conclave.engines.pki.encoding.fields import String
from conclave.engines.pki.encoding.formats import expiry_of, serial_text
from conclave.engines.pki.encoding.names import attribute_of
from conclave.engines.pki.store.inventory import CERTIFICATES, PAUSE, REVOCATIONS, Place, SerialStore, find_certificate
from conclave.sdk import (
    PIECE_NAMES,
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
from conclave.sdk.formats import NANOSECONDS, clean_value, rfc3339
from conclave.sdk.x509 import LIBRARY_ERRORS, Certificate

SERIALS_MAX: Final = 250_000
"""Serial numbers in one response (15 MB), which is encoded in one step."""
DETAILED_MAX: Final = 25_000
"""The same for certificates with their details."""
EXAMINED_MAX: Final = 10_000
"""Certificates that one page in the order of expiry examines."""
_SHOWN_HOSTS_MAX: Final = 5
_AT_ONCE: Final = 32  # certificates, or pieces of a listing, before other requests may run
_BEFORE_ALL_SERIALS: Final = -1
_PLACE: Final = re.compile(r"([0-9a-f]{1,10})-([0-9a-f]{1,128})")
"""A `next_after`: the expiry and the serial number of the last examined certificate, both in hex."""
_LAST_SECOND: Final = 253_402_300_799  # of the year 9999


class Selection(Page):
    """The order and the filters of a listing."""

    order: Annotated[
        Literal["serial", "expiry"],
        Meta(
            description="`expiry` sorts by expiry date and adds details; for the next page, pass the response's "
            "`next_after` as `after`."
        ),
    ] = "serial"
    state: Annotated[
        Literal["all", "unexpired", "valid", "expired", "revoked"],
        Meta(description="With `order=expiry`: only these certificates. `valid` is neither expired nor revoked."),
    ] = "all"
    name: Annotated[
        String,
        Meta(
            description="With `order=expiry`: only certificates with this text in their common name or a host name, "
            "ignoring case."
        ),
    ] = ""


class ListingOperations(Engine):
    @operation("certs", list=Selection)
    @hints(title="Certificates")
    def list_certificates(self, ctx: Context, body: Selection) -> Later:
        """List the serial numbers of the stored certificates."""
        if body.order == "expiry":  # The details need no further capability: `cert/{serial}` is public.
            return _listing_by_expiry(ctx, body)
        if body.name or body.state != "all":
            raise InvalidRequest("the filters name and state need order=expiry")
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
    serials = await _serials(ctx, CERTIFICATES, page, DETAILED_MAX)
    details: dict[str, Any] = {}
    async for serial in cooperatively(serials, _AT_ONCE):
        stored = find_certificate(ctx.storage, serial)
        if stored is not None:
            details[serial] = raw_json(msgspec.json.encode(_details(stored.certificate)))
    return Response({"keys": list(details), "key_info": details})


async def _serials(ctx: Context, store: SerialStore[Any], page: Page, most: int) -> list[str]:
    wanted = page.limit if 0 < page.limit <= most else most + 1  # One more reveals that there are too many.
    found: list[str] = []
    # The store returns two sorted runs of serial numbers. The page may come from either, so each supplies a whole page.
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


async def _listing_by_expiry(ctx: Context, wanted: Selection) -> Response:
    now = ctx.wall_ns // NANOSECONDS
    name_part = clean_value(wanted.name).lower()
    earliest_expiry = now if wanted.state in ("unexpired", "valid") else 0
    cursor = max(_place_of(wanted.after), Place(earliest_expiry, _BEFORE_ALL_SERIALS))
    store = REVOCATIONS if wanted.state == "revoked" else CERTIFICATES
    found: dict[str, Any] = {}
    examined = 0
    next_after = ""
    async for place in cooperatively(store.by_expiry(ctx.storage, cursor), PIECE_NAMES):
        if place == PAUSE:  # no certificate, only a chance for other requests to run
            continue
        if wanted.state == "expired" and place.expires_at >= now:
            break
        is_page_full = wanted.limit > 0 and len(found) == wanted.limit
        if examined == EXAMINED_MAX or is_page_full:
            next_after = f"{cursor.expires_at:x}-{cursor.serial:x}"
            break
        cursor = place
        examined += 1
        details = _details_if_named(ctx, place.serial, name_part)
        if details and not (wanted.state == "valid" and details["revocation_time"]):
            found[serial_text(place.serial)] = raw_json(msgspec.json.encode(details))
    if not found and not next_after:
        raise NotFound
    return Response({"keys": list(found), "key_info": found, "next_after": next_after})


def _place_of(after: str) -> Place:
    if not after:
        return Place(0, _BEFORE_ALL_SERIALS)
    match = _PLACE.fullmatch(after)
    if match is None or int(match[1], 16) > _LAST_SECOND:
        raise InvalidRequest("with order=expiry, after must be the next_after of the previous page")
    return Place(expires_at=int(match[1], 16), serial=int(match[2], 16))


def _details_if_named(ctx: Context, serial: int, part: str) -> dict[str, Any] | None:
    """Return the details and the state of a certificate; None unless one of its names, in lower case, contains `part`."""
    stored = CERTIFICATES.get(ctx.storage, serial)
    if stored is None:
        return None
    # A search in the raw bytes rules out most certificates without parsing. Dropping zero bytes lets UTF-16 match too.
    if part.isascii() and part.encode() not in stored.der.replace(b"\0", b"").lower():
        return None
    certificate = stored.certificate
    details = _details(certificate)
    names = find(certificate, x509.SubjectAlternativeName)
    hosts = names.get_values_for_type(x509.DNSName) if names else []
    if not any(part in name.lower() for name in (details["common_name"], *hosts)):
        return None
    constraints = find(certificate, x509.BasicConstraints)
    revocation = REVOCATIONS.get(ctx.storage, serial)
    revoked_at = 0
    # A revocation by another CA of the mount is about another certificate with the same serial number.
    if revocation is not None and revocation.authority == stored.authority:
        revoked_at = revocation.revoked_ns // NANOSECONDS
    is_ca = constraints is not None and constraints.ca
    return details | {"is_ca": is_ca, "revocation_time": revoked_at}


def _details(certificate: Certificate) -> dict[str, Any]:
    names = find(certificate, x509.SubjectAlternativeName)
    return {
        "common_name": attribute_of(certificate.subject, NameOID.COMMON_NAME),
        "dns_names": names.get_values_for_type(x509.DNSName)[:_SHOWN_HOSTS_MAX] if names else None,
        "issuer": certificate.issuer.rfc4514_string(),
        **_key_details(certificate),
        "not_after": rfc3339(expiry_of(certificate) * NANOSECONDS),
        "not_before": rfc3339(int(certificate.not_valid_before_utc.timestamp()) * NANOSECONDS),
    }


def _key_details(certificate: Certificate) -> dict[str, Any]:
    try:
        kind = kind_of(supported(certificate.public_key()))
    except (InvalidRequest, *LIBRARY_ERRORS):  # An imported certificate can have any key.
        return {"key_bits": 0, "key_type": "unknown"}
    return {"key_bits": kind.bits or 256, "key_type": kind.type}  # `bits` is 0 for Ed25519, whose keys have 256.
