"""Reads the grants that release 0.6.0 stored as policies. Pure. `core/grants/former.py` finds their holders.

A *grant* gives somebody, its *holder*, a *level* of access such as "read" to one *object*: a secret, a folder, a role or a
key. Its rules only add capabilities, whereas a *written* rule, an ordinary one, also hides wider rules (`grants.py`). So
`with_grant` moves a grant's rules from `Policy.rules` to `Policy.grant`.

A grant's policy has a name of the form `GRANT_POLICY`, and a comment that says what it grants:

    # Written by `conclave access grant`, which leaves this policy alone once you edit it.
    # {"level":"read","path":"secret/shop/"}

That release also copied a grant's rules to narrower paths, each after the comment `COPY_MARK`. These copies are left
out. A rule that somebody has added by hand, or has edited into a restriction, stays a written rule.
"""

import re
from bisect import bisect
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from msgspec import DecodeError, Struct, json, structs

from conclave.core.policy.permissions import permissions_of
from conclave.core.policy.rule_index import has_segment_wildcard
from conclave.core.policy.rules import APPROVERS, APPROVING, Granted, Policy, Rule, without_lines
from conclave.sdk.names import GRANT_POLICY

COPY_MARK: Final = "# Keep this comment: it makes the rule yield to restrictions. Repeated because of the policy "
_HEADER: Final = re.compile(r'^[ \t]*# (\{"level":.*\})[ \t\r]*$', re.MULTILINE)
_KV_AREAS: Final = ("metadata", "detailed-metadata", "subkeys", "delete", "undelete", "rotate", "destroy")
"""The routes that the levels of kv version 2 had beside `data`."""
_OWN_RULES_MAX: Final = 256
"""A policy with more rules is no grant: every level has fewer. The limit bounds the work of `_fits_grant`, which compares
each rule with all others."""


class Header(Struct, frozen=True):
    """The comment of a grant."""

    level: str
    path: str  # as for `kv get`
    approval: str = ""  # a group's name
    role: str = ""  # the path of a role that many share
    by: str = ""


def header_of(name: str, text: str) -> Header | None:
    """Return the comment of a grant's policy; None for any other policy."""
    found = _HEADER.search(text.removeprefix("\ufeff")) if GRANT_POLICY.fullmatch(name) else None
    try:
        return json.decode(found[1], type=Header) if found else None
    except DecodeError:
        return None


def with_grant(policy: Policy, text: str) -> Policy:
    """Return a parsed document; if it is a grant, with its rules in `grant`."""
    if COPY_MARK in text:
        policy = structs.replace(policy, rules=without_copies(text, policy.rules))
    # If a grant needs an approval, its approvers have a second policy. Its name is the grant's with the suffix `APPROVERS`,
    # and its only rule, `APPROVING`, lets them approve requests.
    if _is_right_to_approve(policy):
        return structs.replace(policy, rules=(), grant=Granted(policy.name, "approve requests", APPROVING))
    header = header_of(policy.name, text)
    if header is None or len(policy.rules) > _OWN_RULES_MAX:
        return policy
    # The grant's `own` rules are those for its object that `access grant` could have written. The rest stay written rules.
    named = [each for each in policy.rules if _names_object(each, header)]
    own = tuple(each for each in named if _fits_grant(each, named))
    # The level "use" is for a role or a key, which has no data of secrets.
    data_rule = _data_rule(header, own) if own and header.level != "use" else ""
    grant = Granted(policy.name, f"{header.level} {header.path}", own, data_rule)
    return structs.replace(policy, rules=tuple(each for each in policy.rules if each not in own), grant=grant)


def without_copies(text: str, rules: Sequence[Rule]) -> tuple[Rule, ...]:
    """Return a document's rules without the copies. One that somebody has edited into a restriction is no copy."""
    lines = text.removeprefix("\ufeff").split("\n")
    # A copy is the first rule after a line with the mark. `rules` are in the order of their lines.
    comments = (number for number, line in enumerate(lines, 1) if line.lstrip().startswith(COPY_MARK))
    following = (bisect(rules, number, key=lambda rule: rule.line) for number in comments)
    marked = {rules[at].line for at in following if at < len(rules)}
    return tuple(each for each in rules if each.line not in marked or _restricts(each))


def _is_right_to_approve(policy: Policy) -> bool:
    """Tell whether this is the unedited policy that the approvers of a grant got."""
    if not (policy.name.endswith(APPROVERS) and GRANT_POLICY.fullmatch(policy.name)):
        return False
    return without_lines(policy.rules) == APPROVING


def _data_rule(header: Header, rules: Sequence[Rule]) -> str:
    """Return the path of the rule for the data of secrets.

    That rule was the policy's first, but may be missing: a grant with an approval left out what its holder could already do.
    So for kv version 2, the path is computed.

    The comment has the path without the route, and does not say where the mount ends. So the mount is taken to be the
    segments that this path shares with all rules. For "secret/shop/" with the rules `secret/metadata/shop/*` and
    `secret/delete/shop/*`, the mount is `secret`, and the result is `secret/data/shop/*`.
    """
    paths = [each.path.split("/") for each in rules]
    wanted = (header.path + "*" if header.path.endswith("/") else header.path).split("/")
    columns = zip(wanted, *paths, strict=False)
    mount = [same[0] for same in takewhile(lambda segments: len(set(segments)) == 1, columns)]
    name = wanted[len(mount) :]
    is_versioned = any([*mount, area, *name] in paths for area in _KV_AREAS)
    return "/".join([*mount, "data", *name]) if is_versioned else rules[0].path


def _names_object(rule: Rule, header: Header) -> bool:
    """Tell whether a rule starts like the path of a grant, and has the name of its object."""
    segments = rule.path.split("/")
    wanted = header.path.removesuffix("/").split("/")
    return segments[0] == wanted[0] and wanted[-1] in segments


def _restricts(rule: Rule) -> bool:
    # A rule restricts if it has `deny`, a condition, or no capability. With an `expiration` of 0, it grants nothing either.
    return rule.has_zero_expiration or not permissions_of(rule).only_grants


def _fits_grant(rule: Rule, rules: Sequence[Rule]) -> bool:
    """Tell whether `access grant` could have written a rule: for one path or one folder, with at most an approval."""
    if rule.expires_ns or rule.is_templated or has_segment_wildcard(rule.path) or "deny" in rule.capabilities:
        return False
    # A grant's rule has no condition on parameters or wrapping. It has capabilities, an approval, or both.
    if not structs.replace(rule, control_group=None).is_plain or not (rule.capabilities or rule.control_group):
        return False
    # A rule within the folder of another of these rules is not the grant's own.
    folders = (each.path[:-1] for each in rules if each.path.endswith("*") and each.path != rule.path)
    return not any(map(rule.path.startswith, folders))
