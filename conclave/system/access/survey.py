"""The response of `sys/policies/access`: the policies with a rule for a path, and the records that name them.

A *survey* has two parts. First it finds the *effect* of each policy and grant: what that would decide about the request if a
token had nothing else. Then it finds the *holders* of those policies: groups, logins (the users and roles of auth methods)
and entities. A holder is judged with all its policies together, so it may be denied although one of them allows the request.

The `Reader` hides the records that the client may not read. The `Judge` applies policies to the request.
"""

from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct, structs, to_builtins

from conclave.core.policy.rules import Policy
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.names import DEFAULT
from conclave.system.access.decisions import Judge, rank_of
from conclave.system.access.holders import Holder, entity_holder, group_holders, login_holder
from conclave.system.access.logins import Logins
from conclave.system.access.paths import Resolved
from conclave.system.access.people import person_of
from conclave.system.access.policies.explain import RuleView, explain
from conclave.system.access.reader import NOT_LOADED, PIECE, Reader

SHOWN_MAX: Final = 200
"""Limit of policies, and of holders, in a response."""
RULES_SHOWN_MAX: Final = 10
_DECISIVE: Final = frozenset({"allow", "approval", "deny"})


class Effect(Struct, frozen=True):
    """What one policy decides by itself.

    The effect is "allow", "approval" or "deny". If it is none of these, it is "templated" if a rule's path depends on the
    token's entity, and otherwise "insufficient": a rule covers the path, but does not allow the request.
    """

    name: str
    effect: str
    rules: list[RuleView]


class Survey:
    """One survey, for the token and in the namespace of a request."""

    def __init__(self, reader: Reader, request: Resolved) -> None:
        self._reader = reader
        self._request = request
        self._judge = Judge(reader, request)
        self._effects: dict[str, Effect] = {}
        self._holders: list[dict[str, Any]] = []

    async def run(self) -> dict[str, Any]:
        """Return the data of the response."""
        self._reader.caveat("Tokens, token roles and other namespaces are left out; sys/access/who covers them.")
        async for policy in self._reader.policies():
            if effect := self._effect_of(self._judge.narrowed(policy)):
                self._effects[policy.name] = effect
        async for name in cooperatively(self._reader.grants.names(), PIECE):
            grant = self._reader.policy(name)
            if grant is None:
                continue
            if effect := self._effect_of(self._judge.narrowed(grant)):
                self._effects[name] = effect
        if self._effects:
            await self._find_holders()
        effects = sorted(self._effects.values(), key=lambda each: (each.effect, each.name))
        holders = self._holders[:SHOWN_MAX]
        holders.sort(key=lambda each: (not each["allowed"], each["kind"], each["name"], each["path"]))
        # `_add` collects one holder more than is shown, which tells that some are left out.
        has_too_many = len(effects) > SHOWN_MAX or len(self._holders) > SHOWN_MAX
        return {
            **self._reader.remarks,
            "holders": holders,
            "operation": self._request.operation.value,
            "path": self._request.path,
            "policies": to_builtins(effects[:SHOWN_MAX]),
            # `NOT_LOADED` is the remark that this node cannot load an auth method, whose logins are then missing.
            "truncated": has_too_many or NOT_LOADED in self._reader.incomplete,
        }

    def _effect_of(self, policy: Policy) -> Effect | None:
        """Return None if no rule concerns the request. `policy` has only the rules that can cover it (`Judge.narrowed`)."""
        if not policy.all_rules:
            return None
        found = explain(self._judge.query([policy]))
        templated = [
            RuleView(policy.name, rule.line, rule.path, sorted(rule.capabilities))
            for rule in policy.rules
            if rule.is_templated
        ]
        if found.is_allowed:
            effect = "allow"
        elif found.needs_approval:
            effect = "approval"
        elif any("deny" in rule.capabilities for rule in found.deciding):
            effect = "deny"
        else:
            effect = "templated" if templated else "insufficient"
        rules = [*found.deciding, *templated][:RULES_SHOWN_MAX]
        return Effect(policy.name, effect, rules) if rules else None

    async def _find_holders(self) -> None:
        reader = self._reader
        logins = await Logins.read(self._reader)
        async for group in group_holders(reader):
            self._add(_with_default(group), group.name)
        async for login in cooperatively(logins, PIECE):
            alias = logins.alias_of(login)
            entity = reader.entity(alias.entity_id) if alias else None
            base = await entity_holder(reader, entity, entity.name) if entity else None
            # A login is listed for its own policies, but is judged together with those of its entity, `base`.
            self._add(login_holder(reader, login), login.name, joined=[login_holder(reader, login, base)])
        # Entities come last, because the members of a large group can fill the response.
        async for entity_id in reader.ids("entity", "entities"):
            if len(self._holders) > SHOWN_MAX:
                return
            entity = reader.entity(entity_id)
            if entity and not entity.is_disabled:
                person = person_of(reader, logins, entity)
                base = await entity_holder(reader, entity, entity.name)
                joined = [login_holder(reader, each, base) for each in person.logins if each.is_usable]
                self._add(_with_default(base), person.name, joined)

    def _add(self, record: Holder, display_name: str, joined: Sequence[Holder] = ()) -> None:
        """Add a record to the holders, if its own policies matter to the request.

        A policy matters if its effect is decisive. `default` does not count, because nearly every token has it. Any policy
        also matters if one of its rules with a template decides for this record.

        Args:
            joined: the combinations in which the record's policies reach a token, such as a login with its entity. The one
                with the widest access gives the result. Without any, the record is judged alone.
        """
        relevant = record.policies.keys() & self._effects.keys()
        if not relevant or len(self._holders) > SHOWN_MAX:
            return
        found = min(map(self._judge.decide, joined or [record]), key=rank_of)
        is_singled_out = any("{{" in rule.path and rule.policy in relevant for rule in found.deciding)
        if is_singled_out or any(self._effects[each].effect in _DECISIVE for each in relevant - {DEFAULT}):
            self._holders.append(
                {
                    "kind": record.kind,
                    "name": record.name,
                    "display_name": display_name,
                    "path": record.path,
                    "allowed": found.is_allowed,
                    "deciding_rules": to_builtins(found.deciding[:RULES_SHOWN_MAX]),
                    "needs_approval": found.needs_approval,
                }
            )


def _with_default(holder: Holder) -> Holder:
    """Add the policy `default`, which a group or an entity does not name, but its tokens get. "token" is its source."""
    return structs.replace(holder, assigned=(*holder.assigned, (DEFAULT, "token")))
