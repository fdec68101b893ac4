"""Frames: the messages between two nodes, as bytes. Pure: bytes in, frames out.

    u32 length (big endian, of what follows) | u8 version | u8 type | msgpack array

A connection starts with a `Hello` from the node that has dialed it, and a `Welcome` or `Rejected` from the other node. A
`Hello` and a `Welcome` name the sender's *incarnation*: the random id of its data directory (`membership/records.py`).

An unknown version or type, a length above the connection's limit, and a malformed body each raise a `FrameError`, after which
the connection is unusable. The length is checked as soon as the header has arrived, so no peer can fill the buffer beyond the
limit. Before the HELLO of a peer is accepted, a much lower limit applies (`Decoder.limit_bytes`).

`tls.py` decides which frames a peer may send. New fields go last and have defaults; type numbers are never reused.
"""

import struct
from enum import IntEnum
from typing import Final

import msgspec
from msgspec import Struct

from conclave.cluster.clocks import Reading
from conclave.cluster.health import Condition
from conclave.cluster.raft import Message
from conclave.cluster.replica import SnapshotStatus

VERSION: Final = 1
HEADER_BYTES: Final = 6

GREETING_BYTES_MAX: Final = 4 * 1024
"""Limit of a frame before the peer's HELLO is accepted."""
CONTROL_BYTES_MAX: Final = 256 * 1024
"""Limit of a frame on a control connection, so that heartbeats are not delayed."""
BULK_BYTES_MAX: Final = 36 * 1024 * 1024
"""Limit of a frame on a bulk connection: a forwarded request of 32 MiB (Vault's max_request_size) and its overhead."""

_HEADER: Final = struct.Struct(">IBB")
_LENGTH_BYTES: Final = 4
_VERSION_AND_TYPE_BYTES: Final = 2  # A frame's length counts these and the body.


class FrameError(Exception):
    """A peer sent an invalid or forbidden frame; its connection must be closed."""


class Channel(IntEnum):
    """The two connections to a peer."""

    CONTROL = 0  # heartbeats, votes, acknowledgements, read index, announcements
    BULK = 1  # entries, forwarded requests, snapshot chunks


class Rejection(IntEnum):
    """Why a node rejects a connection."""

    MALFORMED = 1
    WRONG_CLUSTER = 2
    WRONG_NODE = 3
    WRONG_INCARNATION = 4
    REMOVED = 6  # for good: ids are never reused
    OLDER_COPY = 7  # of the data directory: it lacks acknowledged entries


class Outcome(IntEnum):
    """The outcome of a forwarded request."""

    OK = 0
    NOT_LEADER = 1  # the body was not processed
    FAILED = 2  # the handler raised: the outcome is unknown


class Service(IntEnum):
    """The handler of a FORWARD frame."""

    APPLICATION = 0
    MEMBERSHIP = 1  # removes the sender
    DEMOTION = 2  # takes the sender's vote away
    CERTIFICATE = 3  # signs the sender's next certificate
    MEMBER = 4  # the application on any member, leader or not
    STATE = 5  # offers a snapshot for a repair, on any member


class Hello(Struct, array_like=True, frozen=True):
    """The first frame of the dialing side. It repeats the data of the certificate, and adds the expected peer.

    Attributes:
        source, to: the Raft ids of the sender, and of the peer that it expects.
        continues: whether this connection takes over from an open one of the same process.
    """

    cluster_id: str
    source: int
    to: int
    channel: Channel
    incarnation: bytes
    continues: bool = False


class Welcome(Struct, array_like=True, frozen=True):
    """The response to an accepted HELLO."""

    source: int
    incarnation: bytes


class Rejected(Struct, array_like=True, frozen=True):
    """The last frame before a connection is closed."""

    code: Rejection
    text: str


class Messages(Struct, array_like=True, frozen=True):
    """Raft messages, in the core's order."""

    messages: list[Message]


class Forward(Struct, array_like=True, frozen=True):
    """A request for the leader of `term`, and no other leader. Some services run on any member instead; see `Service`."""

    request_id: int
    term: int
    service: Service
    body: bytes


class ForwardReply(Struct, array_like=True, frozen=True):
    """The response to a FORWARD, on the same connection.

    Attributes:
        applied_index, applied_term: of the sender's last applied entry, with Raft. So the requester
            learns that its write is committed without another frame.
    """

    request_id: int
    outcome: Outcome
    body: bytes = b""
    applied_index: int = 0
    applied_term: int = 0


class Announce(Struct, array_like=True, frozen=True):
    """A node's data for its peers, sent once a second, and first on every new control connection.

    Attributes:
        session: random, generated when the process started to take part; 0: unknown.
        began_with_index: the last index of its log at that time. With `session`, it shows that a node has restarted on
            an older copy of its data directory (`membership/roster.py`).
        is_sealed: None if the node has not reported that yet.
        is_corrupt: unused; it keeps its position.
        protocol: the sender's `features.PROTOCOL`; release 0.1.0 sends none.
        unsealing: random, generated at each unsealing of the node; 0: sealed since its start, or unknown.
        authority_serial: identifies the last change of the cluster's certificate authority that the sender has completed
            (`Peer` in `cluster/replica.py`).
    """

    node_id: str
    cluster_address: str
    api_address: str
    version: str
    hostname: str
    is_sealed: bool | None
    applied_index: int
    last_index: int
    last_term: int
    session: int = 0
    began_with_index: int = 0
    is_corrupt: bool = False
    protocol: int = 0
    unsealing: int = 0
    snapshots: SnapshotStatus = SnapshotStatus()
    conditions: tuple[Condition, ...] = ()
    clock: Reading | None = None
    authority_serial: int = 0


class ChunkRequest(Struct, array_like=True, frozen=True):
    """A follower's request for the next chunk of a snapshot. `progress` encodes how far it has come; the reply repeats it."""

    snapshot_id: bytes
    progress: bytes


class ChunkReply(Struct, array_like=True, frozen=True):
    """One chunk of a snapshot; an empty `chunk` means that the snapshot does not exist, or no longer."""

    snapshot_id: bytes
    progress: bytes
    chunk: bytes


class Committed(Struct, array_like=True, frozen=True):
    """A leader's write to an external store, as stored there (`external/records.py`)."""

    head: bytes
    batch: bytes


class ReadIndex(Struct, array_like=True, frozen=True):
    """A follower's request for a read index, on an external store. Raft has a message of its own.

    Attributes:
        context: identifies the request; the reply repeats it.
    """

    context: int


class ReadIndexReply(Struct, array_like=True, frozen=True):
    """An index that includes every write that was acknowledged before the request."""

    context: int
    index: int


Frame = (
    (Hello | Welcome | Rejected | Forward | ForwardReply | Announce)
    | (Messages | ChunkRequest | ChunkReply)  # only with Raft
    | (Committed | ReadIndex | ReadIndexReply)  # only on an external store
)

_TYPES: Final[dict[int, type[Frame]]] = {
    1: Hello,
    2: Welcome,
    3: Messages,
    4: Forward,
    5: ForwardReply,
    6: Announce,
    7: ChunkRequest,
    8: ChunkReply,
    9: Rejected,
    10: Committed,
    11: ReadIndex,
    12: ReadIndexReply,
}
_NUMBERS: Final = {kind: number for number, kind in _TYPES.items()}
_DECODERS: Final = {number: msgspec.msgpack.Decoder(kind) for number, kind in _TYPES.items()}
_encode = msgspec.msgpack.Encoder().encode


def encode(frame: Frame) -> bytes:
    body = _encode(frame)
    return _HEADER.pack(len(body) + _VERSION_AND_TYPE_BYTES, VERSION, _NUMBERS[type(frame)]) + body


class Decoder:
    """Decodes a stream of bytes, in pieces of any size, into frames.

    Attributes:
        limit_bytes: the current limit of the length in a frame's header.
    """

    __slots__ = ("_buffer", "limit_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._buffer = bytearray()

    def feed(self, data: bytes) -> None:
        """Add the next bytes of the stream."""
        self._buffer += data

    def next(self) -> Frame | None:
        """Return the next frame; None if more bytes are needed.

        Raises:
            FrameError: the rest of the stream is unusable.
        """
        buffer = self._buffer
        if len(buffer) < HEADER_BYTES:
            return None
        length, version, number = _HEADER.unpack_from(buffer)
        if version != VERSION:
            raise FrameError(f"frame version {version} is not {VERSION}")
        decoder = _DECODERS.get(number)
        if decoder is None:
            raise FrameError(f"unknown frame type {number}")
        if not _VERSION_AND_TYPE_BYTES <= length <= self.limit_bytes:
            raise FrameError(f"a frame of {length} bytes; at most {self.limit_bytes} are accepted here")
        end = _LENGTH_BYTES + length
        if len(buffer) < end:
            return None
        with memoryview(buffer) as view:
            body = bytes(view[HEADER_BYTES:end])
        del buffer[:end]
        try:
            return decoder.decode(body)
        except ValueError as error:  # msgspec's own errors, or text that is not UTF-8
            raise FrameError(f"a frame of type {number} does not decode: {error}") from error
