"""The transport of a node with `storage "inmem"`, which never has peers."""

from collections.abc import Mapping
from typing import override

from conclave.cluster.transport.frames import Channel, Frame, Rejection
from conclave.cluster.transport.tls import PeerAddress, Receiver, Transport


class IsolatedTransport(Transport):
    """Listens nowhere, dials nobody and drops every frame."""

    @override
    async def start(self, receiver: Receiver) -> None: ...

    @override
    def set_peers(self, peers: Mapping[int, PeerAddress]) -> None: ...

    @override
    def send(self, peer: int, channel: Channel, frame: Frame) -> bool:
        return False

    @override
    def is_connected(self, peer: int, channel: Channel) -> bool:
        return False

    @override
    def reject(self, peer: int, rejection: Rejection, text: str) -> None: ...

    @override
    def renew(self, *, certificate_pem: bytes, private_key_pem: bytes, authority_pem: bytes) -> None: ...

    @override
    def is_draining(self) -> bool:
        return False

    @override
    async def close(self) -> None: ...
