"""A handler that is being prepared gets copies of the leader's resources, and nothing else of the leader."""

from types import SimpleNamespace

import pytest

from conclave.core.context.request_context import LeaderServices, Runtime
from conclave.core.prepared.messages import encode_copy
from conclave.core.prepared.runtime import PreparingRuntime
from conclave.core.request.authorization import NeedsLeader
from conclave.sdk.connectors.resources import Copy
from tests.core.prepared.nodes import Address, Names

NAMES = Names(["ann"])
MESSAGE = encode_copy(Copy(Address("here"), b"version", NAMES))
SERVICES = {name for each in (Runtime, LeaderServices) for name in vars(each) if not name.startswith("_")}


class Borrower:
    """A runtime, and its open requests for copies."""

    def __init__(self):
        self.asked = []
        self.runtime = PreparingRuntime(lambda *request: self.asked.append(request))

    def use(self, mount="mount", name="name", host="here"):
        try:
            return self.runtime.leader_services.resource(SimpleNamespace(uuid=mount), name, Address(host), None)
        except NeedsLeader:
            return None

    def answer(self, message):
        self.asked.pop()[-1](message)


@pytest.fixture
def borrower():
    """One that has a copy."""
    borrower = Borrower()
    assert borrower.use() is None
    borrower.answer(MESSAGE)
    return borrower


def test_each_use_of_a_copy_is_noted_with_its_version(borrower):
    assert [borrower.use(), borrower.use()] == [NAMES] * 2
    assert (borrower.runtime.borrowed, borrower.asked) == ([("mount", "name", b"version")] * 2, [])


@pytest.mark.parametrize("other", ["mount", "name", "host"])
def test_a_copy_serves_only_its_mount_name_and_settings(borrower, other):
    assert (borrower.use(**{other: "other"}), borrower.runtime.borrowed) == (None, [])
    assert [each[:2] for each in borrower.asked] == [tuple("other" if other == at else at for at in ("mount", "name"))]


def test_a_missing_copy_is_asked_for_again_only_after_the_answer():
    borrower = Borrower()
    assert ([borrower.use(), borrower.use()], len(borrower.asked)) == ([None, None], 1)

    borrower.answer(b"")

    assert (borrower.use(), len(borrower.asked)) == (None, 1)


def test_a_forgotten_copy_is_borrowed_again(borrower):
    borrower.runtime.forget_copies()

    assert (borrower.use(), len(borrower.asked)) == (None, 1)


@pytest.mark.parametrize("name", sorted(SERVICES - {"uses", "leader_services", "cluster_version", "resource"}))
def test_each_other_service_leaves_the_request_to_the_leader(borrower, name):
    with pytest.raises(NeedsLeader):
        getattr(borrower.runtime, name)("any", argument=1)
