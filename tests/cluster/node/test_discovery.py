"""Nodes that have all moved find each other: over real connections on loopback sockets, on new ports each time."""

import datetime as dt
import os
from collections.abc import Callable
from typing import Any

import pytest

from conclave.cluster.errors import SignedAddressRejected
from conclave.cluster.membership.records import Identity
from conclave.cluster.membership.signed_addresses import SIGNED_ADDRESS_VERSION, Side, SignedAddress, encode_signed
from conclave.cluster.node.discovery import CHALLENGE_SECONDS_MAX, Discovery
from conclave.cluster.node.dispatch import REMOVED_TEXT
from conclave.cluster.replica import NodeState
from conclave.cluster.runtime import NodeRuntime
from conclave.cluster.transport.certificates import new_authority, new_private_key, new_request, sign_request
from tests.cluster.cluster_of_nodes import Cluster, Member, commit, commit_somewhere
from tests.cluster.node.test_node_tls import found, member_over_tls
from tests.support.fakes import on_real_loop, until

NOW = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)
AUTHORITY, AUTHORITY_KEY = new_authority("c", NOW)


async def move_all(cluster: Cluster) -> None:
    """Stop all members, and start them on what they have stored, each on another port."""
    for data in (b"one", b"two"):  # with the second the disks know that the first, and all voters, are committed
        await commit(cluster.leader, data)
        await until(lambda data=data: all(m.machine.datas[-1:] == [data] for m in cluster.members))  # type: ignore[misc]
    for old in cluster.members:
        await old.node.stop(hand_over=False)
    cluster.members = [member_over_tls(old.name, log=old.log, state=old.state) for old in cluster.members]
    for again in cluster.members:
        await again.start(is_sealed=True)


def discovery_of(member: Member) -> Any:
    discovery = member.node.discovery
    assert discovery is not None
    return discovery


def meet(requester: Member, responder: Member) -> None:
    """Carry what two members say to each other."""
    signed, nonce = discovery_of(requester).sign_challenge(discovery_of(responder).challenge())
    discovery_of(requester).accept_response(discovery_of(responder).respond(signed), nonce)


@on_real_loop
async def test_nodes_that_have_all_moved_find_each_other_if_each_meets_one() -> None:
    """The second to meet is told of the first, by the node that both have met; nobody tells the first."""

    cluster = await found(3)
    await move_all(cluster)
    a, b, c = cluster.members
    await until(lambda: all(discovery_of(m).is_needed for m in cluster.members))

    meet(a, b)
    meet(c, b)

    await commit_somewhere(cluster, b"after")
    await until(lambda: all(m.machine.datas[-1:] == [b"after"] for m in cluster.members))
    await until(lambda: not any(discovery_of(m).is_needed for m in cluster.members))
    wanted = {m.address for m in cluster.members}
    await until(lambda: all({p.cluster_address for p in m.node.peers()} == wanted for m in cluster.members))
    await cluster.stop()


@on_real_loop
async def test_two_of_three_that_have_moved_go_on_after_one_meeting() -> None:
    cluster = await found(3)
    await move_all(cluster)
    gone = cluster.members.pop()
    await gone.node.stop(hand_over=False)

    meet(*cluster.members)

    await commit_somewhere(cluster, b"after")
    assert all(discovery_of(m).is_needed for m in cluster.members)  # the third is still to be found
    await cluster.stop()


@on_real_loop
async def test_a_node_that_was_removed_meets_nobody_and_is_told_why() -> None:
    cluster = await found(3)
    gone = cluster.followers[0]
    asked, _ = discovery_of(gone).sign_challenge(discovery_of(cluster.leader).challenge())
    await cluster.leader.node.remove(gone.name)

    with pytest.raises(SignedAddressRejected, match=REMOVED_TEXT):
        discovery_of(cluster.leader).respond(asked)
    await until(lambda: gone.node.node_state is NodeState.REMOVED)
    assert not discovery_of(gone).is_needed
    for rejects in (discovery_of(gone).challenge, lambda: discovery_of(gone).sign_challenge(b"")):
        with pytest.raises(SignedAddressRejected, match="no longer part"):
            rejects()
    await cluster.stop()


# -- one node's part, without a cluster around it --


class FakeLinks:
    """The members 1, 2 and 3; 9 has been removed."""

    def __init__(self, raft_id: int) -> None:
        self.raft_id = raft_id
        self.dialed: dict[int, str] = {}
        self.guessed: dict[int, str] = {}

    def lacks_voters(self) -> bool:
        return True

    def check_may_be_dialed(self, peer: int, incarnation: bytes) -> None:
        if peer == self.raft_id or peer not in {1, 2, 3} or incarnation != bytes(16):
            raise SignedAddressRejected("no peer")

    def is_at(self, peer: int, address: str) -> None:
        self.dialed[peer] = address

    def may_be_at(self, peer: int, address: str) -> None:
        self.guessed[peer] = address

    def heard_addresses(self, requester: int) -> tuple[tuple[int, str], ...]:
        return tuple((peer, address) for peer, address in self.dialed.items() if peer != requester)


class Party:
    """One node's part, with a clock that a test sets."""

    def __init__(self, raft_id: int, random_bytes: Callable[[int], bytes] = os.urandom) -> None:
        self.links = FakeLinks(raft_id)
        self.address = f"127.0.0.1:{8200 + raft_id}"
        self.now = 1000.0
        self.takes_part = True
        key = new_private_key()
        certificate = sign_request(
            new_request(key, "n"),
            cluster_id="c",
            raft_id=raft_id,
            node_id="n",
            authority_pem=AUTHORITY,
            authority_key_pem=AUTHORITY_KEY,
            now=NOW,
        )
        self.identity = Identity(1, bytes(16), "n", "c", raft_id, certificate, AUTHORITY, key)
        self.discovery = Discovery(
            lambda: self.identity,
            self.links,  # type: ignore[arg-type]  # what of it is used
            address=lambda: self.address,
            takes_part=lambda: self.takes_part,
            runtime=NodeRuntime(clock=lambda: self.now, utc_now=lambda: NOW, random_bytes=random_bytes),
        )


def test_two_that_meet_dial_each_other_and_nobody_else() -> None:
    requester, responder = Party(1), Party(2)

    signed, nonce = requester.discovery.sign_challenge(responder.discovery.challenge())
    requester.discovery.accept_response(responder.discovery.respond(signed), nonce)

    assert responder.links.dialed == {1: requester.address}
    assert requester.links.dialed == {2: responder.address}
    assert requester.links.guessed == {}


def test_who_is_met_later_is_told_of_who_was_met_before() -> None:
    first, second, between = Party(1), Party(2), Party(3)

    for requester in (first, second):
        signed, nonce = requester.discovery.sign_challenge(between.discovery.challenge())
        requester.discovery.accept_response(between.discovery.respond(signed), nonce)

    assert second.links.guessed == {1: first.address}
    assert first.links.guessed == {}


def test_a_statement_is_heard_once() -> None:
    requester, responder = Party(1), Party(2)
    signed, _ = requester.discovery.sign_challenge(responder.discovery.challenge())
    responder.discovery.respond(signed)

    with pytest.raises(SignedAddressRejected, match="there is a newer signed address"):
        responder.discovery.respond(signed)


def test_an_earlier_statement_that_was_held_back_does_not_undo_a_later_one() -> None:
    requester, responder = Party(1), Party(2)
    held_back, _ = requester.discovery.sign_challenge(responder.discovery.challenge())
    requester.address = "127.0.0.1:9999"
    signed, _ = requester.discovery.sign_challenge(responder.discovery.challenge())
    responder.discovery.respond(signed)

    with pytest.raises(SignedAddressRejected, match="there is a newer signed address"):
        responder.discovery.respond(held_back)

    assert responder.links.dialed == {1: "127.0.0.1:9999"}


def test_a_statement_over_an_old_challenge_is_rejected() -> None:
    requester, responder = Party(1), Party(2)
    signed, _ = requester.discovery.sign_challenge(responder.discovery.challenge())
    responder.now += CHALLENGE_SECONDS_MAX + 1

    with pytest.raises(SignedAddressRejected, match="too old"):
        responder.discovery.respond(signed)


@pytest.mark.parametrize("challenge", [b"", b"x" * 39, b"x" * 4096])
def test_what_can_be_no_challenge_is_not_signed(challenge: bytes) -> None:
    with pytest.raises(SignedAddressRejected, match="not a challenge"):
        Party(1).discovery.sign_challenge(challenge)


@pytest.mark.parametrize("challenge", [b"x" * 40, Party(3).discovery.challenge()], ids=["made up", "another's"])
def test_a_statement_over_anything_but_its_own_challenge_is_rejected(challenge: bytes) -> None:
    requester, responder = Party(1), Party(2)
    signed, _ = requester.discovery.sign_challenge(challenge)

    with pytest.raises(SignedAddressRejected, match="has no challenge of this process"):
        responder.discovery.respond(signed)

    assert responder.links.dialed == {}


@pytest.mark.parametrize("stranger", [9, 4, 2], ids=["removed", "unknown", "itself"])
def test_whoever_is_no_peer_is_neither_dialed_nor_told_anything(stranger: int) -> None:
    requester, responder = Party(stranger), Party(2)
    signed, _ = requester.discovery.sign_challenge(responder.discovery.challenge())

    with pytest.raises(SignedAddressRejected, match="no peer"):
        responder.discovery.respond(signed)

    assert responder.links.dialed == {}


def test_a_node_cannot_speak_for_another() -> None:
    """With the other one's certificate it lacks the key; with its own it is itself."""
    requester, victim, responder = Party(1), Party(3), Party(2)
    requester.identity = Identity(
        1, bytes(16), "n", "c", 3, victim.identity.certificate_pem, AUTHORITY, new_private_key()
    )
    signed, _ = requester.discovery.sign_challenge(responder.discovery.challenge())

    with pytest.raises(SignedAddressRejected, match="signature is wrong"):
        responder.discovery.respond(signed)


def test_a_response_to_another_question_is_rejected() -> None:
    requester, responder = Party(1), Party(2)
    signed, _ = requester.discovery.sign_challenge(responder.discovery.challenge())
    response = responder.discovery.respond(signed)
    _, nonce = requester.discovery.sign_challenge(responder.discovery.challenge())

    with pytest.raises(SignedAddressRejected, match="another request"):
        requester.discovery.accept_response(response, nonce)

    assert requester.links.dialed == {}


def test_what_an_asker_says_is_no_response() -> None:
    """One that lets itself be asked could else have an requester sign its response to a third."""
    requester, other = Party(1), Party(3)
    challenge = other.discovery.challenge()
    signed, _ = requester.discovery.sign_challenge(challenge)

    with pytest.raises(SignedAddressRejected, match="other side"):
        other.discovery.accept_response(signed, challenge)


def test_a_response_that_guesses_nonsense_is_rejected() -> None:
    requester, responder = Party(1), Party(2)
    _, nonce = requester.discovery.sign_challenge(responder.discovery.challenge())
    identity = responder.identity
    statement = SignedAddress(
        SIGNED_ADDRESS_VERSION,
        Side.RESPONDER,
        "c",
        identity.certificate_pem,
        identity.incarnation,
        responder.address,
        nonce,
        others=((3, "nowhere"),),
    )

    with pytest.raises(SignedAddressRejected, match="host:port"):
        requester.discovery.accept_response(encode_signed(statement, identity.private_key_pem), nonce)

    assert requester.links.guessed == {}
