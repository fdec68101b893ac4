"""A cluster's role in replication for disaster recovery (DR). `core/node/role_gate.py` enforces it.

A *primary* serves clients, and copies its writes to an *archive*, a continuous backup, in numbered *segments*. A *secondary*
replays that archive, and serves no secrets. A *demotion* makes a primary a secondary, and a *promotion* does the reverse.

Each cluster has its own role, so the records here are not replicated. They have fixed storage keys (`local_records.py`).

Source: Vault's API page "/sys/replication/dr".
"""

from enum import Enum
from typing import Final

from msgspec import Struct

from conclave.core.state.local_records import read_fixed, replication_key, store_fixed
from conclave.core.state.view import StateView

ROLE_KEY: Final = replication_key("role")
OPERATION_TOKENS_KEY: Final = replication_key("operation tokens")
"""The hashes of the *operation tokens*: root tokens for the paths of one secondary (`core/tokens/operation_tokens.py`)."""

PATH_DISABLED: Final = "path disabled in replication DR secondary mode"
"""Vault's words, by which clients recognize a secondary. The request has had no effect."""
DEMOTED: Final = "this cluster has become a DR secondary; send the request to the primary"
"""For a request that began before the demotion."""


class Mode(Enum):
    DISABLED = "disabled"
    PRIMARY = "primary"
    SECONDARY = "secondary"


class Role(Struct, array_like=True, frozen=True):
    """The record `ROLE_KEY`. New fields go last, with defaults.

    Attributes:
        archive: the name of the archive's settings; empty without replication.
        cluster_id: the same on a primary and its secondaries, across promotions.
        is_demoting: whether the last writes of a demoted primary still have to be archived.
        last_segment: the number of the segment that completed its demotion; otherwise 0.
    """

    mode: Mode = Mode.DISABLED
    archive: str = ""
    cluster_id: str = ""
    is_demoting: bool = False
    last_segment: int = 0

    @property
    def is_primary(self) -> bool:
        return self.mode is Mode.PRIMARY

    @property
    def is_secondary(self) -> bool:
        return self.mode is Mode.SECONDARY


def read_role(view: StateView) -> Role:
    return read_fixed(view, ROLE_KEY, Role) or Role()


def store_role(view: StateView, role: Role) -> None:
    """Change the role. Operation tokens end when the cluster ceases to be a secondary."""
    store_fixed(view, ROLE_KEY, None if role.mode is Mode.DISABLED else role)  # None deletes a record.
    if not role.is_secondary:
        store_fixed(view, OPERATION_TOKENS_KEY, None)
