"""Who may approve a request, and whose approvals count. Both follow the current entities and groups.

A rule of a policy can have a control group (`core/policy/control_groups.py`). A request under that rule is *held*: stored
until others have approved it. Each *factor* of the control group names groups, and the number of approvals needed from
their members.

An approver is an enabled entity in one of a factor's groups or their subgroups, in the namespace of the requester's token.
It is never the requester's entity, or a *creator* of the requester's token: another entity whose tokens have led to that one.
Merged entities are one person.
"""

from collections.abc import Iterable, Sequence

from conclave.core.identity.entities import Identities
from conclave.core.identity.groups import GroupHead
from conclave.core.policy.control_groups import Factor
from conclave.core.request.approvals.records import HeldRequest
from conclave.core.state.view import AREA_IDENTITY
from conclave.core.tokens.store import TokenRecord


class Approvers:
    """The approvers of one request."""

    def __init__(self, held: HeldRequest) -> None:
        home = held.home  # the records of the namespace of the requester's token
        requester = held.approval.requester
        self.identities = Identities(home.area(AREA_IDENTITY), home.random, home.now_ns)
        self._approval = held.approval
        self._requester_ids = self._current([requester.entity_id])  # one id, or none if it has no entity
        self._excluded_ids = self._requester_ids | self._current(requester.creator_ids)
        # The entities that have approved so far. `count` decides which of these approvals are still valid.
        self._approver_ids = self._current(each.entity_id for each in held.approval.authorizations)

    @property
    def is_approved(self) -> bool:
        """Whether nobody has denied the request, and its factors are satisfied."""
        return self._approval.denial is None and self.satisfy(self._approval.factors)

    def satisfy(self, factors: Iterable[Factor]) -> bool:
        """Tell whether each factor has enough approvals."""
        return all(self.count(factor) >= factor.approvals for factor in factors)

    def count(self, factor: Factor) -> int:
        """Return the number of valid approvals for a factor."""
        return sum(self._is_in(each, [factor]) for each in self._approver_ids - self._excluded_ids)

    def is_member(self, token: TokenRecord) -> bool:
        """Tell whether a token's entity is in a group of any factor."""
        return self._is_in(token.entity_id, self._approval.factors)

    def is_requester(self, token: TokenRecord) -> bool:
        """Tell whether a token has the requester's entity."""
        return bool(self._current([token.entity_id]) & self._requester_ids)

    def is_excluded(self, token: TokenRecord) -> bool:
        """Tell whether the requester may be behind a token, which therefore must not approve.

        That is so if the token's entity is the requester's or a creator of the requester's token, or if the requester's
        entity is a creator of this token. If the requester has no entity, as with an orphan token, the creators of its
        token take that entity's place: two tokens with a common creator then count as one person.
        """
        own = self._current([token.entity_id])
        creators = self._current(token.creator_ids)
        return bool(own & self._excluded_ids or creators & (self._requester_ids or self._excluded_ids))

    def has_approved(self, token: TokenRecord) -> bool:
        return bool(self._current([token.entity_id]) & self._approver_ids)

    def has_denied(self, token: TokenRecord) -> bool:
        denial = self._approval.denial
        return denial is not None and bool(self._current([token.entity_id]) & self._current([denial.entity_id]))

    def _current(self, entity_ids: Iterable[str]) -> set[str]:
        """Return the ids that these entities have after all merges, without deleted ones."""
        return {entity.id for entity in map(self.identities.resolve_entity, entity_ids) if entity is not None}

    def _is_in(self, entity_id: str, factors: Sequence[Factor]) -> bool:
        entity = self.identities.resolve_entity(entity_id)
        if entity is None or entity.is_disabled:
            return False
        return names_any(factors, self.identities.groups_of(entity.id))


def names_any(factors: Sequence[Factor], groups: Iterable[GroupHead]) -> bool:
    """Tell whether a factor names one of these groups."""
    names = {name.lower() for factor in factors for name in factor.group_names}
    ids = {each for factor in factors for each in factor.group_ids}
    return any(group.id in ids or group.name.lower() in names for group in groups)
