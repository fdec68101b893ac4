"""Drops old entries from the history of approvals, in every namespace.

The history has the requests for other people's approval, both open and ended. `core/request/approvals/history.py` stores
it, and decides which entries are *overdue*: older than the time for which they are kept.
"""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.core.local_node import LocalNode
from conclave.core.request.approvals import history
from conclave.core.scope import Scope
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import RequestError

PAUSE_SECONDS: Final = 3600
NAMESPACES_AT_ONCE: Final = 32


async def trim_approval_history(node: LocalNode, scope: Scope) -> None:
    """Run until the scope ends."""
    while True:
        await asyncio.sleep(PAUSE_SECONDS)
        with suppress(RequestError, ClusterError):  # during a restore, or under overload
            await trim(node, scope)


async def trim(node: LocalNode, scope: Scope) -> None:
    """Drop the overdue entries of each namespace. Stop at the first commit that fails; the next round tries again."""
    root = node.reading()
    namespaces = chain([root.namespace], root.namespaces.descendants(root.namespace))
    async for namespace in cooperatively(namespaces, NAMESPACES_AT_ONCE):
        # One commit drops only a limited number of entries. The view is None if the namespace was deleted meanwhile.
        while (view := node.reading().of(namespace.id)) is not None and history.overdue(view):
            if not await node.commit(scope, partial(history.drop_overdue, namespace.id)):
                return
