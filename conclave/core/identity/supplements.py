"""The *supplements* for handlers of `identity/`: data beyond the fields of a route, which no client can send.

An inner write, which one handler sends to another, can carry one (`core/request/inner/writes.py`). The handler of that write
finds it in `ctx.supplement`.
"""

from msgspec import Struct


class OneMember(Struct, frozen=True):
    """The one entity that joins or leaves a group.

    A write of `member_entity_ids` replaces all entities of a group. But a large group has too many to list in one step. So
    for such a group, the handler changes only this membership, and keeps all others.
    """

    entity_id: str
    joins: bool


class AliasOfRole(Struct, frozen=True):
    """The name of the AppRole for which an alias is created.

    Such an alias is named by the role id, so the role's name is shown instead. A login stores that name in the alias's
    metadata. This supplement provides it for an alias that is created before the first login.
    """

    role_name: str
