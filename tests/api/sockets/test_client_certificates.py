"""Client certificates, with Python's `ssl` as the client, in memory."""

import ssl
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from conclave.api.sockets.tls import TlsFiles, TlsSettings, new_context
from tests.support.certificates import CA, LOOPBACK, Holder, issue

ROOT = issue("CN=Root", None, CA)
SERVER = issue("CN=server", ROOT, LOOPBACK)
STRANGE = issue("CN=Strange", None, CA)
CLIENT = issue("CN=web", STRANGE)


def listener(authorities: str = "", **settings: Any) -> ssl.SSLContext:
    return new_context(TlsSettings("", "", **settings), TlsFiles(SERVER.pem, SERVER.key_pem, authorities), lambda: True)


def caller(directory: Path, *chain: Holder) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=ROOT.pem)
    if chain:
        context.load_cert_chain(chain[0].save(directory / "client.pem", *chain[1:]))
    return context


class Pair:
    """Both ends of a connection after the handshake."""

    def __init__(self, server: ssl.SSLContext, client: ssl.SSLContext, session: ssl.SSLSession | None = None) -> None:
        self.to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = client.wrap_bio(to_client, self.to_server, server_hostname="127.0.0.1", session=session)
        self.server: Any = server.wrap_bio(self.to_server, to_client, server_side=True)
        for end in (self.client, self.server) * 3:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
        self.server.write(b"ready")
        assert self.client.read() == b"ready"


@pytest.mark.parametrize("version", ["tls12", "tls13"])
@pytest.mark.parametrize("chain", [(), (CLIENT,), (CLIENT, STRANGE)], ids=len)
def test_any_chain_is_passed_on_also_if_the_client_tries_to_resume(
    tmp_path: Path, version: str, chain: tuple[Holder]
) -> None:
    contexts = listener(max_version=version), caller(tmp_path, *chain)

    first = Pair(*contexts)
    second = Pair(*contexts, first.client.session)

    assert not second.client.session_reused
    assert first.server.client_certificates == second.server.client_certificates == tuple(each.der for each in chain)


def test_configured_authorities_exclude_other_certificates(tmp_path: Path) -> None:
    assert Pair(listener(STRANGE.pem), caller(tmp_path, CLIENT)).server.client_certificates == (CLIENT.der,)
    assert Pair(listener(ROOT.pem), caller(tmp_path)).server.client_certificates == ()
    with pytest.raises(ssl.SSLError, match="verify failed"):
        Pair(listener(ROOT.pem), caller(tmp_path, CLIENT))
    with pytest.raises(ssl.SSLError, match="verify failed"):
        Pair(listener(require_and_verify_client_cert=True), caller(tmp_path, CLIENT))


def test_the_listeners_versions_and_cipher_suites_apply(tmp_path: Path) -> None:
    old = caller(tmp_path)
    old.maximum_version = ssl.TLSVersion.TLSv1_2

    pair = Pair(listener(cipher_suites=("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",)), old)

    assert pair.server.cipher()[0] == "ECDHE-ECDSA-CHACHA20-POLY1305"
    with pytest.raises(ssl.SSLError, match="unsupported protocol"):
        Pair(listener(min_version="tls13"), old)


@pytest.mark.parametrize("disable_client_certs", [False, True])
@pytest.mark.parametrize("version", ["tls12", "tls13"])
def test_only_the_named_key_exchanges_are_accepted(tmp_path, version, disable_client_certs):
    names = ("CurveP384", "CurveP256", "CurveP384")
    context = listener(key_exchange_preferences=names, max_version=version, disable_client_certs=disable_client_certs)
    welcome, other = caller(tmp_path), caller(tmp_path)
    welcome.set_groups("X25519:P-256")
    other.set_groups("X25519")

    assert Pair(context, welcome).client.group() in {"secp256r1", "prime256v1"}
    with pytest.raises(ssl.SSLError, match=r"(?i)no.(shared.cipher|suitable.key.share)"):
        Pair(context, other)


def test_a_cipher_suite_that_uses_none_of_the_key_exchanges_is_rejected():
    with pytest.raises(ValueError, match="TLS_RSA_WITH_AES_256_GCM_SHA384 would bypass"):
        listener(key_exchange_preferences=("X25519",), cipher_suites=("TLS_RSA_WITH_AES_256_GCM_SHA384",))


def test_an_unknown_key_exchange_is_named():
    with pytest.raises(ValueError, match="tls_key_exchange_preferences: 'P-256' is none of CurveP256, "):
        listener(key_exchange_preferences=("P-256",))


@pytest.mark.parametrize("piece_bytes", [3, 1000, 100_000])
def test_records_may_arrive_in_any_pieces(tmp_path: Path, piece_bytes: int) -> None:
    pair, sent, received = Pair(listener(), caller(tmp_path)), Random(1).randbytes(40_000), b""
    pair.client.write(sent)
    wire = pair.to_server.read()

    for start in range(0, len(wire), piece_bytes):
        pair.to_server.write(wire[start : start + piece_bytes])
        with suppress(ssl.SSLWantReadError):
            while pair.to_server.pending or pair.server.pending():
                received += pair.server.read(1 << 18)

    assert received == sent


def test_closing_waits_for_the_clients_confirmation(tmp_path: Path) -> None:
    pair = Pair(listener(), caller(tmp_path))

    with pytest.raises(ssl.SSLWantReadError):
        pair.server.unwrap()
    assert pair.client.read() == b""
    pair.client.unwrap()
    pair.server.unwrap()

    assert pair.server.read(1 << 18) == b""
