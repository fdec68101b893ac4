"""Decides whether a node may join. Pure; the node acts on the decision.

The new node has already proved to the leader that it holds the unseal key (`system/lifecycle/join/`), so this module only
checks identities. Each rejection says what to do, and changes nothing.

An admitted node gets a *join ticket*: the response with its identity as a member. If that response is lost, the cluster lists
the node as a member, but the node asks again. Its *incarnation*, a random id of its data directory (`records.py`), tells it
from another node with the same name.
"""

from enum import Enum

from conclave.cluster.errors import JoinRejected
from conclave.cluster.membership.records import INCARNATION_BYTES, Member, MembershipRecord

NODE_ID_LENGTH_MAX = 255


class JoinAction(Enum):
    """The leader's action for a node that is not rejected."""

    ADD = "add"
    REISSUE = "reissue"  # the node is a member already, but its join ticket was lost on the way


def decide_join(
    record: MembershipRecord,
    *,
    node_id: str,
    cluster_address: str,
    incarnation: bytes,
    protocol: int,
    has_taken_part: bool,
) -> tuple[JoinAction, Member | None]:
    """Decide whether to add a node, or to issue another join ticket to a member that never received one.

    Args:
        node_id: the name chosen by the new node.
        cluster_address: where peers reach the new node, "host:port".
        incarnation: of its data directory.
        protocol: the protocol version of its program (`cluster/features.py`).
        has_taken_part: whether the member of that name has ever acknowledged an entry. Then that member has received its
            ticket. So a node that asks again runs on an older copy of the data directory, and must not get the same identity.

    Returns:
        the action, and for REISSUE the member.

    Raises:
        JoinRejected: the node may not join.
    """
    if protocol < record.cluster_version:
        raise JoinRejected("this node has an older version than the cluster; upgrade it, then join again")
    if not 0 < len(node_id) <= NODE_ID_LENGTH_MAX:
        raise JoinRejected(f"a node id has 1 to {NODE_ID_LENGTH_MAX} characters")
    if len(incarnation) != INCARNATION_BYTES:
        raise JoinRejected(f"the data directory's incarnation must have {INCARNATION_BYTES} bytes")
    check_address(cluster_address)
    member = record.named(node_id)
    if member is None:
        taken = next((other for other in record.members if other.cluster_address == cluster_address), None)
        if taken is not None:
            raise JoinRejected(
                f"the cluster address {cluster_address} belongs to member {taken.node_id!r}; "
                "give this node its own address, or remove that member first"
            )
        return JoinAction.ADD, None
    if member.incarnation != incarnation:
        raise JoinRejected(
            f"node id {node_id!r} is taken by a member with another data directory; "
            "choose another id, or remove that member first"
        )
    if has_taken_part or record.is_voter(member.raft_id):
        raise JoinRejected(f"node {node_id!r} is already a member of this cluster")
    return JoinAction.REISSUE, member


def check_address(address: str) -> tuple[str, int]:
    """Return host and port of a "host:port" address; "[::1]:8201" for IPv6.

    Raises:
        JoinRejected: the address has another form.
    """
    host, separator, port = address.rpartition(":")
    if not separator or not host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise JoinRejected(f"{address!r} is not an address in the form host:port")
    return host.removeprefix("[").removesuffix("]"), int(port)
