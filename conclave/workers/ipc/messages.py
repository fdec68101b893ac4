"""The messages between a worker and the main process. Both run the same program, so these types have no versions.

`channel.py` carries them. Each message but `Reply` is a request, and its docstring says what the receiver is to do. It gets
one `Reply`, unless it says otherwise. `workers/pool/host.py` has the handlers of the main process.

An *outcome* is the encoded response or error for a client. A *stream* is an upload or a download that is too large for one
message: its sender gives it a number, and the receiver fetches its pieces with `Pull` (`streams.py`).
"""

from enum import IntEnum
from typing import Final

from msgspec import Struct

from conclave.core.audit.records import BatchLines
from conclave.core.prepared.messages import PreparedWrite
from conclave.core.uses.notes import Note
from conclave.sdk.engine import Request


class _Message(Struct, array_like=True, tag=True, gc=False):
    """Encoded with its class name."""


class Verdict(IntEnum):
    """The kind of a reply."""

    DONE = 0
    REJECTED = 1  # the data is an encoded error for the client
    REDO = 2  # nothing has happened; the worker must send the client's whole request as a `Relay`


class Reply(_Message):
    """The response to any request."""

    verdict: Verdict
    data: bytes = b""
    stream: int = 0  # the number of the stream with more data; 0 for none
    clock_shift_ns: int = 0  # after a `Commit`: the leader's time minus this node's


DONE: Final = Reply(Verdict.DONE)
REDO: Final = Reply(Verdict.REDO)

# -- to the main process --


class Relay(_Message):
    """Serve this request. The reply has its outcome."""

    request: Request
    upload: int = 0  # the number of the stream with its body; 0 for none


class Count(_Message):
    """Count this request for the rate limits. The reply has an outcome with the headers for the client."""

    request: Request


class Barrier(_Message):
    """A read barrier: reply once the log entries in shared memory (`ring.py`) include every write acknowledged so far."""


class Record(_Message):
    """Write the audit records of reads. The reply has the encoded errors of the rejected ones, by their positions."""

    # The number of the configuration under which the worker has made the records (`config_sync.py`). If it is outdated, the
    # audit devices may have changed, and the reply is `REDO`.
    generation: int
    lines: BatchLines
    read_count: int
    is_taken: bool  # whether a device that the worker writes itself has already accepted the records


class Commit(_Message):
    """Have the leader commit a prepared write if its read set is unchanged."""

    write: PreparedWrite


class Borrow(_Message):
    """Send the leader's copy of an engine's resource, which a prepared write needs (`core/prepared/runtime.py`)."""

    mount_uuid: str
    name: str


class Render(_Message):
    """Send the node's page of metrics."""

    is_prometheus: bool


class Log(_Message):
    """Write a log line. No reply."""

    logger: str
    level: int
    text: str
    fields: dict[str, str | int | float | bool | None]


class Used(_Message):
    """Record that these secrets and roles were used, for the node's reports (`core/uses/`). No reply."""

    notes: list[Note]
    dropped: int  # the number of further uses, for which the worker had no room


# -- to a worker --


class Poll(_Message):
    """Send a `reports.Report`: the worker's activity since the last one."""


# -- in both directions --


class Pull(_Message):
    """Send the next piece of a stream. The reply has no stream number at the end."""

    stream: int


class Drop(_Message):
    """Close a stream. No reply."""

    stream: int


type Message = Reply | Relay | Count | Barrier | Record | Commit | Borrow | Render | Log | Used | Poll | Pull | Drop
