"""The text of a grant's policy: a comment that says what it grants, and one paragraph for each rule. Pure."""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from hashlib import sha256
from json import dumps, loads
from typing import Final

from msgspec import DecodeError, Struct, json, structs

from conclave.core.policy.language import REPEATED, parse_policy
from conclave.core.policy.rules import Policy, Rule
from conclave.core.policy.store import PolicyStore, StoredPolicy
from conclave.core.state.view import StateView
from conclave.formats.timestamps import rfc3339
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import GRANT_POLICIES, GRANT_POLICY

APPROVING: Final = 'path "sys/control-group/authorize" { capabilities = ["update"] }\n'
"""The policy that the approvers of a grant get with it."""
_TITLE: Final = "# Written by `conclave access grant`, which leaves this policy alone once you edit it.\n# "


class Header(Struct, frozen=True, omit_defaults=True):
    """The comment. Policies keep it, so new fields need defaults."""

    level: str
    path: str  # as for `kv get`
    approval: str = ""  # a group's name
    role: str = ""  # the path of a shared role, whose tokens keep the policy even if the role loses it
    by: str = ""
    checksum: str = ""


class Grant(Struct, frozen=True):
    """A grant's policy."""

    name: str
    header: Header
    paragraphs: tuple[str, ...]
    stored: StoredPolicy | None = None

    @property
    def text(self) -> str:
        body, header = "\n\n".join(self.paragraphs), structs.replace(self.header, checksum="")
        checksum = sha256(json.encode([header, body])).hexdigest()[:8]
        return f"{_TITLE}{json.encode(structs.replace(header, checksum=checksum)).decode()}\n\n{body}\n"

    @property
    def policy(self) -> Policy:
        return parse_policy(self.name, self.text)

    @property
    def is_edited(self) -> bool:
        return self.stored is not None and self.stored.text != self.text

    @property
    def approvers_policy(self) -> str:
        return f"{self.name}-approvers"

    def is_near(self, path: str) -> bool:
        """Tell whether it is at a path, above it or below it."""
        shorter, longer = sorted((self.header.path.rstrip("/") + "/", path.rstrip("/") + "/"), key=len)
        return longer.startswith(shorter)

    def repeating(self, rules: Iterable[tuple[str, Rule]]) -> Grant:
        """Return it with further rules, each after the name of the policy that makes it necessary."""
        repeats = {f"{REPEATED}{dumps(cause)}.\n{paragraph(rule)}" for cause, rule in rules}
        repeats.update(each for each in self.paragraphs if each.startswith(REPEATED))
        return structs.replace(
            self, paragraphs=(*(it for it in self.paragraphs if it not in repeats), *sorted(repeats))
        )

    def without_repeats(self, is_gone: Callable[[str], bool]) -> Grant:
        """Return it without the repeats that some policies have caused."""

        def stays(text: str) -> bool:
            return not (text.startswith(REPEATED) and is_gone(loads(text[len(REPEATED) : text.index(".\n")])))

        return structs.replace(self, paragraphs=tuple(filter(stays, self.paragraphs)))


def grant_in(stored: StoredPolicy | None) -> Grant | None:
    """Return the grant that a policy is, or was before an edit."""
    if stored and stored.name.startswith(GRANT_POLICIES) and stored.text.startswith(_TITLE):
        header, _, body = stored.text.removeprefix(_TITLE).partition("\n\n")
        with suppress(DecodeError):
            return Grant(stored.name, json.decode(header, type=Header), tuple(body[:-1].split("\n\n")), stored)
    return None


def require_none_in(view: StateView, mount_path: str) -> None:
    """Raise `InvalidRequest` if a mount has a grant. In another version of kv, `old/*` would include `old/destroy/`."""
    for each in (view, *map(view.above, view.namespace.ancestors)):
        store, start = PolicyStore.of(each), view.namespace.path.removeprefix(each.namespace.path) + mount_path
        for grant in (grant_in(store.read(name)) for name in store.names() if GRANT_POLICY.fullmatch(name)):
            if grant and not grant.is_edited and grant.header.path.startswith(start):
                raise InvalidRequest(
                    f"the rules of grants would mean something else afterwards, such as those of the policy {grant.name}. "
                    f"Remove the grants that `conclave access grants {start}` lists, and give them again after the upgrade"
                )


def paragraph(rule: Rule) -> str:
    """Return a rule of a grant in HCL."""
    lines = [f"capabilities = {dumps(sorted(rule.capabilities))}"]
    if rule.event_types:
        lines.append(f"subscribe_event_types = {dumps(sorted(rule.event_types))}")
    if rule.expires_ns:
        lines.append(f'expiration = "{rfc3339(rule.expires_ns)}"')
    for factor in rule.control_group.factors if rule.control_group else ():
        lines += [
            'control_group = {\n    factor "approvers" {',
            f"    controlled_capabilities = {dumps(factor.capabilities)}",
            f"    identity {{ group_names = {dumps(factor.group_names, ensure_ascii=False)}, approvals = 1 }}",
            "  }\n  }",
        ]
    return "\n  ".join([f"path {dumps(rule.path, ensure_ascii=False)} {{", *lines]) + "\n}"


def new_name(start: str, words: str, random: bytes) -> str:
    """Return a readable name for a policy or a group. Its random end keeps it from meeting a former one's holders."""
    return f"{start}{re.sub('[^a-z0-9]+', '-', words.lower())[:80].strip('-')}-{random.hex()}"
