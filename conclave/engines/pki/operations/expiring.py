"""The expiring certificates of a mount, for `sys/reports`. Revoked ones are left out; so are expired ones, except issuers.

Certificates are public, so a token that may list them needs no further capability.

`_issued` and `_issuers` are the `find` functions of `Certificates` (`sdk/engine/reports.py`). Each certificate has a
*position*, a text that orders it, and `start` is the position at which a page of the report begins. They yield None for a
piece of work without a result, so that the caller can let other requests run.
"""

import re
from collections.abc import Iterator
from typing import Final

from cryptography.x509.oid import NameOID

from conclave.engines.pki.encoding.formats import serial_text
from conclave.engines.pki.encoding.names import attribute_of
from conclave.engines.pki.store.catalog import catalog_of
from conclave.engines.pki.store.inventory import CERTIFICATES, PAUSE, REVOCATIONS, Place
from conclave.sdk import InvalidRequest, Storage
from conclave.sdk.engine.reports import Certificates, Expiring
from conclave.sdk.formats import NANOSECONDS

_POSITION: Final = re.compile(r"([0-2][0-9a-f]{9})-([0-9a-f]{1,128})")
"""The position of an issued certificate: its expiry in seconds since 1970, and its serial number, both in hex."""


def _issued(storage: Storage, start: str, now_ns: int, until_ns: int) -> Iterator[Expiring | None]:
    # `by_expiry` excludes the place `after` itself. So each serial number here is one below the first that is wanted.
    after = Place(expires_at=now_ns // NANOSECONDS, serial=-1)
    if start:
        match = _POSITION.fullmatch(start)
        if match is None:
            raise InvalidRequest("after must be the `next` of the previous page")
        after = max(after, Place(expires_at=int(match[1], 16), serial=int(match[2], 16) - 1))
    of_issuers = {issuer.der for issuer in catalog_of(storage).issuers.values()}  # `_issuers` reports these.
    for place in CERTIFICATES.by_expiry(storage, after):
        if place.expires_at * NANOSECONDS > until_ns:
            return
        stored = None if place == PAUSE else CERTIFICATES.get(storage, place.serial)
        if stored is None:
            yield None
            continue
        revocation = REVOCATIONS.get(storage, place.serial)
        # A revocation of the same serial number under another authority is about another certificate.
        is_revoked = revocation is not None and revocation.authority == stored.authority
        if stored.der in of_issuers or is_revoked:
            yield None
        else:
            name = attribute_of(stored.certificate.subject, NameOID.COMMON_NAME)
            position = f"{place.expires_at:010x}-{place.serial:x}"
            yield Expiring(position, serial_text(place.serial), name, place.expires_at * NANOSECONDS)


def _issuers(storage: Storage, start: str, _now_ns: int, until_ns: int) -> Iterator[Expiring | None]:
    for issuer_id, issuer in sorted(catalog_of(storage).issuers.items()):
        expires_ns = issuer.not_after * NANOSECONDS
        if issuer_id >= start and expires_ns <= until_ns and not issuer.revoked_ns:
            yield Expiring(issuer_id, issuer_id, attribute_of(issuer.subject, NameOID.COMMON_NAME), expires_ns)
        else:
            yield None


ISSUED: Final = Certificates(area="cert/", listings=("certs",), find=_issued)
ISSUERS: Final = Certificates(area="issuer/", listings=("certs", "issuers"), find=_issuers)
