"""The messages of prepared writes: what a worker or a standby sends to the leader, and the leader's verdicts on a batch.

A write depends on more than the records in its read set: also on the program's version, the key term, the default lifetimes
and the audit devices. `rules_id` is a hash of these inputs. The leader accepts a write only if it has the leader's own hash.

A handler may also need data from a *resource*, an object that a mount keeps in the leader's memory, such as an identity
provider with its public keys. The preparing process then *borrows* a `Copy`: a `Substitute` with that data, and its version
(`sdk/connectors/resources.py`). `encode_copy` and `decode_copy` are the message for that.

`preparer.py` creates the writes, and `core/node/validation.py` checks them.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from msgspec import DecodeError, Raw, Struct, json, msgpack, structs

import conclave
from conclave.cluster.features import PROTOCOL
from conclave.core.audit.broker import AuditDevice
from conclave.core.audit.options import without_file
from conclave.core.prepared.read_set import ReadSet
from conclave.core.quotas.lease_counts import CountChange
from conclave.core.state.view import Limits
from conclave.sdk.connectors.resources import Copy, Substitute
from conclave.storage.barrier.cipher import Barrier

_RULES: Final = b"prepared writes."
_encode = msgpack.Encoder().encode


class RecordPair(Struct, array_like=True, gc=False):
    """The two audit records of a request, each in the format of every device, by the device's path."""

    request: dict[str, bytes]
    response: dict[str, bytes]


class PreparedWrite(Struct, array_like=True, gc=False):
    """The effect of a request, and everything that it depends on."""

    rules_id: bytes
    time_ns: int
    read_set: ReadSet
    puts: list[tuple[bytes, bytes]]
    deletes: list[bytes]
    events: list[bytes]
    encryptions: int  # how many it has made; they count towards the limit of the barrier's key
    login: tuple[str, str] | None  # the mount's accessor and the user's name, if failed logins lock that name
    borrowed: list[tuple[str, str, bytes]]  # the mount's id, name and version of each copied resource
    # Whether the plugin is an auth method, its key and its version; None for a built-in engine.
    plugin: tuple[bool, str, str] | None
    tokens: list[tuple[str, ...]]  # labels of created tokens, for the metrics
    records: RecordPair | None  # None if the request is not audited
    lease_counts: list[CountChange] = []  # for the lease-count quotas, which the leader checks


class Verdict(IntEnum):
    """What has happened to a prepared write."""

    REDO = 0  # nothing; the leader must execute the request
    COMMITTED = 1
    UNRECORDED = 2  # committed, but no audit device has accepted the record of its response


class Verdicts(Struct, array_like=True, gc=False):
    """The outcome of a batch."""

    time_ns: int  # the leader's, when it checked the batch
    verdicts: list[Verdict]  # empty if the leader cannot read the batch


def rules_id(barrier: Barrier, limits: Limits, devices: Sequence[AuditDevice], cluster_version: int) -> bytes:
    """Return a keyed hash of the inputs of a write that are not records. A sealed node cannot compute it."""
    versions = (conclave.__version__, PROTOCOL, cluster_version)
    lifetimes = (limits.default_lease_ttl_seconds, limits.max_lease_ttl_seconds)
    # The options about a device's file may differ between nodes, so they are left out.
    shared = (structs.replace(each, options=without_file(each.options)) for each in devices)
    rules = (versions, barrier.keyring.active, lifetimes, sorted(map(_encode, shared)))
    # `child_key` serves as the keyed hash here. It returns its first argument, followed by the hash.
    return barrier.child_key(_RULES, _encode(rules)).removeprefix(_RULES)


def encode_copy(copy: Copy | None) -> bytes:
    """Return the message for a copy; empty if there is none, or if JSON cannot hold it.

    It is a JSON array of the substitute's class, the resource's settings, the version and the substitute.
    """
    try:
        return b"" if copy is None else json.encode((repr(type(copy.thing)), *copy))
    except TypeError:
        return b""


def decode_copy(message: bytes, settings_type: type[Struct]) -> Copy | None:
    """Return the copy in a message; None if the message is empty or invalid.

    The class that it names must be a subclass of `Substitute` that this process has already imported.
    """
    kinds = {repr(each): each for each in Substitute.__subclasses__()}
    try:
        kind, settings, version, thing = json.decode(message, type=tuple[str, Raw, bytes, Raw])
        return Copy(json.decode(settings, type=settings_type), version, json.decode(thing, type=kinds[kind]))
    except DecodeError, KeyError, TypeError:
        return None
