"""What the token's policies reveal about a kv mount.

A token may be able to read "shop/db" without a right to list any folder above it. The pages then show the paths that the
token's rules name, and so lead a person through folders that cannot be listed. A *rule* here is only such a path, in which
"+" stands for one segment and "*" for any ending. `ui/rules.py` fetches the rules.
"""

import asyncio
from contextlib import aclosing
from typing import Final

from conclave.core.policy.rule_index import rule_below
from conclave.core.routing.mounts import RESERVED_PREFIXES
from conclave.sdk.cooperative import cooperatively
from conclave.ui.pages.kv.store import KINDS, Rights, Secret, Store
from conclave.ui.rules import granted_below, starting_point

RULES_AT_ONCE: Final = 1024


async def rules_below(store: Store, folder: str) -> dict[str, set[str]]:
    """Return the capabilities that rules grant within a folder, by their paths below it: "db", "shop/*", "+/mail"."""
    return await granted_below(store.ctx, *store.paths_of(folder))


async def is_only_folder(secret: Secret) -> bool:
    """Whether a name without readable data means a folder: the token can list one, or has rights only below the name."""
    # `is_listed` tells whether the parent folder shows a secret of this name. `may` has the token's rights at that secret.
    if await secret.is_also_folder():
        return not await secret.is_listed()
    if any(secret.may) or await secret.is_listed():
        return False
    return any(rule.startswith(("+/", f"{secret.title}/")) for rule in await rules_below(secret.store, secret.folder))


async def may_copy(store: Store, may: Rights) -> bool:
    """Whether a token with some rights at a source has a kv mount to copy it to."""
    if not may.read:
        return False
    if may.create:  # The source's own mount will do.
        return True
    rules = await _writing_rules(store)
    if not rules:
        return False
    async with aclosing(store.ctx.mounts.walk("secret")) as mounts:
        async for mount in mounts:
            first_segment, _, _ = mount.path.partition("/")
            candidates = (*rules.get("", ()), *rules.get(first_segment, ()))
            if mount.kind in KINDS - {"cubbyhole"}:
                async for rule in cooperatively(candidates, RULES_AT_ONCE):
                    if rule_below(rule, mount.path):
                        return True
            if candidates:
                await asyncio.sleep(0)  # There may be many mounts and rules, so other requests run in between.
    return False


async def _writing_rules(store: Store) -> dict[str, list[str]]:
    """Return the rules that let the token write where a secrets engine can be mounted.

    They are grouped by their first segments, so that a mount need not be compared with all of them. The group "" has the
    rules with a wildcard there.
    """
    rules: dict[str, list[str]] = {}
    for rule, capabilities in (await granted_below(store.ctx, "")).items():
        if capabilities & {"create", "update"} and not rule.startswith(RESERVED_PREFIXES):
            first_segment, _, _ = starting_point(rule).partition("/")
            rules.setdefault(first_segment, []).append(rule)
    return rules
