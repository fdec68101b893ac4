"""The record of a grant, and the rules that it means. Pure.

A *grant* gives a *subject* one *level* of access, such as `read`, to one object or folder of a mount, without a written
policy. It can demand an *approval*: some operations then run only after a member of a group, the *approvers*, has agreed.
The ACL gets a grant as a `Policy` (`Grant.policy`), in which the approval is a control group.

A record names its subject, its approvers and its mount by their ids. So it follows a renamed group and a moved mount, and a
new one with the old name gets nothing.
"""

from enum import StrEnum
from json import dumps
from typing import Final

from msgspec import Struct, structs

from conclave.core.policy.control_groups import SUBSCRIBE, TTL_SECONDS_DEFAULT, ControlGroup, Factor
from conclave.core.policy.rules import APPROVERS, APPROVING, Granted, Policy, Rule

_ALL_EVENTS: Final = frozenset({"*"})


class SubjectKind(StrEnum):
    """Who can hold a grant. The values are stored."""

    ENTITY = "entity"
    GROUP = "group"
    ROLE = "role"  # of an auth method, if many clients log in with one role; see `ROLE_DIRECTORIES` in `store.py`


class Subject(Struct, array_like=True, frozen=True):
    """The holder of a grant. New fields go last, with defaults."""

    kind: SubjectKind
    id: str  # of a role: see `Grants.role_id`
    mount_uuid: str = ""  # this and the next only for a role
    role_name: str = ""


class Terms(Struct, array_like=True, frozen=True):
    """What a level means at one object. The paths of rules start within the mount. New fields go last, with defaults."""

    capabilities: dict[str, list[str]]  # by the path of each rule
    controlled: dict[str, list[str]] = {}  # the operations that need the approval, also those of higher levels
    data_rule: str = ""  # the path of the rule for the data of secrets; empty for a role or a key


class Grant(Struct, array_like=True, frozen=True, dict=True):
    """A stored grant. New fields go last, with defaults."""

    name: str  # like that of a policy, so that tokens and audit records can name it
    subject: Subject
    level: str
    mount_uuid: str
    path: str  # within the mount, as for `kv get`
    terms: Terms
    granted_by: str = ""
    granted_ns: int = 0
    expires_ns: int = 0  # 0: never
    approvers_id: str = ""  # a group's; empty if it was deleted before this record existed

    @property
    def has_approval(self) -> bool:
        return bool(self.terms.controlled)

    @property
    def only_binds(self) -> bool:
        """Whether it gives nothing any more, and only its approval applies."""
        # An approval can outlast the grant's rights. For example, a token can outlive its entity, and must still wait for it.
        return not self.terms.capabilities

    def without_rights(self) -> Grant:
        """Return it as one that `only_binds`."""
        return structs.replace(self, terms=structs.replace(self.terms, capabilities={}))

    @property
    def approvers_name(self) -> str:
        """The name of the right to approve, which its approvers hold as long as the grant lasts."""
        return self.name + APPROVERS

    def policy(self, start: str, approvers: str, expires_ns: int) -> Policy:
        """Return its rules as a policy.

        The same arguments give the same instance again, because the ACL caches merged rules by the identity of policies.

        Args:
            start: the path of its mount, from the grant's namespace.
            approvers: the name of the approvers' group, for messages.
            expires_ns: its expiry, corrected for jumps of the wall clock (`Grants.end_ns`).
        """
        arguments = (start, approvers, expires_ns)
        # The cache is in `__dict__`, because the fields are frozen and stored.
        kept: tuple[object, Policy] | None = self.__dict__.get("kept")
        if kept is not None:
            kept_arguments, kept_policy = kept
            if kept_arguments == arguments:
                return kept_policy
        # Only the keys matter. A path may have an approval but no capabilities, as in a grant that `only_binds`.
        paths = self.terms.capabilities | self.terms.controlled
        rules = tuple(self._rule(path, start, approvers) for path in paths)
        data_rule = start + self.terms.data_rule if self.terms.data_rule else ""
        granted = Granted(self.name, f"{self.level} {start}{self.path}", rules, data_rule)
        # `Policy.rules` is only for written rules. Those of a grant go into `Granted`, where they only add capabilities.
        policy = Policy(self.name, rules=(), expires_ns=expires_ns, grant=granted)
        self.__dict__["kept"] = arguments, policy
        return policy

    def _rule(self, path: str, start: str, approvers: str) -> Rule:
        capabilities = frozenset(self.terms.capabilities.get(path, ()))
        event_types = _ALL_EVENTS if SUBSCRIBE in capabilities else frozenset()
        group = None
        if controlled := self.terms.controlled.get(path):
            factor = Factor(
                name=approvers,
                capabilities=tuple(controlled),
                group_names=(),
                approvals=1,
                group_ids=(self.approvers_id,),
            )
            group = ControlGroup((factor,), TTL_SECONDS_DEFAULT)
        return Rule(start + path, capabilities, event_types=event_types, control_group=group)

    def approvers_policy(self, expires_ns: int) -> Policy:
        """Return the right to approve."""
        granted = Granted(self.approvers_name, "approve requests", APPROVING)
        return Policy(self.approvers_name, rules=(), expires_ns=expires_ns, grant=granted)


def document_of(granted: Granted) -> str:
    """Return the rules of a grant in HCL, for people to read."""
    title = f"# The grant to {granted.words}. Unlike those of a policy, its rules only add."
    return "\n\n".join([title, *map(_paragraph, granted.rules)]) + "\n"


def _paragraph(rule: Rule) -> str:
    lines = [f"path {dumps(rule.path, ensure_ascii=False)} {{", f"  capabilities = {dumps(sorted(rule.capabilities))}"]
    if rule.event_types:
        lines.append(f"  subscribe_event_types = {dumps(sorted(rule.event_types))}")
    for factor in rule.control_group.factors if rule.control_group else ():
        lines += [
            "  control_group = {",
            '    factor "approvers" {',
            f"      controlled_capabilities = {dumps(factor.capabilities)}",
            f"      identity {{ group_ids = {dumps(factor.group_ids)}, approvals = 1 }}",
            "    }",
            "  }",
        ]
    return "\n".join([*lines, "}"])
