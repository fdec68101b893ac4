"""What an engine declares in `Engine.compared`, so that a restore names the credentials and keys that it sets back.

    from conclave.sdk.engine.restores import Compared, Loss

    class Tickets(Engine):
        compared = (Compared(Loss.ROOT_CREDENTIALS, "config", Config, lambda config: [config.password]),)

A record is set back if it has a value today that the snapshot's record lacks. Values are compared, and never shown.
"""

from collections.abc import Callable, Hashable, Iterable
from enum import StrEnum
from typing import Any

from msgspec import Struct


class Loss(StrEnum):
    """What is lost with a record's values."""

    ROOT_CREDENTIALS = "root_credentials"  # with which the mount logs in
    STATIC_CREDENTIALS = "static_credentials"  # which it hands out
    KEY_VERSIONS = "key_versions"
    REVOKED_CERTIFICATES = "revoked_certificates"


class Compared(Struct, frozen=True):
    """Records that clients or external systems depend on.

    Attributes:
        path: of one record in the mount's storage, or of a directory ("key/") with records at any depth.
        values: returns the values of a record that must not be lost; empty ones do not count.
        name: gets the record's path below the directory, and the record; returns its API path. By default, its storage path.
    """

    loss: Loss
    path: str
    record_type: type[Struct]
    values: Callable[[Any], Iterable[Hashable]]
    name: Callable[[str, Any], str] | None = None
