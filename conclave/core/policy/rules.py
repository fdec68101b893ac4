"""A parsed policy and its rules. Pure. `language.py` reads them from a document, and `acl.py` applies them.

A `Policy` has rules of two sources. *Written* rules are the `path` blocks of a document. A *grant* gives its holder a level
of access to one object, such as "read secret/shop/", and its rules are generated (`core/grants/`). A rule of either source
can demand an *approval*: other people must authorize the request first. Vault calls that a control group.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Final

from msgspec import Struct, structs

from conclave.core.policy.control_groups import ControlGroup
from conclave.sdk.names import ROOT

EXPIRES_NS_MAX: Final = (1 << 64) - 1
"""The latest expiry that a record can hold, in the year 2554."""
ZERO_TIME_NS: Final = 1
"""The expiry of a rule whose `expiration` is 0 or before 1970. Its author may mean "never" or "long ago", and releases have
read it both ways. So such a rule restricts, but does not grant (`acl.py`)."""
ZERO_DENIAL_NS: Final = EXPIRES_NS_MAX
"""The expiry of a `deny` rule with such an `expiration`. The denial thus stays in force as an ordinary rule, so that no
narrower rule with `ZERO_TIME_NS` can lift it."""
ZERO_EXPIRATION: Final = "a rule whose expiration is 0 or before 1970 grants nothing, but keeps restricting"
WARNINGS_MAX: Final = 20
type Scalar = str | int | float | bool
"""A value that a rule compares with a parameter."""


class Rule(Struct, frozen=True, omit_defaults=True, gc=False):
    """The content of one `path` block. It is stored by the names of its fields."""

    path: str  # without a leading slash: "secret/data/+/x*"
    capabilities: frozenset[str]
    allowed_parameters: dict[str, list[Scalar]] | None = None  # an empty list allows any value
    denied_parameters: dict[str, list[Scalar]] | None = None
    required_parameters: tuple[str, ...] = ()
    min_wrapping_ttl_seconds: int = 0
    max_wrapping_ttl_seconds: int = 0
    expires_ns: int = 0  # its expiry; 0: none
    line: int = 0  # the first line of its block in the document
    event_types: frozenset[str] = frozenset()  # patterns of the events that `subscribe` grants
    control_group: ControlGroup | None = None

    @property
    def is_plain(self) -> bool:
        """Whether it has only capabilities, and no other conditions."""
        parameters = self.allowed_parameters or self.denied_parameters or self.required_parameters
        return not (parameters or self.min_wrapping_ttl_seconds or self.max_wrapping_ttl_seconds or self.control_group)

    @property
    def is_templated(self) -> bool:
        """Whether the path contains templates, which each token's entity fills in."""
        return "{{" in self.path

    @property
    def has_zero_expiration(self) -> bool:
        """Whether its `expiration` is 0 or before 1970; see `ZERO_TIME_NS`."""
        return self.expires_ns in (ZERO_TIME_NS, ZERO_DENIAL_NS)

    def warnings(self) -> Iterator[str]:
        """Yield the ways in which it may not do what its text says."""
        if self.has_zero_expiration:
            yield ZERO_EXPIRATION
        if self.control_group is not None:
            yield from self.control_group.warnings()


APPROVERS: Final = "-approvers"
"""If a grant needs an approval, its approvers get a policy with the rules `APPROVING`. That policy's name is the grant's
name with this suffix."""
APPROVING: Final = (Rule("sys/control-group/authorize", frozenset({"update"})),)


class Granted(Struct, frozen=True, eq=False, dict=True):
    """The rules of a grant. They only add capabilities: unlike a written rule, they hide no wider rule (`grants.py`).

    Attributes:
        words: its level and path, as "read secret/shop/".
        rules: each is for one path or one folder, and has no other condition than an approval.
        data_rule: the path of its rule for the data of secrets; empty for a role or a key.
    """

    name: str
    words: str
    rules: tuple[Rule, ...]
    data_rule: str = ""

    @cached_property
    def adding(self) -> Policy:
        """The half of the grant that permits: its rules with capabilities, stripped of the approval."""
        rules = (structs.replace(each, control_group=None) for each in self.rules if each.capabilities)
        return Policy(self.name, tuple(rules))

    @cached_property
    def approval(self) -> Policy:
        """The half of the grant that restricts: its rules with an approval, stripped of their capabilities."""
        rules = (Rule(each.path, frozenset(), control_group=each.control_group) for each in self.rules)
        return Policy(self.name, tuple(each for each in rules if each.control_group))


class Policy(Struct, frozen=True, eq=False, dict=True, weakref=True):
    """A parsed document, or a grant.

    Instances are compared by identity, so `compiling.py` can look up the merged rules of a policy without comparing rules.
    """

    name: str
    rules: tuple[Rule, ...]  # the written ones
    expires_ns: int = 0  # its expiry; 0: none
    grant: Granted | None = None

    @property
    def all_rules(self) -> tuple[Rule, ...]:
        """The written rules, and those of a grant."""
        return self.rules + self.grant.rules if self.grant else self.rules

    @cached_property
    def withheld(self) -> Policy:
        """This policy without the capabilities of its grant, but with the grant's approval.

        A token whose policies were chosen at its creation gets its entity's other grants in this form. Otherwise a child
        token would be a way around an approval (`core/grants/held.py`).
        """
        grant = self.grant and structs.replace(self.grant, rules=self.grant.approval.rules)
        return structs.replace(self, grant=grant)

    @cached_property
    def templates(self) -> tuple[str, ...]:
        """The paths with templates."""
        return tuple([rule.path for rule in self.rules if rule.is_templated])

    @property
    def control_groups(self) -> list[ControlGroup]:
        """The control groups of all its rules, including those of a grant."""
        return [rule.control_group for rule in self.all_rules if rule.control_group is not None]

    def warnings(self) -> list[str]:
        """Return the first warnings about its rules, each once."""
        found = (each for rule in self.rules if rule.expires_ns or rule.control_group for each in rule.warnings())
        return list(dict.fromkeys(found))[:WARNINGS_MAX]


ROOT_POLICY: Final = Policy(ROOT, ())


def without_lines(rules: Iterable[Rule]) -> tuple[Rule, ...]:
    """Return rules in a form that compares equal wherever they stand in a document."""
    return tuple(structs.replace(each, line=0) for each in rules)
