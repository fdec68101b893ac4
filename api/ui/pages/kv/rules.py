"""The parts of a mount that the token's policies name. They lead a person through folders that cannot be listed."""

from typing import Final

from conclave.api.ui.pages.kv.store import Store
from conclave.core.policy.acl import rule_below

_TABLES: Final = {"exact_paths": "", "glob_paths": "*", "segment_wildcard_paths": ""}
"""The tables of the resultant ACL, and the ending that each leaves out of its paths."""


async def rules_below(store: Store, folder: str) -> dict[str, set[str]]:
    """Return the capabilities that rules grant within a folder, by their paths below it: "db", "shop/*", "+/mail"."""
    acl = await store.ctx.api.try_read("sys/internal/ui/resultant-acl", segment_wildcards="true") or {}
    areas = store.paths_of(folder)
    found: dict[str, set[str]] = {}
    for table, ending in _TABLES.items():
        for path, rule in acl.get(table, {}).items():
            rests = () if "deny" in rule["capabilities"] else (rule_below(path + ending, area) for area in areas)
            for rest in filter(None, rests):
                found.setdefault(rest, set()).update(rule["capabilities"])
    return found


def starting_point(rule: str) -> str:
    """Return the secret that a rule names, or the folder before its first wildcard; empty if no address can have it."""
    segments = rule.split("/")
    if not rule.isprintable() or "" in segments[:-1] or not {".", ".."}.isdisjoint(segments):
        return ""
    wildcards = [place for place, each in enumerate(segments) if each == "+"] + [len(segments) - 1] * rule.endswith("*")
    return "".join(f"{each}/" for each in segments[: wildcards[0]]) if wildcards else rule
