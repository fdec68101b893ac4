"""Hints for `policy explain`, which tells why policies allow or deny a request (`policies/explain.py`).

A correct explanation can still mislead: the path may be mistyped, or a rule may have a template such as
`{{identity.entity.name}}` that nobody has filled in.

A missing mount or route is no mistake by itself, because a test server need not have the mounts of production.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import structs

from conclave.core.policy.rules import Policy, Rule
from conclave.formats.text import common_prefix
from conclave.system.access.paths import Resolved
from conclave.system.access.policies.explain import Explanation, Query, explain, for_any_entity, narrowed
lazy from conclave.system.access.decisions import result_of
lazy from conclave.system.access.policies.lint import may_be_kv_path

TEMPLATES_MAX: Final = 10
"""Templates that are tried for one request. Each try compiles the policies."""
_MOUNT: Final = re.compile(r"(?:auth/)?[^/+]+/")
"""Guesses the mount from a rule's path: its first segment, or two for an auth method."""
_KV_MOUNT: Final = re.compile(r".+?/(?=(?:meta)?data/)")
"""Guesses a kv-v2 mount from a rule's path: all before `data/` or `metadata/`."""
_LABEL: Final = re.compile(r"\d+|(?<=[-_.])[a-z]{1,2}$")
"""A number or a short suffix, as in `kv2`, `team-b` and `db-ro`. Names that differ only there are distinct on purpose."""


def likely_mistake(request: Resolved, policies: Iterable[Policy], owner: str) -> str:
    """Return a sentence if a kv path lacks `data/`, or a mount is misspelt. `owner` is the policies' namespace."""
    view = request.view
    namespace = request.view.namespace.path
    path = request.whole_path.removeprefix(namespace)
    if view.is_sealed or view.router.locate(path).mount:
        # Nothing is guessed if the mount exists, or its namespace is sealed. `correction` reports a missing `data/`, if any.
        return request.correction
    rules = _rules_within(namespace, policies, owner)
    if _lacks_kv_folder(path, rules):
        return "The policy has rules for a kv-v2 mount here, but this path lacks data/ or metadata/."
    meant = _meant_mount(path, rules, [each.path for each in view.router.mounts])
    return f"Did you mean the mount {meant!r}?" if meant else ""


def _rules_within(namespace: str, policies: Iterable[Policy], owner: str) -> dict[str, bool]:
    """Return the path of each rule within a namespace, and whether it grants instead of denying."""
    rules = {}
    for policy in policies:
        for rule in policy.rules:
            whole = owner + rule.path
            if whole.startswith(namespace):
                rules[whole.removeprefix(namespace)] = "deny" not in rule.capabilities
    return rules


def _lacks_kv_folder(path: str, rules: Mapping[str, bool]) -> bool:
    """Tell whether a path seems to lack `data/` or `metadata/`, although nothing is mounted there.

    A rule for `kv/data/*` suggests that `kv/` is a kv-v2 mount, which has no path `kv/app`. That is no mistake if another
    rule grants the path as it is typed.
    """
    relatives = []  # the path below each such mount
    for pattern, is_granting in rules.items():
        covers_all = not pattern.strip("*")  # Such a rule says nothing about this mount.
        if is_granting and not covers_all and path.startswith(pattern.rstrip("*")):
            return False
        mount = _KV_MOUNT.match(pattern)
        if mount and path.startswith(mount[0]):
            relatives.append(path.removeprefix(mount[0]))
    return bool(relatives) and not any(may_be_kv_path(each, is_open=False) for each in relatives)


def _meant_mount(path: str, rules: Mapping[str, bool], enabled: Iterable[str]) -> str:
    """Return the mount, enabled or named by a rule, that the path misspells; empty if there is none."""
    mounts = set(enabled)
    for pattern, is_granting in rules.items():
        mount = _KV_MOUNT.match(pattern) or _MOUNT.match(pattern)
        if mount is None:
            continue
        if is_granting and path.startswith(mount[0]):  # A denial may have the typo, too.
            return ""
        mounts.add(mount[0])
    segments = path.split("/")
    near = []
    for candidate in mounts:
        typed = "/".join(segments[: candidate.count("/")])  # as many segments as that mount has
        if _is_typo(typed, candidate[:-1]):
            near.append(candidate)
    return min(near, default="")


def _is_typo(typed: str, meant: str) -> bool:
    """Tell whether two names differ only in case, in one character, or in the order of two."""
    names = [typed.lower(), meant.lower()]
    if _LABEL.sub("", typed) == _LABEL.sub("", meant):
        return False
    # Each pass drops the common prefix and reverses the names, so the second pass drops their common end. Of "secert" and
    # "secret", that leaves "er" and "re".
    for _ in ("start", "end"):
        names = [each.removeprefix(common_prefix(names))[::-1] for each in names]
    typed_rest, meant_rest = names
    is_one_character = len(typed_rest) <= 1 and len(meant_rest) <= 1
    is_swapped_pair = len(typed_rest) == 2 and typed_rest == meant_rest[::-1]
    return is_one_character or is_swapped_pair


def skipped_templates(query: Query, found: Explanation) -> list[str]:
    """Return a sentence for each rule whose template, with some person's values, would change the result."""
    templated: list[tuple[str, Rule]] = []  # each with the name of its policy
    for policy in query.policies:
        if policy.templates:
            templated += [(policy.name, rule) for rule in narrowed(policy, query).rules if rule.is_templated]
    sentences = []
    for number, (name, rule) in enumerate(templated[:TEMPLATES_MAX], 1):
        # Imagine a person whose values make this rule fit the request. All other templates stay unfilled.
        filled_paths = {rule.path: _fitted(rule.path, query.path)}
        filled = structs.replace(query, fill=filled_paths.get)
        is_at_limit = number == TEMPLATES_MAX  # Later rules are not tried, so this rule is named in any case.
        if is_at_limit or result_of(explain(filled)) != result_of(found):
            sentences.append(
                f"The rule {rule.path!r} of policy {name!r}, line {rule.line}, was not checked: its template needs "
                "a person. Name one, as in `policy explain -name=NAME`."
            )
    return sentences


def _fitted(template: str, path: str) -> str:
    """Return a templated path with the segments of a request in place of its values.

    For the request "kv/kate/db", "kv/{{identity.entity.name}}/*" becomes "kv/kate/*".
    """
    segments = for_any_entity(template).split("/")  # Each segment with a template is now "+".
    given = dict(enumerate(path.split("/")))
    # A last segment such as "{{identity.entity.name}}*" has become a bare "*", so it gets its value here.
    if segments[-1] == "*" and not template.endswith("/*"):
        segments[-1] = given.get(len(segments) - 1, "") + "*"
    return "/".join(given.get(index, each) if each == "+" else each for index, each in enumerate(segments))
