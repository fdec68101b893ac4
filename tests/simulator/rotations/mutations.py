"""Planted faults of a rotation, as in `tests/simulator/nodes/mutations.py`."""

from contextlib import AbstractContextManager
from typing import Final

from conclave.core.seal.reencryption import is_before, reencrypted
from conclave.core.state.view import StateView
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.state.ranges import Pairs
from conclave.system.backup import kept_seals
from conclave.system.backup.opening import StateCopy
from conclave.system.keys import records
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations as nodes
from tests.simulator.rotations.play import PAIRS, play


def restore_keeps_old_ciphertexts() -> AbstractContextManager[None]:
    """A restore stages records whose key terms have ended."""
    return replaced(StateCopy, "without_ended_terms", lambda _, pairs: pairs)


def restore_forgets_the_rotation() -> AbstractContextManager[None]:
    """A restored keyring has only the epochs of its snapshot."""
    return replaced(Keyring, "restored_over", lambda self, live, now_ns: self.rotate(now_ns, after=live.active))


def restore_brings_old_shares_back() -> AbstractContextManager[None]:
    """A namespace gets the seal of the snapshot, whose shares nobody has any more."""
    return replaced(kept_seals, "_keep", lambda *_: None)


def walk_overwrites_new_values() -> AbstractContextManager[None]:
    """The walk encrypts the flushed value of a record, although a client has replaced it since."""
    rewrite = records._Rewriter._rewrite

    def careless(self: records._Rewriter, after: bytes, count_max: int, view: StateView) -> Pairs:
        flushed = rewrite(self, after, count_max, view)
        for key, record in flushed:
            if is_before(self._term, key, record):
                view.transaction.put(key, reencrypted(view.barrier, key, record))
        return flushed

    return replaced(records._Rewriter, "_rewrite", careless)


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        restore_keeps_old_ciphertexts,
        restore_forgets_the_rotation,
        restore_brings_old_shares_back,
        walk_overwrites_new_values,
    )
}


def judge(name: str) -> tuple[int | None, str]:
    """Return how many seeds it takes to detect a planted fault, and what they show."""
    return nodes.seeds_until_noticed(MUTATIONS[name], seeds_max=len(PAIRS), playing=play)


def judge_all() -> int:
    """Plant every fault, print how each was detected, and return the exit status."""
    return nodes.judge_all(tuple(MUTATIONS), judge)
