"""A parsed policy and its rules. Pure. `language.py` reads them from a document, and `acl.py` applies them."""

from collections.abc import Iterator
from functools import cached_property
from typing import Final

from msgspec import Struct

from conclave.core.policy.control_groups import ControlGroup
from conclave.sdk.names import ROOT

EXPIRES_NS_MAX: Final = (1 << 64) - 1
"""The latest expiry that a record can hold, in the year 2554."""
ZERO_TIME_NS: Final = 1
"""The expiry of a rule whose `expiration` is 0 or before 1970. Its author may mean "never" or "long ago", and releases have
read it both ways. So such a rule restricts, but does not grant (`acl.py`)."""
ZERO_DENIAL_NS: Final = EXPIRES_NS_MAX
"""The same for a denial. It is an ordinary rule, so that no narrower rule with `ZERO_TIME_NS` can lift it."""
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


class Policy(Struct, frozen=True, eq=False, dict=True, weakref=True):
    """A parsed document. No two instances are equal, so `compiling.py` finds its merged rules without comparing them."""

    name: str
    rules: tuple[Rule, ...]
    expires_ns: int = 0  # its expiry; 0: none
    repeats: frozenset[int] = frozenset()  # the lines of a grant's repeats; see `RuleSetWithRepeats`

    @cached_property
    def without_repeats(self) -> Policy:
        """Its other rules."""
        return Policy(self.name, tuple(each for each in self.rules if each.line not in self.repeats), self.expires_ns)

    @cached_property
    def templates(self) -> tuple[str, ...]:
        """The paths with templates."""
        return tuple([rule.path for rule in self.rules if rule.is_templated])

    @property
    def control_groups(self) -> list[ControlGroup]:
        """Those of its rules."""
        return [rule.control_group for rule in self.rules if rule.control_group is not None]

    def warnings(self) -> list[str]:
        """Return the first warnings about its rules, each once."""
        found = (each for rule in self.rules if rule.expires_ns or rule.control_group for each in rule.warnings())
        return list(dict.fromkeys(found))[:WARNINGS_MAX]


ROOT_POLICY: Final = Policy(ROOT, ())
