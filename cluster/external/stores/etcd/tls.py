"""Reads the TLS files for the connections to etcd, and finds out which TLS setting makes a connection fail.

The connections themselves use gRPC. A *member* here is one server of the etcd cluster.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from conclave.cluster.external.stores.etcd.settings import EtcdSettings
from conclave.cluster.external.stores.store import StoreMisconfigured
from conclave.formats import pem
from conclave.formats.client_tls import KeyPairError, Tls, TlsError, https_context
from conclave.formats.text import TextError, read_file

HANDSHAKE_SECONDS_MAX: Final = 1.0
_REJECTIONS: Final = ("CERTIFICATE", "UNKNOWN_CA", "HANDSHAKE_FAILURE")
"""Parts of OpenSSL's names for the alerts about a client's certificate."""
_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
"""The first bytes that a client of HTTP/2 sends: a fixed text, and an empty SETTINGS frame (RFC 9113, section 3.4)."""


class TlsFiles(NamedTuple):
    """PEM texts; empty if there is none."""

    authorities: str = ""
    chain: str = ""
    key: str = ""

    def context(self) -> ssl.SSLContext:
        """Return a context that verifies and presents the same certificates as gRPC."""
        own = self.chain + self.key if self.chain else None
        return https_context(Tls(authorities=self.authorities or None, certificate=own, protocols=("h2",)))


def read_files(settings: EtcdSettings) -> TlsFiles:
    """Read and check the files. Without `tls_ca_file`, the system's authorities are used instead of gRPC's own list.

    Raises:
        StoreMisconfigured: one cannot be used.
    """
    authorities = settings.tls_ca_file or ssl.get_default_verify_paths().cafile or ""
    files = TlsFiles(
        authorities=_read("tls_ca_file", authorities, pem.certificates),
        chain=_read("tls_cert_file", settings.tls_cert_file, pem.certificates),
        key=_read("tls_key_file", settings.tls_key_file or settings.tls_cert_file, pem.private_key),
    )
    try:
        files.context()
    except TlsError as error:
        if isinstance(error, KeyPairError) and error.reason in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise StoreMisconfigured("tls_key_file: the key belongs to another certificate") from None
        raise StoreMisconfigured("tls_ca_file, tls_cert_file or tls_key_file is damaged") from None
    return files


def _read(setting: str, path: str, parse: Callable[[bytes, str], str]) -> str:
    try:
        return parse(read_file(Path(path)), setting) if path else ""
    except TextError as error:
        raise StoreMisconfigured(f"{setting}: {error.problem}") from None


async def handshake_problem(url: str, files: TlsFiles) -> str:
    """Return a message about the TLS setting that keeps this node from connecting to a member; empty if there is none.

    gRPC reports most wrong settings as a closed socket, just as it reports a member that restarts. So this function makes a
    TLS handshake of its own. It does so even for an `http://` address, to find out whether the member expects TLS.
    """
    is_https = url.startswith("https://")
    try:
        await _handshake(url, files.context())
    except ssl.SSLCertVerificationError as error:
        cause = "it is for another host" if "mismatch" in error.verify_message else error.verify_message
        problem = f"etcd's certificate is not trusted: {cause}; check tls_ca_file and the address"
    except OSError as error:
        if not _rejects_client_certificate(error):  # The member is unreachable, or does not use TLS.
            is_plain = is_https and await _serves_without_tls(url)
            return "etcd does not use TLS; write its address with http://" if is_plain else ""
        problem = "etcd requires a client certificate that it trusts; check tls_cert_file and tls_key_file"
    else:
        problem = ""
    # In all remaining cases, the member has responded with TLS.
    return problem if is_https else "etcd uses TLS; write its address with https://"


def _rejects_client_certificate(error: OSError) -> bool:
    return isinstance(error, ssl.SSLError) and any(part in (error.reason or "") for part in _REJECTIONS)


async def _serves_without_tls(url: str) -> bool:
    parts = urlsplit(url)
    with contextlib.suppress(OSError, asyncio.IncompleteReadError):
        async with asyncio.timeout(HANDSHAKE_SECONDS_MAX):
            reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
            with contextlib.closing(writer):
                writer.write(_HTTP2_PREFACE)
                # A frame of HTTP/2 starts with its length in three bytes. A server's first frame is short, so the first
                # two are zero. No record of TLS starts like that.
                frame_start = await reader.readexactly(4)
                return frame_start.startswith(b"\0\0")
    return False


async def _handshake(url: str, context: ssl.SSLContext) -> None:
    parts = urlsplit(url)
    async with asyncio.timeout(HANDSHAKE_SECONDS_MAX):
        reader, writer = await asyncio.open_connection(parts.hostname, parts.port, ssl=context)
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(HANDSHAKE_SECONDS_MAX / 4):
                await reader.read(1)  # In TLS 1.3, a client's certificate is rejected after the handshake.
    finally:
        writer.transport.abort()
