"""What clients were promised. A restore replaces the promises by those of its snapshot, at the moment of its commit."""

from msgspec import Struct

from conclave.storage.barrier.keyring import Keyring


class Promises(Struct):
    """For each path, the last acknowledged of its rising numbers; and the service tokens, after their namespaces."""

    numbers: dict[str, int] = {}
    tokens: list[tuple[str, str]] = []

    def copy(self) -> Promises:
        return Promises(dict(self.numbers), list(self.tokens))


class Snapshot(Struct, frozen=True):
    """A file, and the promises from before it was requested."""

    content: bytes
    promises: Promises


class Leak(Struct, frozen=True):
    """The keys from before a rotation, and batch tokens that they have made."""

    keyring: Keyring
    authority_key: bytes
    namespace_keys: bytes
    batch_tokens: list[str]


class Ledger:
    """The promises of one seed.

    Attributes:
        promises: a request counts only if this is the same object before and after it.
        unacknowledged: the numbers of writes that may still take effect.
        uploaded: by node, the last snapshot that it has received.
        staged: the last one that a leader has begun to stage.
        leaks: those that an acknowledged rotation has followed.
    """

    def __init__(self) -> None:
        self.promises = Promises()
        self.last_number = 0
        self.unacknowledged: set[int] = set()
        self.snapshots: list[Snapshot] = []
        self.uploaded: dict[str, Snapshot] = {}
        self.staged: Snapshot | None = None
        self.leaks: list[Leak] = []
        self._restored_index = 0

    def restored(self, index: int) -> bool:
        """Record that a node has applied a restore; return whether it is the first."""
        if index <= self._restored_index:
            return False
        assert self.staged is not None, "only the operator restores"
        self._restored_index, self.promises = index, self.staged.promises.copy()
        return True
