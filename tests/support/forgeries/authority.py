"""What the holder of an authority's key, or of a member's certificate, can try at a test's own nodes."""

import asyncio
import contextlib
import datetime as dt
import ssl

from msgspec import structs

from conclave.cluster.errors import SignedAddressRejected
from conclave.cluster.membership.authority import Authority
from conclave.cluster.membership.records import Identity
from conclave.cluster.membership.signed_addresses import SIGNED_ADDRESS_VERSION, Side, SignedAddress, encode_signed
from conclave.cluster.replica import Discovery
from conclave.cluster.transport.certificates import client_context, new_private_key, new_request
from conclave.cluster.transport.frames import Channel, Hello, encode


def forged_identity(authority_key: bytes, member: Identity, now: dt.datetime) -> Identity:
    """Return a member's identity with a new certificate, signed by this key."""
    key = new_private_key()
    issued = Authority.decode(authority_key).issue(
        new_request(key, member.node_id),
        known_pem=b"",
        cluster_id=member.cluster_id,
        raft_id=member.raft_id,
        node_id=member.node_id,
        now=now,
    )
    return structs.replace(member, private_key_pem=key, **structs.asdict(issued))


def is_address_accepted(node: Discovery, own: Identity, address: str) -> bool:
    """Tell whether a node accepts an address that this identity has signed."""
    claim = SignedAddress(
        SIGNED_ADDRESS_VERSION,
        Side.REQUESTER,
        own.cluster_id,
        own.certificate_pem,
        own.incarnation,
        address,
        node.challenge(),
    )
    try:
        node.respond(encode_signed(claim, own.private_key_pem))
    except SignedAddressRejected:
        return False
    return True


async def is_certificate_accepted(port: int, own: Identity) -> bool:
    """Tell whether a cluster port on loopback responds to a HELLO. That names no node, so it displaces no connection."""
    context = client_context(
        certificate_pem=own.certificate_pem, private_key_pem=own.private_key_pem, authority_pem=own.authority_pem
    )
    context.verify_mode = ssl.CERT_NONE  # Only the node's verdict counts.
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    try:
        writer.write(encode(Hello(own.cluster_id, own.raft_id, 0, Channel.CONTROL, own.incarnation)))
        return bool(await reader.read(1))
    except OSError:
        return False
    finally:
        writer.transport.abort()
        with contextlib.suppress(OSError):
            await writer.wait_closed()
