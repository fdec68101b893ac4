"""The parts of a mount that the token's policies name. They lead a person through folders that cannot be listed."""

from conclave.api.ui.pages.kv.store import KINDS, Rights, Secret, Store
from conclave.api.ui.rules import granted_below


async def rules_below(store: Store, folder: str) -> dict[str, set[str]]:
    """Return the capabilities that rules grant within a folder, by their paths below it: "db", "shop/*", "+/mail"."""
    return await granted_below(store.ctx, *store.paths_of(folder))


async def is_only_folder(secret: Secret) -> bool:
    """Whether a name without readable data means a folder: the token can list one, or has rights only below the name."""
    if await secret.is_also_folder():
        return not await secret.is_listed()
    if any(secret.may) or await secret.is_listed():
        return False
    return any(rule.startswith(("+/", f"{secret.title}/")) for rule in await rules_below(secret.store, secret.folder))


async def may_copy(store: Store, may: Rights) -> bool:
    """Whether a token with some rights at a source has a kv mount to copy it to."""
    if not may.read or may.create:
        return may.read
    mounts = [each.path for each in store.ctx.mounts if each.kind in KINDS - {"cubbyhole"}]
    return any(each & {"create", "update"} for each in (await granted_below(store.ctx, *mounts)).values())


def starting_point(rule: str) -> str:
    """Return the secret that a rule names, or the folder before its first wildcard; empty if no address can have it."""
    segments = rule.split("/")
    if not rule.isprintable() or "" in segments[:-1] or not {".", ".."}.isdisjoint(segments):
        return ""
    wildcards = [place for place, each in enumerate(segments) if each == "+"] + [len(segments) - 1] * rule.endswith("*")
    return "".join(f"{each}/" for each in segments[: wildcards[0]]) if wildcards else rule
