"""The interface of engines whose single secrets can be recovered from a loaded snapshot."""

from abc import ABC, abstractmethod
from typing import ClassVar, Final

from conclave.sdk.engine.base import Engine
from conclave.sdk.engine.contexts import Context, MountContext
from conclave.sdk.engine.responses import Response

NOT_IN_SNAPSHOTS: Final = "this path does not support loaded snapshots"


class SecretStore(Engine, ABC):
    """An engine that stores JSON objects by name. If it is `searchable`, its folders can be recovered, too."""

    snapshot_reads = ("*",)
    secrets_area: ClassVar[str] = ""
    """The part of a secret's path between the mount and the name: "data/"."""

    @abstractmethod
    def secret_at(self, ctx: Context, name: str) -> bytes | None:
        """Return the JSON text that a read of a secret shows; None if it is absent or deleted."""

    @abstractmethod
    def recover(self, ctx: MountContext, name: str, data: bytes, past: Context | None) -> Response:
        """Write a secret. `past` is the mount in the snapshot, unless the data comes from another path or engine."""
