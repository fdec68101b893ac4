"""Checks an invited machine: its address, its key, and that this key's holder listens at that address.

With an *invitation*, a new machine gets the cluster's settings and a certificate for its address
(`lifecycle/routes/invitations.py`). The machine sends the public key for that certificate. The active node then connects to
the invited address (`call_back`), so that the invitation is of no use on another machine.
"""

import asyncio
import hmac
import re
from contextlib import closing, suppress
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from conclave.config.addresses import API_PORT
from conclave.crypto.server_certificates import server_name
from conclave.sdk.errors import InvalidRequest
from conclave.tasks import together
lazy from conclave.client.invitations import port_proof

CALL_SECONDS_MAX: Final = 4.0


def parse_address(text: str) -> tuple[str, int]:
    """Return the host and the port of HOST[:PORT], or raise `InvalidRequest`."""
    text = text.strip().removeprefix("https://").removesuffix("/")
    found = re.fullmatch(r"(\[.*\]|[^:]*):([0-9]{1,5})", text)
    with suppress(ValueError):
        host = server_name(found[1] if found else text)  # It raises `ValueError` for an invalid name.
        port = int(found[2]) if found else API_PORT
        # The cluster port is one higher than this port, so 65535 is not allowed. Neither are globs, IPv6 zones, and
        # addresses such as 0.0.0.0 or ::.
        if 0 < port < 65535 and not re.search(r"[*%]|^[0.:]+$", host):
            return host, port
    raise InvalidRequest("address must be the host name or IP address of one machine, such as 10.0.0.2 or node2:8200")


def host_of(text: str) -> str:
    """Return the host of an address, for policies. A glob stays a glob."""
    try:
        host, _ = parse_address(text)
    except InvalidRequest:
        return text.lower()
    return host


def parse_key(pem: str) -> ec.EllipticCurvePublicKey:
    with suppress(ValueError, UnsupportedAlgorithm):
        key = load_pem_public_key(pem.encode())
        if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1):
            return key
    raise InvalidRequest("public_key must be a P-256 key in PEM")


async def call_back(host: str, port: int, secret: str, public_key: str) -> None:
    """Raise `InvalidRequest` unless the machine's API port and cluster port both send the proof for this key.

    The proof is a hash of the invitation's secret, the key and the port. This node sends nothing to those ports, and its
    error does not quote what they have sent.
    """
    ports = (port, port + 1)
    faults = await together(_fault(host, each, port_proof(secret, public_key, each)) for each in ports)
    if any(faults):
        raise InvalidRequest(
            f"the active node cannot reach this machine at {host}: {'; '.join(filter(None, faults))}. "
            "Check the firewall, and that this is the invited machine. The invitation stays valid"
        )


async def _fault(host: str, port: int, proof: bytes) -> str:
    """Return why a port does not send the proof; empty if it does."""
    try:
        async with asyncio.timeout(CALL_SECONDS_MAX):
            reader, writer = await asyncio.open_connection(host, port)
            with closing(writer), suppress(asyncio.IncompleteReadError):
                if hmac.compare_digest(await reader.readexactly(len(proof)), proof):
                    return ""
    except TimeoutError:
        return f"port {port} does not respond"
    except ConnectionRefusedError:
        return f"port {port} is closed"
    except OSError as error:
        return f"port {port} is unreachable ({error.strerror or 'no address responds'})"
    return f"port {port} belongs to another machine or program"
