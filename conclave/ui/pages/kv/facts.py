"""The facts in the rows of a folder: age, owner, deadlines and deletion. They come from metadata, so no secret is read."""

import datetime as dt
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from conclave.sdk.errors import NotFound, RequestError
from conclave.sdk.formats import parse_seconds
from conclave.tasks import together
from conclave.ui.pages.kv.store import Store, just_before, state_of


class Facts(NamedTuple):
    """About a secret and its newest version; times are in RFC 3339, or empty."""

    state: str  # "live", "deleted", "destroyed", or "missing" if the secret has no version
    written: str = ""
    owner: str = ""
    expires: str = ""
    is_expired: bool = False
    is_overdue: bool = False  # for its rotation


async def facts_of(store: Store, folder: str, names: Sequence[str], span: int) -> dict[str, Facts]:
    """Return the facts that the token may know about some secrets of a folder, by name.

    Three sources are tried, each for the secrets that still have no facts: one listing with metadata, a read of each secret's
    metadata, and a listing without deleted secrets. A request that fails only leaves facts out.

    Args:
        names: the secrets, sorted.
        span: how many names the folder's listing has from the first of these secrets to the last, with subfolders and names
            that are not shown. It is 0 if the token may not list the folder.
    """
    if not (store.is_versioned and names):
        return {}
    api = store.probe  # The page offers no approval for a call through this client.
    detailed = store.path("detailed-metadata", folder)
    plain = store.path("metadata", folder)
    # The query for the part of a listing from the first of the secrets to the last.
    window: dict[str, str | int] = {"after": just_before(names[0]), "limit": span}
    found: dict[str, Facts] = {}

    async def read(name: str) -> None:
        with suppress(RequestError):
            found[name] = _facts(await api.read(plain + name))

    with suppress(RequestError):
        permissions = await api.permissions([detailed, *(plain + name for name in names)])
        if span and permissions.allows(detailed, "list"):
            details = (await api.call("LIST", detailed, query=window)).data["key_info"]
            found |= {name: _facts(details[name]) for name in names if details.get(name)}
        unread = [each for each in names if each not in found and permissions.allows(plain + each, "read")]
        await together(map(read, unread))
        if span and len(found) < len(names):
            # Without its metadata, a secret is known to be deleted if a listing of undeleted secrets leaves it out.
            without_facts = set(names) - found.keys()
            deleted = without_facts - await _undeleted(store, plain, window)
            found |= dict.fromkeys(deleted, Facts("deleted"))
    return found


async def _undeleted(store: Store, path: str, window: Mapping[str, str | int]) -> set[str]:
    try:
        return set((await store.probe.call("LIST", path, query={**window, "exclude_deleted": "true"})).data["keys"])
    except NotFound:
        return set()


def _facts(metadata: Mapping[str, Any]) -> Facts:
    owner = metadata.get("owner") or (metadata["custom_metadata"] or {}).get("owner", "")
    newest = metadata["versions"].get(str(metadata["current_version"]))
    if newest is None:
        return Facts("missing", owner=owner)
    state = state_of(newest)
    written = newest["created_time"]
    if state != "live":
        return Facts(state, written, owner)
    # The secret expires at the earlier of its own expiry and the version's scheduled deletion. Either may be unset.
    expires = min(filter(None, (metadata.get("expire_time"), newest["deletion_time"])), default="")
    period_seconds = parse_seconds(metadata.get("rotation_period", 0))  # 0: none
    is_overdue = 0 < period_seconds < _seconds_since(written)
    if due := metadata.get("next_rotation_time"):
        is_overdue = _seconds_since(due) > 0
    is_expired = bool(expires) and _seconds_since(expires) > 0
    return Facts(state, written, owner, expires, is_expired, is_overdue)


def _seconds_since(moment: str) -> float:
    return time.time() - dt.datetime.fromisoformat(moment).timestamp()
