"""Copies the policies of a namespace through the API, from a running Vault or OpenBao (the *source*) to the *target*.

As in the import of a snapshot, a rule that Conclave cannot enforce denies its path. Entities, groups and auth mounts get
new ids and accessors on the target. The `Copier` (`objects.py`) replaces those that it knows in a document. The report gets
a note for each policy that may still behave differently.
"""

import re
from functools import partial
from typing import Final

from msgspec import structs

from conclave.copying.outcome import Outcome
from conclave.core.policy.store import RESERVED
from conclave.importing.values import ACCESSOR
from conclave.migration.live.kinds import Fields, declared_kinds
from conclave.migration.live.objects import Copier
from conclave.system.replication.importing.policies import enforceable
from conclave.system.routes.whole import System

_POLICY: Final = declared_kinds(System)["policies/acl"]
_VAULTS_OWN: Final = RESERVED | {"control-group"}
_RELAXATIONS: Final = ("allow_slashes_in_identity_templates", "allow_wildcards_in_identity_templates")
"""Options of a policy on the source, which Conclave does not have."""
_ID_TEMPLATE: Final = re.compile(r"\{\{\s*identity\.[^{}]*\.id\s*\}\}")
_OWN_ENTITY: Final = re.compile(r"entity[_/]id/")
"""Matches rules like the built-in one for `identity/entity/id/{{identity.entity.id}}`, in which a new id does no harm."""


def copy_policies(copier: Copier, namespace: str) -> set[str] | None:
    """Copy the policies, and return the names of those that the target still lacks; None if the token may not list them."""
    kind = structs.replace(
        _POLICY,
        name="policies",
        described=frozenset({"version", "modified", *_RELAXATIONS}),  # fields of a read that are not copied
        prepare=partial(_prepare, set(copier.new_ids.values())),
        # Check-and-set: a write replaces only the version that was read on the target. With -1, there must be none.
        options=lambda found: {"cas": found["version"] if found else -1},
    )
    folder = f"{namespace}sys/policies/acl/"
    listed = copier.names(folder)
    names = [name for name in listed if name not in _VAULTS_OWN]
    missing = set()
    outcomes = copier.each(folder, lambda name: copier.copy(folder + name, kind), names)
    for name, outcome in zip(names, outcomes, strict=True):
        is_on_target = outcome.result or outcome.stored
        if outcome.skipped and not is_on_target:
            missing.add(name)
            outcome.note("Entities and groups that name it lack its denials, too.", "Write it before clients log in.")
        copier.record(outcome, kind.name)
    # Every namespace has built-in policies, so an empty list means that the listing has failed.
    return missing if listed else None


def _prepare(new_ids: set[str], policy: Fields, outcome: Outcome) -> None:
    """Make a policy's document enforceable, in place, and report what will differ. `new_ids` includes the new accessors."""
    text, problems = enforceable(policy["policy"])
    policy["policy"] = text
    for problem in problems:
        outcome.skip(f"{problem[0].upper()}{problem[1:]}.", "Write the policy again in a form that Conclave accepts.")
    if unknown := sorted(set(ACCESSOR.findall(text)) - new_ids):
        reason = f"It names auth methods that are not copied, so these rules never apply: {', '.join(unknown)}."
        outcome.note(reason, "Use the accessor of a method on the target.")
    if any(not _OWN_ENTITY.search(line) and _ID_TEMPLATE.search(line) for line in text.splitlines()):
        outcome.note("Its templates have ids, which are new on the target.", "Move the data at paths with the old ids.")
    if any(policy.get(name) for name in _RELAXATIONS):
        reason = "Conclave denies the requests of an entity whose value in a template has a slash or a wildcard."
        outcome.note(reason, "Give such entities policies without templates.")
