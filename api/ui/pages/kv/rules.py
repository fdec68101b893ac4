"""The parts of a mount that the token's policies name. They lead a person through folders that cannot be listed."""

from conclave.api.ui.pages.kv.store import Store
from conclave.api.ui.rules import granted_below


async def rules_below(store: Store, folder: str) -> dict[str, set[str]]:
    """Return the capabilities that rules grant within a folder, by their paths below it: "db", "shop/*", "+/mail"."""
    return await granted_below(store.ctx, *store.paths_of(folder))


def starting_point(rule: str) -> str:
    """Return the secret that a rule names, or the folder before its first wildcard; empty if no address can have it."""
    segments = rule.split("/")
    if not rule.isprintable() or "" in segments[:-1] or not {".", ".."}.isdisjoint(segments):
        return ""
    wildcards = [place for place, each in enumerate(segments) if each == "+"] + [len(segments) - 1] * rule.endswith("*")
    return "".join(f"{each}/" for each in segments[: wildcards[0]]) if wildcards else rule
