"""What somebody between two members sees and can change, with the members' TLS settings and no socket."""

import contextlib
import datetime as dt
import ssl

import pytest
from msgspec import structs

from conclave.cluster.membership.authority import Authority
from conclave.cluster.transport.certificates import client_context, new_private_key, new_request, server_context


def files_of(authority):
    key, now = new_private_key(), dt.datetime.now(dt.UTC)
    issued = authority.issue(new_request(key, "a"), known_pem=b"", cluster_id="c", raft_id=1, node_id="a", now=now)
    return structs.asdict(issued) | {"private_key_pem": key}


def connected(client_files, server_files):
    wire, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context(**client_files).wrap_bio(back, wire)
    server = server_context(**server_files).wrap_bio(wire, back, server_side=True)
    for end in (client, server) * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return client, wire, server


def test_traffic_can_be_neither_read_nor_changed():
    own = files_of(Authority(new_private_key()))
    client, wire, server = connected(own, own)
    client.write(b"a secret")
    assert (server.read(), server.version()) == (b"a secret", "TLSv1.3")

    client.write(b"a secret")
    seen = wire.read()
    wire.write(seen[:5] + bytes([seen[5] ^ 1]) + seen[6:])

    assert b"a secret" not in seen
    with pytest.raises(ssl.SSLError, match=r"BAD_RECORD_MAC|RECORD_LAYER_FAILURE"):  # by the version of OpenSSL
        server.read()


def test_a_stranger_passes_as_neither_end():
    own = files_of(Authority(new_private_key()))
    stranger = files_of(Authority(new_private_key())) | {"authority_pem": own["authority_pem"]}

    for ends in ((own, stranger), (stranger, own)):
        with pytest.raises(ssl.SSLError):
            connected(*ends)
