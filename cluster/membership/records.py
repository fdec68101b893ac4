"""Stored records of the membership: members, the Raft configuration, and a node's own identity. Pure.

Two records:

* `MembershipRecord`: the members according to the log, stored beside the applied index. Every entry that changes the
  membership contains the affected `Member`, so applying it needs nothing else. The ids of removed members are kept for a
  while, so that a removed node can be told of its removal.
* `Identity`: the owner of this data directory, stored unencrypted in the log environment, because a sealed node takes part,
  too.

A member's `raft_id` is random, generated at its admission, and never reused; its `incarnation` identifies its data
directory. So a node with a wiped or replaced disk is a new member, whatever its node id. A node that lost acknowledged
data never returns under its old id.

After an upgrade is finished, an older program must not serve the data, because it would misread it. So an entry raises the
version of the membership record to `features.PROTOCOL`, and older programs reject a record with that version.

That alone leaves a gap: the record is in the state, which is flushed later than the log. So before a node writes that entry
to its log, it raises the version of its *seed*, the copy of a membership record in its `Identity`. Every release checks the
seed before it takes part, and names the cause. Raising `Identity.version` instead would be reported as a bug.

A version below `features.PROTOCOL_MIN` is raised without waiting for the other members: a node raises its seed before it
takes part, and a leader raises the record before its first write.
"""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct, structs

from conclave.cluster.features import PROTOCOL, PROTOCOL_MIN
from conclave.cluster.raft import ConfChange, ConfChangeKind, ConfChangeV2, ConfState

RECORD_VERSION: Final = 1
REMOVED_IDS_MAX: Final = 256
"""Number of removed ids that are remembered; nodes with older ones are told that they are unknown instead of removed."""
INCARNATION_BYTES: Final = 16


class Member(Struct, array_like=True, frozen=True):
    """One member.

    Attributes:
        may_vote: False for a member that its operator keeps as a learner.
    """

    raft_id: int
    node_id: str
    cluster_address: str
    api_address: str
    incarnation: bytes
    may_vote: bool = True


# A log entry carries its member in `ConfChangeV2.context`. Both types are encoded as arrays, so either decoder reads either
# form: `Member` ignores the additional field, and `_Raising` has a default for it.
class _Raising(Member, frozen=True):
    """The member in a log entry, followed by a new version of the membership record; 0: none."""

    version: int = 0


class MembershipRecord(Struct, array_like=True, frozen=True):
    """The membership at one index of the log; members in ascending order of Raft ids."""

    version: int = RECORD_VERSION
    conf_state: ConfState = ConfState()
    members: tuple[Member, ...] = ()
    removed: tuple[int, ...] = ()

    @property
    def cluster_version(self) -> int:
        """The lowest protocol that a member may run."""
        return max(self.version, PROTOCOL_MIN)

    def member(self, raft_id: int) -> Member | None:
        return next((member for member in self.members if member.raft_id == raft_id), None)

    def named(self, node_id: str) -> Member | None:
        """Return the member with this node id."""
        return next((member for member in self.members if member.node_id == node_id), None)

    def is_voter(self, raft_id: int) -> bool:
        """Tell whether this member votes (in either half of a joint configuration)."""
        return raft_id in self.conf_state.voters or raft_id in self.conf_state.voters_outgoing


class Identity(Struct, array_like=True, frozen=True):
    """The owner of this data directory.

    Attributes:
        incarnation: random, generated when the directory was created.
        raft_id: 0 while this node is not in a cluster.
        seed: the membership at the time of joining, used until the log has a newer one. Entries raise its version,
            even uncommitted ones.
        is_removed: this member has been removed, for good.
        installing: index and term of a snapshot that is replacing the state; (0, 0): none.
    """

    version: int
    incarnation: bytes
    node_id: str
    cluster_id: str = ""
    raft_id: int = 0
    certificate_pem: bytes = b""
    authority_pem: bytes = b""
    private_key_pem: bytes = b""
    seed: bytes = b""
    is_removed: bool = False
    installing: tuple[int, int] = (0, 0)


_encode = msgspec.msgpack.Encoder().encode
_decode_record = msgspec.msgpack.Decoder(MembershipRecord).decode
_decode_identity = msgspec.msgpack.Decoder(Identity).decode
_decode_member = msgspec.msgpack.Decoder(Member).decode
_decode_raising = msgspec.msgpack.Decoder(_Raising).decode


def encode_record(record: MembershipRecord) -> bytes:
    """Return the stored form of a membership record."""
    return _encode(record)


def decode_record(stored: bytes) -> MembershipRecord:
    """Decode a record of `encode_record`; no bytes mean an empty record.

    Raises:
        ValueError: the record is corrupt, or a newer version wrote it.
    """
    record = _decode_record(stored) if stored else MembershipRecord()
    if not RECORD_VERSION <= record.version <= PROTOCOL:
        raise ValueError(f"membership record version {record.version} is unknown; a newer version wrote it")
    return record


def encode_identity(identity: Identity) -> bytes:
    """Return the stored form of an identity."""
    return _encode(identity)


def decode_identity(stored: bytes) -> Identity:
    """Decode an identity of `encode_identity`.

    Raises:
        ValueError: the identity is corrupt, or a newer version wrote it.
    """
    identity = _decode_identity(stored)
    if identity.version != RECORD_VERSION:
        raise ValueError(f"identity version {identity.version} is not {RECORD_VERSION}; a newer version wrote it")
    return identity


def with_seed_version(identity: Identity, version: int) -> Identity:
    """Return the identity with a seed that programs below this protocol version reject."""
    seed = decode_record(identity.seed)
    if seed.version >= version:
        return identity
    return structs.replace(identity, seed=encode_record(structs.replace(seed, version=version)))


def change_for(kind: ConfChangeKind, member: Member, *, version: int = 0) -> ConfChangeV2:
    """Return the change to propose for one member. The entry contains the member, and may raise the record's version."""
    context = _Raising(**structs.asdict(member), version=version) if version else member
    return ConfChangeV2((ConfChange(kind, member.raft_id),), context=_encode(context))


def version_of(change: ConfChangeV2) -> int:
    """Return the version to which a change raises the record; 0: none."""
    return _decode_raising(change.context).version if change.context else 0


def apply_change(record: MembershipRecord, change: ConfChangeV2, conf_state: ConfState) -> MembershipRecord:
    """Return the membership after a change has taken effect.

    Args:
        record: the membership before it.
        change: from the log entry.
        conf_state: the configuration that Raft has derived from the change.
    """
    members = {member.raft_id: member for member in record.members}
    removed = list(record.removed)
    for single in change.changes:
        if single.kind is ConfChangeKind.REMOVE:
            if members.pop(single.node, None) is not None:
                removed.append(single.node)
        elif change.context:
            members[single.node] = _decode_member(change.context)
    return structs.replace(
        record,
        version=max(record.version, version_of(change)),
        conf_state=conf_state,
        members=tuple(members[raft_id] for raft_id in sorted(members)),
        removed=tuple(removed[-REMOVED_IDS_MAX:]),
    )


def majority_is_among(voters: Sequence[int], reachable: Sequence[int]) -> bool:
    """Tell whether more than half of `voters` are in `reachable`."""
    return 2 * len(set(voters) & set(reachable)) > len(voters)
