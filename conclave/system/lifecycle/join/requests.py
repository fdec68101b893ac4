"""Requests to another node's API: to join its cluster, or to exchange addresses.

A join takes two requests. `fetch_challenge` fetches a *challenge* that only a holder of the unseal key can decrypt. From
that, the caller computes a *proof* (`core/seal/join_proofs.py`). `send_proof` sends the proof and the node's certificate
request, and returns the node's membership.

`exchange_addresses` is for two members that have both moved, so that neither knows the other's cluster address
(`cluster/node/discovery.py`).

Requests are plain HTTP/1.1 in a thread, with limits for every wait and size. Their TLS settings are those of `retry_join` or
`operator raft join`.

If an `http://` address turns out to serve TLS, the request is repeated with HTTPS. By then, it has been sent unencrypted. So
only the first request of a join or an exchange does this, because it contains no secret. Nothing ever falls back from HTTPS
to HTTP.

Source: Vault's pages "Integrated storage" and "sys/storage/raft".
"""

import asyncio
import base64
import contextlib
import os
import ssl
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct, structs

from conclave.client.errors import Unreachable
from conclave.client.settings import Settings
from conclave.cluster.errors import SignedAddressRejected
from conclave.cluster.replica import Discovery, JoinRequest, JoinTicket
from conclave.formats.client_tls import Tls, https_context
from conclave.formats.pem import certificates
from conclave.storage.barrier.seal import SealConfig
from conclave.storage.errors import Corrupt
lazy from conclave.client.connection import HttpRequest, Transport

REQUEST_SECONDS_MAX: Final = 15.0
"""Time limit of one response; longer than a leader needs to admit a member."""
EXCHANGE_SECONDS_MAX: Final = 3.0
"""The same for an exchange of addresses, which writes nothing."""
RESPONSE_BYTES_MAX: Final = 1 << 20
"""The largest accepted response; the membership of many nodes takes a few kilobytes."""
REASON_CHARACTERS_MAX: Final = 500
"""Limit of the reason of a failure, which may contain another node's response."""
NOT_TRUSTED: Final = (
    "the certificate of {address} is not trusted ({reason}); name the authority that signed it: "
    "-leader-ca-cert, leader_ca_cert, or leader_ca_cert_file in retry_join"
)
WRONG_NAME: Final = (
    "the certificate of {address} is not valid for this name or address: add it to the certificate (subjectAltName), "
    "or set leader_tls_servername to a name that is in it"
)
WRONG_TIME: Final = "the certificate of {address} is not valid now ({reason}); renew it, or correct this node's clock"
_VERIFY_MESSAGES: Final = {9: WRONG_TIME, 10: WRONG_TIME, 62: WRONG_NAME, 64: WRONG_NAME}
"""By OpenSSL's code: not yet valid, expired, and a host name or an address that is not in the certificate."""
TLS_PORT_RESPONSE: Final = b"HTTP request to an HTTPS server"
"""What a listener with TLS replies to plain HTTP."""
CHALLENGE_PATH: Final = "/v1/sys/storage/raft/bootstrap/challenge"
INIT_PATH: Final = "/v1/sys/init"
PROOF_PATH: Final = "/v1/sys/storage/raft/bootstrap/answer"
ADDRESS_PATH: Final = "/v1/sys/storage/raft/bootstrap/address"


class JoinTarget(Struct, frozen=True):
    """A node of the cluster to join, and its TLS settings. PEM strings are empty if not given."""

    leader_api_address: str
    authority_pem: str = ""
    client_certificate_pem: str = ""
    client_key_pem: str = ""
    server_name: str = ""
    authority_file: str = ""  # the source of `authority_pem`; each request reads it again

    def over_tls(self) -> JoinTarget:
        """Return the same node with an `https://` address."""
        address = urlsplit(self.leader_api_address)._replace(scheme="https")
        return structs.replace(self, leader_api_address=address.geturl())


class Challenge(Struct, frozen=True):
    """The cluster's challenge for a joining node, and the configuration of its key shares."""

    challenge: bytes
    seal_config: SealConfig
    needs_tls: bool = False  # The target's `http://` address serves only TLS, so send the proof to `target.over_tls()`.


class JoinFailed(Exception):
    """The cluster was unreachable, or rejected the request; the message says why.

    Args:
        text: what went wrong.
        is_rejection: whether the cluster responded, so that repeating the request is useless.
    """

    def __init__(self, text: str, *, is_rejection: bool = False) -> None:
        super().__init__(text)
        self.is_rejection = is_rejection


class _NeedsTls(Unreachable):
    """An `http://` address has a listener with TLS."""


async def has_cluster(target: JoinTarget) -> bool:
    """Tell whether a node says that it belongs to a cluster. It does so even if it is sealed, or has no leader."""
    try:
        _, response = await asyncio.to_thread(_send, target, "GET", INIT_PATH, None, REQUEST_SECONDS_MAX)
        decoded = msgspec.json.decode(response)
    except _NeedsTls:
        return await has_cluster(target.over_tls())
    except Unreachable, OSError, ValueError:
        return False
    return isinstance(decoded, dict) and decoded.get("initialized") is True


async def fetch_challenge(target: JoinTarget, node_id: str) -> Challenge:
    """Fetch a challenge for this node.

    Raises:
        JoinFailed: the cluster returned none.
    """
    reached, data = await _post_first(target, CHALLENGE_PATH, {"server_id": node_id}, REQUEST_SECONDS_MAX)
    try:
        challenge = base64.b64decode(data["challenge"], validate=True)
        return Challenge(challenge, _seal_config(data), needs_tls=reached != target)
    except (KeyError, TypeError, ValueError, Corrupt) as error:
        raise JoinFailed(f"{target.leader_api_address} returned an invalid challenge") from error


def _seal_config(data: dict[str, Any]) -> SealConfig:
    if "automatic_seal" not in data:  # The cluster is unsealed with key shares.
        return SealConfig(int(data["seal_config"]["secret_shares"]), int(data["seal_config"]["secret_threshold"]))
    config = SealConfig.decode(base64.b64decode(data["automatic_seal"], validate=True))
    if config.stored_key is None:
        raise ValueError("an automatic seal needs a stored key")
    return config


async def send_proof(target: JoinTarget, request: JoinRequest, proof: bytes, *, is_voter: bool) -> JoinTicket:
    """Send the proof, and return the ticket that makes this node a member.

    Raises:
        JoinFailed: it was rejected, or there was no response.
    """
    fields = {
        "server_id": request.node_id,
        "answer": base64.b64encode(proof).decode(),
        "cluster_addr": request.cluster_address,
        "non_voter": not is_voter,
        "certificate_request": request.request_pem.decode(),
        "incarnation": base64.b64encode(request.incarnation).decode(),
        "protocol": request.protocol,
    }
    data = await _post(target, PROOF_PATH, fields)
    try:
        return JoinTicket(
            cluster_id=data["cluster_id"],
            raft_id=int(data["raft_id"]),
            certificate_pem=data["certificate"].encode(),
            authority_pem=data["authority"].encode(),
            membership=base64.b64decode(data["membership"], validate=True),
        )
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise JoinFailed(f"{target.leader_api_address} returned an invalid membership") from error


async def exchange_addresses(target: JoinTarget, discovery: Discovery) -> None:
    """Exchange addresses with another node.

    Raises:
        JoinFailed: that failed.
    """
    try:
        target, first = await _post_first(target, ADDRESS_PATH, {}, EXCHANGE_SECONDS_MAX)
        signed, nonce = discovery.sign_challenge(base64.b64decode(first["challenge"], validate=True))
        fields = {"statement": base64.b64encode(signed).decode()}
        response = await _post(target, ADDRESS_PATH, fields, seconds_max=EXCHANGE_SECONDS_MAX)
        discovery.accept_response(base64.b64decode(response["statement"], validate=True), nonce)
    except (KeyError, TypeError, ValueError) as error:
        raise JoinFailed(f"{target.leader_api_address} returned an invalid response") from error
    except SignedAddressRejected as error:
        raise JoinFailed(f"the response of {target.leader_api_address} was rejected: {error}") from error


async def _post_first(
    target: JoinTarget, path: str, fields: dict[str, Any], seconds_max: float
) -> tuple[JoinTarget, dict[str, Any]]:
    """Like `_post`, but switch to HTTPS if the node needs it. Also return the target for the next request."""
    try:
        return target, await _post(target, path, fields, seconds_max=seconds_max)
    except JoinFailed as error:
        if not isinstance(error.__cause__, _NeedsTls):  # `_post` raises `JoinFailed` from the error of `_send`.
            raise
    target = target.over_tls()
    return target, await _post(target, path, fields, seconds_max=seconds_max)


async def _post(
    target: JoinTarget, path: str, fields: dict[str, Any], *, seconds_max: float = REQUEST_SECONDS_MAX
) -> dict[str, Any]:
    """Return the `data` of the response to a request."""
    body = msgspec.json.encode(fields)
    try:
        status, response = await asyncio.to_thread(_send, target, "POST", path, body, seconds_max)
    except (Unreachable, OSError, ValueError) as error:
        # The client's `Unreachable` wraps the error of the socket or of TLS, which has the details.
        raise JoinFailed(_unreachable(target.leader_api_address, error.__cause__ or error)) from error
    try:
        decoded = msgspec.json.decode(response)
    except ValueError as error:  # msgspec's own error, or text that is not UTF-8
        raise JoinFailed(f"{target.leader_api_address} returned no JSON") from error
    envelope: dict[str, Any] = decoded if isinstance(decoded, dict) else {}
    if status != HTTPStatus.OK or not isinstance(envelope.get("data"), dict):
        errors = envelope.get("errors")
        text = "; ".join(str(each) for each in errors) if errors else f"status {status}"
        raise JoinFailed(text, is_rejection=400 <= status < 500)
    data: dict[str, Any] = envelope["data"]
    return data


def _unreachable(address: str, cause: BaseException) -> str:
    if isinstance(cause, ssl.SSLCertVerificationError):
        message = _VERIFY_MESSAGES.get(cause.verify_code, NOT_TRUSTED)
        return message.format(address=address, reason=cause.verify_message or cause.reason)
    return f"cannot reach {address or 'the leader'}: {cause}"


def _send(target: JoinTarget, method: str, path: str, body: bytes | None, seconds_max: float) -> tuple[int, bytes]:
    """Send one request, and return status and body. This blocks, so it runs in a thread."""
    address = urlsplit(target.leader_api_address)
    if address.scheme not in ("http", "https") or not address.hostname:
        raise ValueError(f"{target.leader_api_address!r} is not an address in the form https://host:port")
    _ = address.port  # raises a ValueError that says what is wrong with it
    settings = Settings(tls_server_name=target.server_name, timeout_seconds=seconds_max)
    headers = {"Content-Type": "application/json", "X-Vault-Request": "true"}
    request = HttpRequest(method, f"{address.scheme}://{address.netloc}{path}", headers, body)
    with Transport(settings, lambda: _tls_context(target)).send(request) as response:
        status = response.status
        content = response.read(RESPONSE_BYTES_MAX)
    if address.scheme == "http" and status == HTTPStatus.BAD_REQUEST and TLS_PORT_RESPONSE in content:
        raise _NeedsTls("it serves only HTTPS")
    return status, content


def _tls_context(target: JoinTarget) -> ssl.SSLContext:
    client_pem = f"{target.client_key_pem}\n{target.client_certificate_pem}" if target.client_certificate_pem else None
    authorities = target.authority_pem
    # If the file is unreadable or invalid now, `authority_pem` from its first reading applies.
    if target.authority_file:
        with contextlib.suppress(OSError, ValueError):
            authorities = certificates(Path(target.authority_file).read_bytes(), target.authority_file)
    context = https_context(
        Tls(authorities=authorities or None, certificate=client_pem, version_min=ssl.TLSVersion.TLSv1_2)
    )
    if not authorities and (file := os.environ.get("VAULT_CACERT")):
        # The Helm chart names its CA there, so that a join needs no flag.
        with contextlib.suppress(OSError):
            context.load_verify_locations(file)
    return context
