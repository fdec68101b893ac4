"""TLS that requests a certificate from each client, and leaves the decision about it to the auth methods.

Python's `ssl` aborts the handshake if it does not trust a client's certificate. A listener cannot know the trusted ones: they
are in the encrypted storage, and clients with other certificates must still be served. So pyOpenSSL runs these connections,
behind the part of `ssl`'s interface that event loops use. The handshake always proves that the client has the private key.

pyOpenSSL costs some microseconds for each request. So while no auth method reads certificates, `ssl` runs the connections.
A listener with CAs of its own always uses pyOpenSSL: a client chooses its certificate by the names of these CAs, and `ssl`
cannot send them.

Sessions of pyOpenSSL cannot be resumed. A session ticket would keep only the first certificate of the client's chain, and
would add a quarter to the cost of a handshake.

Source: RFC 8446, sections 4.4.2 (certificates) and 5.1 (records).
"""

import os
import ssl
from collections.abc import Callable
from typing import Any, Final, cast

from cryptography.hazmat.bindings.openssl.binding import Binding
from OpenSSL import SSL, crypto

from conclave.formats.client_tls import NO_LOGIN_PROTOCOL
from conclave.formats.pem import as_file

CHAIN_BYTES_MAX: Final = 32 * 1024
"""A larger chain counts as none. Standbys send the chain to the leader with each request."""
NAMED_AUTHORITIES_MAX: Final = 200
"""With more CAs, none is named: the names must fit into one message of the handshake."""
_VERIFY_ERRORS: Final = {code: name for name, code in vars(SSL.X509VerificationCodes).items() if name[:4] == "ERR_"}
_NO_LOGIN: Final = NO_LOGIN_PROTOCOL.encode()
"""A client offers this ALPN protocol if its certificate is only meant to pass the listener. No auth method then sees it."""
_MODE_NO_AUTO_CHAIN: Final = 8
"""OpenSSL's `SSL_MODE_NO_AUTO_CHAIN`: it does not complete the server's chain from the trusted certificates."""
_HEADER_BYTES: Final = 5
"""The header of a TLS record: its type (1 byte), the version (2), and the length of its body (2)."""
_PLAINTEXT_BYTES_MAX: Final = 16 * 1024
_OUTPUT_BYTES: Final = 32 * 1024


class RequestingContext(ssl.SSLContext):
    """A server's context. Configure it as usual, then call `prepare`."""

    _context: SSL.Context
    _is_wanted: Callable[[], bool]

    def prepare(
        self, certificates: str, key: str, authorities: str, groups: str, is_wanted: Callable[[], bool]
    ) -> None:
        """Apply the current settings to future connections.

        Args:
            certificates: the server's chain, as PEM.
            key: its private key, as PEM.
            authorities: CAs that must have issued a client's certificate, as PEM. Without any, every certificate
                passes; with `CERT_REQUIRED`, every one fails.
            groups: the allowed key exchanges, as for `set_groups`; empty for the default.
            is_wanted: tells whether the next connection must provide the client's certificates.

        Raises:
            ValueError: OpenSSL rejects one of them.
        """
        context = SSL.Context(SSL.TLS_SERVER_METHOD)
        context.set_min_proto_version(self.minimum_version)
        context.set_max_proto_version(self.maximum_version)
        context.set_options(self.options | ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET)
        context.set_mode(SSL.MODE_RELEASE_BUFFERS)
        context.set_session_id(b"conclave")
        context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
        context.set_alpn_select_callback(
            lambda _, offered: _NO_LOGIN if _NO_LOGIN in offered else SSL.NO_OVERLAPPING_PROTOCOLS
        )
        try:
            context.set_cipher_list(":".join(cipher["name"] for cipher in self.get_ciphers()).encode())
            if groups:
                _set_groups(context, groups)
            with as_file(certificates) as chain_file, as_file(key) as key_file:
                context.use_certificate_chain_file(chain_file)
                context.use_privatekey_file(key_file)
            _request_certificate(context, authorities, is_required=self.verify_mode is ssl.CERT_REQUIRED)
        except SSL.Error as error:
            raise ValueError(f"OpenSSL rejects the TLS settings: {error}") from error
        self._context = context
        # Only pyOpenSSL can send the names of the listener's CAs, so with CAs it runs every connection.
        self._is_wanted = (lambda: True) if authorities else is_wanted

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *more: Any, **named: Any) -> ssl.SSLObject:
        """Return the server's side of a new connection; the event loop calls this."""
        if not self._is_wanted():
            return super().wrap_bio(incoming, outgoing, *more, **named)
        return cast("ssl.SSLObject", Session(SSL.Connection(self._context), incoming, outgoing))


def _set_groups(context: Any, groups: str) -> None:
    """Call OpenSSL itself, because pyOpenSSL can set only a single curve."""
    if not Binding.lib.SSL_CTX_set1_curves_list(context._context, groups.encode()):  # noqa: SLF001  (it has no public handle)
        raise SSL.Error(f"unknown key exchange in {groups}")


def _request_certificate(context: SSL.Context, authorities: str, *, is_required: bool) -> None:
    mode = SSL.VERIFY_PEER | (SSL.VERIFY_FAIL_IF_NO_PEER_CERT if is_required else 0)
    if authorities:
        with as_file(authorities) as file:
            context.load_verify_locations(file)
            if authorities.count("-----BEGIN") <= NAMED_AUTHORITIES_MAX:
                context.load_client_ca(os.fsencode(file))
    else:
        context.set_mode(_MODE_NO_AUTO_CHAIN)  # Each handshake would search the empty store for the server's issuer.
    # With this flag, a trusted CA need not be a self-signed root.
    cast("crypto.X509Store", context.get_cert_store()).set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
    if authorities or is_required:
        context.set_verify(mode, _note_verdict)
    else:  # The handshake accepts every certificate, and the auth methods decide.
        context.set_verify(mode, lambda *_: True)


def _note_verdict(connection: SSL.Connection, _certificate: object, code: int, _depth: int, is_valid: int) -> bool:
    """Keep the reason why OpenSSL rejects a certificate, which its error lacks; `Session.do_handshake` reports it."""
    if not is_valid:
        # ERR_CERT_HAS_EXPIRED becomes "certificate has expired".
        words = _VERIFY_ERRORS.get(code, f"ERR_{code}").lower().split("_")[1:]
        connection.set_app_data(" ".join("certificate" if word == "cert" else word for word in words))
    return bool(is_valid)


class Session:
    """One connection, with the methods of `ssl.SSLObject` that event loops call.

    OpenSSL gets one record at a time. All unread input stays in `incoming`, where the event loop sees and limits it.

    Attributes:
        client_certificates: the client's certificate and the rest of its chain, as DER; set by the handshake.
    """

    def __init__(self, connection: SSL.Connection, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> None:
        connection.set_accept_state()
        self._connection = connection
        self._incoming = incoming
        self._outgoing = outgoing
        self._missing_bytes = 0  # of the current record
        self._has_ended = False
        self.client_certificates: tuple[bytes, ...] = ()

    def do_handshake(self) -> None:
        """Continue the handshake; raises `ssl.SSLWantReadError` until it is complete."""
        try:
            while not self._advance_handshake():
                pass
        except SSL.Error as error:
            raise _failure(error, self._connection.get_app_data()) from None
        finally:
            self._give_output()
        self.client_certificates = self._chain()

    def _advance_handshake(self) -> bool:
        """Pass on more input, and tell whether the handshake is complete; raises like `_take_input`."""
        self._take_input()
        try:
            self._connection.do_handshake()
        except SSL.WantReadError:
            return False
        return True

    def read(self, bytes_max: int) -> bytes:
        """Return the content of the next record; empty after the client's `close_notify`."""
        assert bytes_max >= _PLAINTEXT_BYTES_MAX, "a record is read at once"
        while not self._has_ended:
            self._take_input()
            try:
                return self._connection.recv(_PLAINTEXT_BYTES_MAX)
            except SSL.WantReadError:
                self._give_output()
            except SSL.ZeroReturnError:
                self._has_ended = True
            except SSL.Error as error:
                raise _failure(error) from None
        return b""

    def write(self, data: bytes) -> int:
        """Encrypt the beginning of `data`, and return the number of bytes that were taken."""
        try:
            count = self._connection.send(data)
        except SSL.Error as error:
            raise _failure(error) from None
        self._give_output()
        return count

    def unwrap(self) -> None:
        """Send `close_notify`; raises `ssl.SSLWantReadError` until the client's has arrived."""
        if not self._connection.get_shutdown() & SSL.SENT_SHUTDOWN:
            try:
                self._connection.shutdown()
            except SSL.Error as error:
                raise _failure(error) from None
            self._give_output()
        while self.read(_PLAINTEXT_BYTES_MAX):
            pass

    def pending(self) -> int:
        """Return the number of decrypted, unread bytes: none, because `read` returns whole records."""
        return 0

    def cipher(self) -> tuple[str | None, str | None, int | None]:
        """Return the name, the protocol version and the strength of the cipher suite."""
        connection = self._connection
        return connection.get_cipher_name(), connection.get_cipher_version(), connection.get_cipher_bits()

    def compression(self) -> None:
        """Return None: compression is off."""

    def getpeercert(self) -> None:
        """Return None: `ssl` describes only certificates that it has verified itself."""

    def _take_input(self) -> None:
        """Pass the received part of one record to OpenSSL.

        Raises:
            ssl.SSLWantReadError: there is nothing to pass on. The event loop calls again when more has arrived.
        """
        header = b""
        if not self._missing_bytes and self._incoming.pending >= _HEADER_BYTES:
            header = self._incoming.read(_HEADER_BYTES)
            self._missing_bytes = int.from_bytes(header[3:])  # The header ends with the length of the body.
        body = self._incoming.read(self._missing_bytes)
        if not (header or body):
            raise ssl.SSLWantReadError
        self._missing_bytes -= len(body)
        self._connection.bio_write(header + body)

    def _give_output(self) -> None:
        """Move all of OpenSSL's output to `outgoing`, from where the event loop sends it."""
        try:
            # After a piece of the full size, there may be more.
            while self._outgoing.write(self._connection.bio_read(_OUTPUT_BYTES)) == _OUTPUT_BYTES:
                pass
        except SSL.WantReadError:
            pass  # There is no more output.

    def _chain(self) -> tuple[bytes, ...]:
        leaf = self._connection.get_peer_certificate()
        if leaf is None or self._connection.get_alpn_proto_negotiated() == _NO_LOGIN:
            return ()
        others = self._connection.get_peer_cert_chain() or ()
        chain = tuple(crypto.dump_certificate(crypto.FILETYPE_ASN1, each) for each in (leaf, *others))
        return chain if sum(map(len, chain)) <= CHAIN_BYTES_MAX else ()


def _failure(error: SSL.Error, verdict: str | None = None) -> ssl.SSLError:
    """Convert an error of pyOpenSSL into the type that event loops expect. `verdict` comes from `_note_verdict`."""
    stack = error.args[0] if error.args else None
    if stack and isinstance(stack, list):  # OpenSSL's errors, each as a tuple of library, function and reason
        *_, reason = stack[-1]
    else:
        reason = repr(error)
    return ssl.SSLError(ssl.SSL_ERROR_SSL, f"{reason}: {verdict}" if verdict else reason)
