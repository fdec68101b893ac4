"""Gets a cluster's CA certificates for a client that knows only the fingerprint of one of them, the *pinned* CA.

Requests here carry no credentials, because their server is not verified yet.
"""

import hashlib
import re
import ssl
from contextlib import suppress
from typing import Final

from conclave.client.api import Client
from conclave.client.errors import Rejected, ServerError, UsageError
from conclave.client.settings import Settings

_CERTIFICATE: Final = r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----"


def parse_fingerprint(text: str) -> str:
    """Return a fingerprint in its usual spelling, or raise `UsageError`."""
    digits = text.strip().lower().removeprefix("sha256:").replace(":", "")
    if not re.fullmatch("[0-9a-f]{64}", digits):
        raise UsageError('A fingerprint is "sha256:" and 64 hex digits; `conclave operator tls status` shows it')
    return f"sha256:{digits}"


def by_fingerprint(bundle: str) -> dict[str, str]:
    """Return each certificate of a PEM text. It is encoded again, so that TLS gets exactly the bytes that were hashed."""
    found = {}
    for block in re.findall(_CERTIFICATE, bundle):
        with suppress(ValueError):
            der = ssl.PEM_cert_to_DER_cert(block)
            found[f"sha256:{hashlib.sha256(der).hexdigest()}"] = ssl.DER_cert_to_PEM_cert(der)
    return found


def fetch_ca(settings: Settings, fingerprint: str) -> str:
    """Return all CAs of a cluster in PEM, the pinned one first, or raise `ServerError`."""
    # The first request does not verify the server, so only the CA that matches the fingerprint can be trusted.
    pinned = _published(anonymous(settings, ca_pem=None)).get(fingerprint)
    if pinned is None:
        raise ServerError(
            f"{settings.shown_address} has no CA with this fingerprint: it belongs to another cluster, "
            "its CA was replaced, or somebody intercepts the connection"
        )
    # The second request verifies the server with the pinned CA, so all CAs in its response can be trusted.
    verified = _published(anonymous(settings, ca_pem=pinned))
    return "".join(({fingerprint: pinned} | verified).values())


def anonymous(settings: Settings, ca_pem: str | None) -> Client:
    """Return a client without credentials.

    Args:
        ca_pem: the only CAs that it trusts. With "", it trusts those of the system. With None, it accepts any server.
    """
    bare = Settings(
        settings.address,
        ca_cert_text=ca_pem or "",
        is_tls_checked=ca_pem is not None,
        client_cert=settings.client_cert,
        client_key=settings.client_key,
        tls_server_name=settings.tls_server_name,
        timeout_seconds=settings.timeout_seconds,
        proxy_variables=settings.proxy_variables,
        are_redirects_followed=False,
    )
    return Client(bare)


def _published(client: Client) -> dict[str, str]:
    """Return the CAs that a server publishes, in PEM, by their fingerprints."""
    try:
        data = client.fetch("GET", "sys/tls/ca").get("data")
    except Rejected as error:
        if error.status not in (403, 404):
            raise
        raise ServerError(f"{client.settings.shown_address} has no CA of its own; use -ca-cert") from error
    return by_fingerprint(str(data.get("certificates"))) if isinstance(data, dict) else {}
