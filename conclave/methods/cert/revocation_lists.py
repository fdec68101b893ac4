"""Certificate revocation lists (CRLs) of the cert method: pasted, or fetched from an address and refreshed by the leader.

As in Vault, a list is a set of serial numbers that the operator vouches for. Its signature is not checked, and it applies to
every certificate of a chain, whatever its issuer. If a refresh fails, the last list stays in force.

Source: RFC 5280, section 5.
"""

from collections.abc import Iterable, Sequence
from contextlib import aclosing
from datetime import datetime
from typing import Annotated, Final

from cryptography import x509
from msgspec import Meta, Struct
lazy from asn1crypto.crl import CertificateList

from conclave.methods.cert.certificates import UNREADABLE
from conclave.sdk import (
    MULTILINE,
    Collection,
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Response,
    Step,
    Storage,
    Unavailable,
    hints,
    operation,
)
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.connectors.http_client import HttpClients, check_address
from conclave.sdk.connectors.retries import with_retries
from conclave.sdk.formats import NANOSECONDS, TextError, pem, rfc3339, shown_address
from conclave.sdk.x509 import Certificate

LISTS_MAX: Final = 64
"""Limit of the lists of a mount; each login looks at all of them."""
SERIALS_MAX: Final = 20_000
"""Limit of the entries of a list, which is one record."""
LENIENT_BYTES_MAX: Final = 512 * 1024
"""Limit of a list that the slow, lenient parser reads."""
REFRESH_SECONDS_MIN: Final = 60
REFRESH_SECONDS_MAX: Final = 3600
"""A list is fetched when it expires, or after this time."""
_LIST_FIELDS: Final = 3
_SIGNED_FIELDS: Final = 7
"""How many fields RFC 5280 gives a list, and its signed part, including the optional ones."""


class RevocationList(Struct, frozen=True, array_like=True):
    """A stored list. New fields come last, with defaults.

    Attributes:
        serials: decimal numbers, each between spaces, as in " 12 345 ". One string loads much faster than a set.
        url: its source; empty for a pasted list.
        issued_seconds: its `thisUpdate`.
        expires_seconds: its `nextUpdate`; 0 if it has none.
    """

    serials: str
    url: str
    issued_seconds: int
    expires_seconds: int


LISTS: Final = Collection("crls/{name}", "crls", RevocationList, str.lower)


class WriteList(Struct):
    """The fields of a list; one of them is required."""

    crl: Annotated[str, Meta(description="The list, as PEM."), MULTILINE] = ""
    url: Annotated[str, Meta(description="Address from which the list is fetched, now and regularly.")] = ""


class RevocationListOperations(Engine):
    """The paths below `crls/`."""

    @operation("crls/{name}", update=WriteList)
    @hints(edits=False)
    async def write_list(self, ctx: MountContext, name: str, body: WriteList) -> Step:
        """Create or replace a certificate revocation list, from either `crl` or `url`."""
        if bool(body.crl) == bool(body.url):
            raise InvalidRequest("one of 'crl' or 'url' must be provided")
        if body.crl:
            found = await ctx.in_thread(lambda: _read(body.crl.encode(), ""))
        else:
            check_address(body.url, "url")
            try:
                found = await _fetched(ctx, body.url.strip(), issued_seconds_min=0)
            except Unavailable as error:
                raise InvalidRequest(f"failed to fetch CRL: {error}") from None

        def write(step: MountContext) -> Response:
            if not step.storage.exists(LISTS.path(name)) and len(step.storage.list("crls")) >= LISTS_MAX:
                raise InvalidRequest(f"a mount has at most {LISTS_MAX} CRLs")
            step.storage.put(LISTS.path(name), found)
            schedule_refresh(step, LISTS.path(name), found)
            health_of(step, self.type).forget(LISTS.path(name))  # Earlier failures were those of the old list.
            return Response()

        return write

    @operation("crls/{name}", read=True)
    def read_list(self, ctx: Context, name: str) -> Response:
        """Return the serial numbers of a certificate revocation list."""
        found = _stored(ctx, name)
        source = {"url": found.url, "valid_until": rfc3339(found.expires_seconds * NANOSECONDS)} if found.url else None
        return Response({"cdp": source, "serials": {serial: {} for serial in found.serials.split()}})

    @operation("crls/{name}", delete=True)
    def delete_list(self, ctx: MountContext, name: str) -> Response:
        """Delete a certificate revocation list."""
        _stored(ctx, name)
        ctx.storage.delete(LISTS.path(name))
        ctx.unschedule(LISTS.path(name))
        health_of(ctx, self.type).forget(LISTS.path(name))
        return Response()

    list_lists = LISTS.lister("List the certificate revocation lists.")

    async def run_task(self, ctx: MountContext, task: str) -> Step | None:
        """Fetch a list again; the task's name is its storage path."""
        before = ctx.storage.get(task, RevocationList)
        if before is None or not before.url:
            return None
        with health_of(ctx, self.type).watching(task):  # It notes a failure for `sys/health`, and raises it again.
            found = await _fetched(ctx, before.url, issued_seconds_min=before.issued_seconds)

        def keep(step: MountContext) -> Response:
            # An operator may have replaced or deleted the list during the fetch. That change wins.
            if step.storage.get(task, RevocationList) == before:
                if found != before:
                    step.storage.put(task, found)
                schedule_refresh(step, task, found)
            return Response()

        return keep


def is_revoked(storage: Storage, chain: Sequence[Certificate]) -> bool:
    """Whether a list of the mount has the serial number of a certificate in the chain."""
    lists = (storage.recall(LISTS.path(name), RevocationList) for name in storage.list("crls"))
    return any(f" {each.serial_number} " in found.serials for found in lists if found is not None for each in chain)


def schedule_refresh(step: MountContext, path: str, found: RevocationList) -> None:
    """Schedule the next fetch of a list, if it has an address."""
    if not found.url:
        step.unschedule(path)
        return
    left_seconds = found.expires_seconds - step.wall_ns // NANOSECONDS
    pause_seconds = min(max(left_seconds, REFRESH_SECONDS_MIN), REFRESH_SECONDS_MAX)
    step.schedule(path, step.now_ns + pause_seconds * NANOSECONDS, target=path)


async def _fetched(ctx: Context, url: str, *, issued_seconds_min: int) -> RevocationList:
    """Return the list at an address, or raise `Unavailable`; also if it was issued before `issued_seconds_min`."""
    async with aclosing(HttpClients()) as clients:
        reply = await with_retries(lambda: clients.call("GET", url), is_idempotent=True)
    if not reply.is_success:
        raise Unavailable(f"{shown_address(url)}: {reply.status} {reply.reason}")
    try:
        found = await ctx.in_thread(lambda: _read(reply.body, url))
    except InvalidRequest as error:
        raise Unavailable(f"{shown_address(url)}: {error}") from None
    if found.issued_seconds < issued_seconds_min:
        raise Unavailable(f"{shown_address(url)}: the list is older than the stored one")
    return found


def _read(content: bytes, url: str) -> RevocationList:
    """Return the list in a PEM or DER file, or raise `InvalidRequest`."""
    try:
        # A pasted list is always PEM. A fetched one may be DER, which starts with the tag of a SEQUENCE.
        is_der = url and content.startswith(b"\x30")
        der = content if is_der else pem.der_of(pem.revocation_list(content, "crl"))
        try:
            return _strict(der, url)
        except UNREADABLE:
            return _lenient(der, url)
    except TextError as error:
        raise InvalidRequest(f"failed to parse CRL: {error.problem}") from None
    except (AttributeError, OverflowError, RecursionError, *UNREADABLE):
        raise InvalidRequest("failed to parse CRL: it is corrupt") from None


def _strict(der: bytes, url: str) -> RevocationList:
    crl = x509.load_der_x509_crl(der)
    serials = (entry.serial_number for entry in crl)
    return _record(serials, len(crl), url, crl.last_update_utc, crl.next_update_utc)


def _lenient(der: bytes, url: str) -> RevocationList:
    """Read a list that is not strict DER, or is of version 1."""
    if len(der) > LENIENT_BYTES_MAX:
        raise InvalidRequest(f"a CRL that is not strict DER has at most {LENIENT_BYTES_MAX} bytes")
    crl = CertificateList.load(der, strict=True)
    signed = crl["tbs_cert_list"]
    # The parser does not reject a field that it cannot place, but appends it as an extra one. If that happened to the
    # entries, the list would seem to revoke nothing.
    if (len(crl), len(signed)) != (_LIST_FIELDS, _SIGNED_FIELDS):
        raise ValueError("it has unknown fields")
    entries = signed["revoked_certificates"]
    serials = (int(entry["user_certificate"].native) for entry in entries)
    return _record(serials, len(entries), url, signed["this_update"].native, signed["next_update"].native)


def _record(serials: Iterable[int], count: int, url: str, issued: datetime, expires: datetime | None) -> RevocationList:
    if count > SERIALS_MAX:
        raise InvalidRequest(f"a CRL has at most {SERIALS_MAX} entries; use OCSP for more")
    text = " ".join(map(str, serials))
    return RevocationList(
        serials=f" {text} ",
        url=url,
        issued_seconds=int(issued.timestamp()),
        expires_seconds=int(expires.timestamp()) if expires else 0,
    )


def _stored(ctx: Context, name: str) -> RevocationList:
    found = LISTS.get(ctx, name)
    if found is None:
        raise InvalidRequest(f"no such CRL {name[:200].lower()}")
    return found
