"""Finds the paths that the token's own policies name.

A token may be allowed to read `secret/data/shop/db`, but not to list the folders above it. Its holder could then not browse
to that secret, so pages offer the paths of the token's rules instead. They come from the *resultant ACL*, which has the
merged rules of all the token's policies.
"""

from typing import Final

from conclave.core.policy.rule_index import rule_below
from conclave.ui.context import PageContext

_TABLES: Final = {"exact_paths": "", "glob_paths": "*", "segment_wildcard_paths": ""}
"""The tables of the resultant ACL, each with the ending that its paths lack: the rule `a/*` is `a/` in `glob_paths`."""


async def granted_below(ctx: PageContext, *folders: str) -> dict[str, set[str]]:
    """Return the capabilities that rules grant within some folders, by the rest of each rule's path.

    For the folder "secret/data/", the keys could be "db", "shop/*" and "+/mail". Rules with `deny` are left out.
    """
    assert ctx.session is not None, "the page needs a session"
    home = ctx.session.namespace  # The default policy allows this call only in the token's own namespace.
    acl = await ctx.api.using(namespace=home).try_read("sys/internal/ui/resultant-acl", segment_wildcards="true") or {}
    # The rules' paths start in that namespace, too, while the folders start in the namespace of the page.
    folders_from_home = [f"{ctx.namespace.removeprefix(home)}/{folder}".lstrip("/") for folder in folders]
    found: dict[str, set[str]] = {}
    for table, ending in _TABLES.items():
        for path, rule in acl.get(table, {}).items():
            if "deny" in rule["capabilities"]:
                continue
            for folder in folders_from_home:
                if path_below := rule_below(path + ending, folder):
                    found.setdefault(path_below, set()).update(rule["capabilities"])
    return found


def starting_point(rule: str) -> str:
    """Return where a link for a rule leads: the secret that it names, or the folder before its first wildcard.

    For example, "shop/+/db" gives "shop/". The result is empty if the first segment has a wildcard, or if the path cannot
    be part of a page's address.
    """
    segments = rule.split("/")
    has_empty_folder = "" in segments[:-1]
    has_dot_segment = "." in segments or ".." in segments
    if not rule.isprintable() or has_empty_folder or has_dot_segment:
        return ""
    wildcards = [place for place, each in enumerate(segments) if each == "+"]
    if rule.endswith("*"):
        wildcards.append(len(segments) - 1)
    if not wildcards:
        return rule
    return "".join(f"{each}/" for each in segments[: wildcards[0]])
