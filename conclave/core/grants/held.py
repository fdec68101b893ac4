"""The grants of a token: those of its entity, of its groups and of its login's role, and any that its policies name.

A *grant* gives a *subject* (an entity, a group or a role) access to one object (`records.py`). It can demand an *approval*,
which *binds* the subject: a request for that object must be approved, even if a policy permits it. A token's `Holding` has
what the token itself records about its grants.

A token whose policies were chosen at its creation gets only the grants that were named then. The others are *withheld*: they
add nothing, but their approvals still bind. Otherwise a child token would be a way around an approval.

An orphan token can lack the entity of its creator, and would be another way around. So it remembers its creators
(`Holding.bound_by`), and has their grants as withheld ones. For example, Ada may read `secret/pay` only with an approval. An
orphan that she creates needs that approval, too, even if one of its policies permits the read.
"""

from collections.abc import Collection, Iterable, Sequence

from msgspec import structs

from conclave.core.grants.store import Grants
from conclave.core.identity.entities import Identities
from conclave.core.identity.templates import TemplateEntity, template_entity_of
from conclave.core.policy.rules import Policy
from conclave.core.policy.store import PolicyStore
from conclave.core.state.view import StateView
from conclave.core.tokens.store import Holding
from conclave.sdk.names import GRANT_POLICY


def load_held(
    view: StateView, own: Collection[str], names: Sequence[str], entity: TemplateEntity | None, holding: Holding
) -> tuple[Policy, ...]:
    """Return the policies and grants of a token, also expired ones. Raises like `PolicyStore.load_all`.

    Args:
        own: the names of the token's own policies.
        names: the names in `own`, and those of its entity's policies.
    """
    # A grant is loaded as a `Policy` whose field `grant` is set. Its `withheld` form has the approval, but permits nothing.
    found = PolicyStore.of(view, with_expired=True).load_all(names)
    inherited: set[str] = set()  # the grants that only an orphan's creators hold
    grants = Grants(view)
    if not grants.is_empty:
        # `names` may have grants, too. `grants.policy` gives None for a name without a grant's record.
        held = {*names, *names_held(grants, subject_ids(entity, holding))}
        inherited = set(names_held(grants, creator_ids(view, holding))) - held
        found += filter(None, map(grants.policy, sorted(held | inherited)))
    found += _former_approvals(view, holding, names)
    return tuple(
        each.withheld if each.grant and is_withheld(each.name, own, holding, inherited) else each for each in found
    )


def _former_approvals(view: StateView, holding: Holding, names: Sequence[str]) -> list[Policy]:
    """Return the approvals, and nothing else, of an orphan's creators' grants in the form of release 0.6.0 (`former.py`)."""
    # Such a grant is a policy of the creator's entity, with a name that matches `GRANT_POLICY`.
    of_creators = {name for each in holding.bound_by for name in Identities.of(view).rights(each).policies}
    former = sorted(filter(GRANT_POLICY.fullmatch, of_creators.difference(names)))
    policies = PolicyStore.of(view, with_expired=True).load_all(former) if former else ()
    # `withheld` keeps a policy's written rules, which belong to the creator alone. So they are dropped here.
    return [structs.replace(each.withheld, rules=()) for each in policies if each.grant]


def is_withheld(name: str, own: Collection[str], holding: Holding, inherited: Collection[str]) -> bool:
    """Tell whether only the approval of a grant applies to a token.

    `inherited` are the grants that the token's `creator_ids` hold, but the token itself does not.
    """
    # The first row that applies decides:
    #
    #     the token's own policies name the grant        it applies in full
    #     its policies were chosen at its creation       withheld, unless the grant was named then (`holding.chosen`)
    #     only its creators hold the grant               withheld
    #     its entity, a group or its role holds it       it applies in full
    if name in own:
        return False
    if holding.chosen is not None:
        return name not in holding.chosen
    return name in inherited


def subject_ids(entity: TemplateEntity | None, holding: Holding) -> list[str]:
    """Return the ids of the subjects whose grants a token holds."""
    ids = [holding.role_id] if holding.role_id else []
    if entity is not None:
        ids += [entity.entity.id, *entity.entity.merged_entity_ids, *(group.id for group in entity.groups())]
    return ids


def creator_ids(view: StateView, holding: Holding) -> list[str]:
    """Return the ids of the subjects whose approvals bind a token, although it does not have their entity."""
    ids = list(holding.bound_by)  # The approvals of a deleted creator stay under its id (`endings.py`).
    for creator in holding.bound_by:
        ids += subject_ids(template_entity_of(view, creator), Holding())
    return list(dict.fromkeys(ids))


def names_held(grants: Grants, ids: Iterable[str]) -> list[str]:
    """Return the names of the grants of some subjects."""
    return [name for each in ids for name in grants.names_of(each)]


def load_named(view: StateView, name: str) -> Policy | None:
    """Return the policy or grant with a name; None if there is none, or it has expired."""
    found = Grants(view).policy(name)
    if found is None:
        return PolicyStore.of(view).load(name)
    return None if 0 < found.expires_ns <= view.now_ns else found


def approvals_lost(view: StateView, other_ids: Iterable[str], own_ids: Iterable[str]) -> list[str]:
    """Return the names of the grants with an approval that the subjects `other_ids` hold, unless they are in `own_ids`.

    A login under another spelling of a user's name could escape these approvals, so the caller checks for them.
    """
    grants = Grants(view)
    lost = (grant for each in set(other_ids).difference(own_ids) for grant in grants.of(each))
    return [each.name for each in lost if each.has_approval and not grants.is_void(each)]
