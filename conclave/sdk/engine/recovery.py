"""The interface of engines whose single secrets can be recovered from a loaded snapshot, or moved on the server.

A *loaded snapshot* is a backup that the server has opened for reading, beside the live state. To *recover* a secret is to
write it from there into the live mount. A *move* takes a secret to another path in several atomic steps;
`system/routes/secret_moves.py` drives it.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final, NamedTuple, Protocol

from conclave.sdk.engine.base import Engine
from conclave.sdk.engine.contexts import Context, MountContext
from conclave.sdk.engine.responses import Response
from conclave.sdk.messages import Operation

NOT_IN_SNAPSHOTS: Final = "this path does not support loaded snapshots"


class SecretStore(Engine, ABC):
    """An engine that stores JSON objects by name. If it is `searchable`, its folders can be recovered, too."""

    snapshot_reads = ("*",)  # All reads and lists also work in a loaded snapshot.
    secrets_area: ClassVar[str] = ""
    """The part of a secret's path between the mount and the name: "data/"."""

    @abstractmethod
    def secret_at(self, ctx: Context, name: str) -> bytes | None:
        """Return the JSON text that a read of a secret shows; None if it is absent or deleted."""

    @abstractmethod
    def recover(self, ctx: MountContext, name: str, data: bytes, past: Context | None) -> Response:
        """Write a recovered secret; `data` is as from `secret_at`.

        `past` is the context of the mount in the snapshot; None if the data comes from another path or engine.
        """


class Side(NamedTuple):
    """The source or the target of a move, within one step.

    Attributes:
        ctx: of its mount.
        name: of the secret.
        require: checks the client's rights. A move does the work of ordinary requests, and calls this for each, with its
            operation, its path in the mount and its fields. It raises `PermissionDenied` unless the client may send that
            request without an approval.
        revision: the revision of the secret that the client has seen; empty if the client names none.
    """

    ctx: MountContext
    name: str
    require: Callable[[Operation, str, Mapping[str, Any]], None]
    revision: str


class Move(Protocol):
    """The progress of one move. The source stays complete until the target is."""

    def check(self, source: Side, target: Side) -> None:
        """Raise the `RequestError` with which the first step would fail, and change nothing."""

    def step(self, source: Side, target: Side) -> bool:
        """Do a limited part of the work, and tell whether the move is complete."""


class MovingStore(SecretStore, ABC):
    """An engine that can move a secret to any mount of the same engine."""

    @abstractmethod
    def new_move(self) -> Move:
        """Return a move that has not begun."""
