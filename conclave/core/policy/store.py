"""The policies of a namespace, by their names in lower case.

A policy's *document* is its text in HCL or JSON. It is stored together with its parsed rules. Earlier releases stored only
the text, so each process parses their documents itself. A policy may expire, and then counts as missing.

`root` has no document and cannot be changed. A new namespace gets `default` and `default-ceiling`, which can be changed, but
not deleted.
"""

import re
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Final
from urllib.parse import quote, unquote

from msgspec import Struct, structs

from conclave.core.policy.language import Document, parse_policy, policy_of, read_document, unpack_rules
from conclave.core.policy.rules import EXPIRES_NS_MAX, ROOT_POLICY, Policy
from conclave.core.state.clock import after_steps
from conclave.core.state.namespace_view import namespace_id_of
from conclave.core.state.view import AREA_POLICIES, StateView
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.listing import all_paths
from conclave.sdk.names import DEFAULT, ROOT

CEILING: Final = "default-ceiling"
RESERVED: Final = frozenset({ROOT, "response-wrapping"})
"""Names of policies without a document, which cannot be written or deleted."""
NAME_CHARACTERS_MAX: Final = 512
"""The longest name of a policy."""
TOKEN_RULES_MAX: Final = 100_000
"""Limit of the rules in all policies of a token, which are merged in one step; `StoredPolicy.weight` counts them."""
RULE_CHARACTERS: Final = 256
"""A document counts at least as one rule for each piece of this length."""
_UNQUOTED: Final = re.compile(r"[\w.~-]*", re.ASCII)

DEFAULT_POLICY: Final = """\
# A token may look up, renew and revoke itself.
path "auth/token/lookup-self" { capabilities = ["read"] }
path "auth/token/renew-self"  { capabilities = ["update"] }
path "auth/token/revoke-self" { capabilities = ["update"] }

# It may look up its capabilities.
path "sys/capabilities-self"        { capabilities = ["update"] }
path "sys/internal/ui/resultant-acl" { capabilities = ["read"] }

# It may look at the entity that it stands for.
path "identity/entity/id/{{identity.entity.id}}"     { capabilities = ["read"] }
path "identity/entity/name/{{identity.entity.name}}" { capabilities = ["read"] }

# A lease's id is enough to look at it and to renew it.
path "sys/leases/renew"  { capabilities = ["update"] }
path "sys/leases/lookup" { capabilities = ["update"] }
path "sys/renew"         { capabilities = ["update"] }

# Its own cubbyhole belongs to it.
path "cubbyhole/*" { capabilities = ["create", "read", "update", "delete", "list"] }

# Response wrapping.
path "sys/wrapping/wrap"   { capabilities = ["update"] }
path "sys/wrapping/lookup" { capabilities = ["update"] }
path "sys/wrapping/unwrap" { capabilities = ["update"] }

# Tools that touch no secret.
path "sys/tools/hash"   { capabilities = ["update"] }
path "sys/tools/hash/*" { capabilities = ["update"] }

# Sign-in with this cluster as identity provider.
path "identity/oidc/provider/+/authorize" { capabilities = ["read", "update"] }
"""
CEILING_POLICY: Final = """\
# Vault limits registered agents with this policy. Here it is an ordinary one, and no token gets it by default.
path "agent-registry/registration/entity_id/{{identity.entity.id}}" { capabilities = ["read"] }
path "policy/default"         { capabilities = ["read"] }
path "policy/default-ceiling" { capabilities = ["read"] }
"""


class StoredPolicy(Struct, frozen=True, array_like=True, dict=True):
    """A stored document. New fields go last, with defaults."""

    name: str
    text: str
    version: int
    modified_ns: int
    cas_required: bool = False
    expires_ns: int = 0  # its expiry; 0: none
    packed_rules: bytes = b""  # see `Document`
    granted_ns: int = 0  # the cluster's time when its expiry was set

    @cached_property
    def parsed(self) -> Policy:
        """The parsed document. It was valid when it was written, perhaps by a version with fewer checks."""
        if self.packed_rules:
            return policy_of(self.name, self.text, unpack_rules(self.packed_rules), self.expires_ns)
        parsed = parse_policy(self.name, self.text, allows_colons=True)
        return structs.replace(parsed, expires_ns=self.expires_ns)

    @cached_property
    def weight(self) -> int:
        """An estimate of the work to load this policy for a token, as a number of rules.

        Each wildcard `+` and each identity template in a path counts as one more rule. A long document counts at least by
        its length (`RULE_CHARACTERS`).
        """
        paths = "\n".join([rule.path for rule in self.parsed.rules])
        return max(len(self.parsed.rules) + paths.count("+") + paths.count("{{"), len(self.text) // RULE_CHARACTERS)


class PolicyStore:
    """The policies of one namespace, by name. Create it with `of`."""

    __slots__ = ("_now_ns", "_storage", "_view")

    def __init__(self, view: StateView, now_ns: int) -> None:
        self._storage = view.area(AREA_POLICIES)
        self._now_ns = now_ns
        self._view = view

    @classmethod
    def of(cls, view: StateView, *, with_expired: bool = False) -> PolicyStore:
        """Return the policies of a view's namespace; expired ones count as missing, unless `with_expired` is set."""
        # At the time 0, no policy has expired yet.
        return cls(view, 0 if with_expired else view.now_ns)

    def create_defaults(self, now_ns: int) -> None:
        """Write the built-in policies of a new cluster or namespace."""
        for name, text in ((DEFAULT, DEFAULT_POLICY), (CEILING, CEILING_POLICY)):
            self.put(StoredPolicy(name, text, 1, now_ns, packed_rules=read_document(text).packed_rules))

    def read(self, name: str) -> StoredPolicy | None:
        """Return a policy's document; None if it does not exist."""
        return self._find(_clean(name))

    def _find(self, name: str) -> StoredPolicy | None:
        if name == ROOT:  # It exists only in the root namespace, whose id is empty.
            return None if namespace_id_of(self._storage) else StoredPolicy(ROOT, "", 0, 0)
        stored = self._storage.recall(_record_name(name), StoredPolicy) if name else None
        if stored is None or not stored.expires_ns:
            return stored
        # A *step* is a recorded jump forward of the wall clock, as after a pause of all nodes (`core/state/clock.py`). Steps
        # since the expiry was set bring it forward, so the caller gets a copy of the record with the corrected expiry.
        end_ns = after_steps(self._view, stored.expires_ns, stored.granted_ns)
        # `recall` returns a cached record. The copy is kept on that record, because each new copy would be parsed again.
        current: StoredPolicy = stored.__dict__.get("current", stored)
        if current.expires_ns != end_ns:
            current = stored.__dict__["current"] = structs.replace(stored, expires_ns=end_ns)
        return current if self._now_ns < end_ns else None

    def exists(self, name: str) -> bool:
        """Whether a policy with this name exists for tokens."""
        return self._of_token(name) is not None

    def load(self, name: str) -> Policy | None:
        """Return a token's policy, parsed; None if it does not exist."""
        stored = self._of_token(name)
        if stored is None:
            return None
        return ROOT_POLICY if stored.name == ROOT else stored.parsed

    def _of_token(self, name: str) -> StoredPolicy | None:
        # A token's policy must have exactly this name. If "Admin" found "admin", a token might bypass a restriction that
        # compares names.
        return self._find(name) if name == _clean(name) else None

    def load_all(self, names: Iterable[str]) -> list[Policy]:
        """Return the existing ones of a token's policies, parsed.

        Raises:
            PermissionDenied: they have too many rules. Omitting some could omit a `deny`.
        """
        found = []
        weight = 0
        for stored in filter(None, map(self._of_token, names)):
            found.append(ROOT_POLICY if stored.name == ROOT else stored.parsed)
            weight += stored.weight
            if weight > TOKEN_RULES_MAX:
                raise PermissionDenied(
                    f"permission denied: the policies of a token have at most {TOKEN_RULES_MAX} rules together; "
                    "give it fewer policies, or replace rules by patterns"
                )
        return found

    def write(
        self,
        name: str,
        text: str | Document,
        now_ns: int,
        *,
        cas: int | None = None,
        cas_required: bool | None = None,
        expires_ns: int = 0,
        ahead_ns: int = 0,
    ) -> StoredPolicy:
        """Create or replace a policy, and return its stored form.

        Args:
            name: case-insensitive; stored in lower case.
            text: HCL or JSON, possibly in base64; or the result of `read_document`.
            cas: the version to replace, negative if there must be none; None to skip this check.
            cas_required: whether later writes need `cas`; None keeps the current setting.
            expires_ns: its expiry; 0: none.
            ahead_ns: the cluster's time `now_ns` minus the wall clock. `modified_ns` is a date of the wall clock.

        Raises:
            InvalidRequest: the name or document is invalid, or there is another version.
        """
        name = _clean(name)
        if name in RESERVED:
            raise InvalidRequest(f'cannot update "{name}" policy')
        if not text:
            raise InvalidRequest("'policy' parameter not supplied or empty")
        if not 0 < len(name) <= NAME_CHARACTERS_MAX:
            raise InvalidRequest(f"a policy's name has 1 to {NAME_CHARACTERS_MAX} characters")
        if 0 < expires_ns <= now_ns:
            raise InvalidRequest("refusing to update policy as expiration time has already elapsed")
        expires_ns = min(expires_ns, EXPIRES_NS_MAX)
        document = read_document(text) if isinstance(text, str) else text
        before = self.read(name) or StoredPolicy(name, "", 0, 0)  # A missing policy has version 0.
        is_required = before.cas_required if cas_required is None else cas_required
        if cas is None and is_required:
            raise InvalidRequest("check-and-set parameter required for this call")
        if cas is not None and max(cas, 0) != before.version:
            raise InvalidRequest(f"check-and-set parameter {cas} did not match the current version {before.version}")
        written = StoredPolicy(
            name,
            document.text,
            before.version + 1,
            now_ns - ahead_ns,
            is_required,
            expires_ns,
            document.packed_rules,
            expires_ns and now_ns,  # `granted_ns`; 0 without an expiry
        )
        parsed = policy_of(name, document.text, document.rules, expires_ns)
        written.__dict__["parsed"] = parsed  # the property would parse it again
        self.put(written)
        return written

    def put(self, policy: StoredPolicy) -> None:
        """Store a policy whose document is known to be valid."""
        self._storage.put(_record_name(policy.name), policy)

    def delete(self, name: str) -> str:
        """Remove a policy, and return its stored name; empty if it does not exist.

        Raises:
            InvalidRequest: it cannot be removed.
        """
        name = _clean(name)
        if name in RESERVED:
            raise InvalidRequest(f'cannot delete "{name}" policy')
        if name in (DEFAULT, CEILING):
            raise InvalidRequest(f"cannot delete {name} policy")
        return name if name and self._storage.delete(_record_name(name)) else ""

    def names(self) -> Iterator[str]:
        """Yield all names, unordered, and then `root`; includes expired policies. They are read in pieces."""
        yield from map(unquote, all_paths(self._storage, ""))
        yield ROOT


def _clean(name: str) -> str:
    return name.lower().strip("/")


def _record_name(name: str) -> str:
    """Return a policy's record name: flat, for any policy name."""
    return name if _UNQUOTED.fullmatch(name) else quote(name, safe="")
