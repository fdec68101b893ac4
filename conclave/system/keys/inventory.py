"""The long-lived keys that a full rotation (`operator rotate -all`) replaces, and when each was installed.

The barrier's data keys are numbered by *key term*, and the keyring has the time at which each term began. Another key that
was never replaced has no date of its own, and counts as old as the first key term.
"""

from collections.abc import Callable
from itertools import islice
from typing import Final

from conclave.core.seal.authority import read_replacement
from conclave.core.seal.keys import Keys
from conclave.core.state.view import StateView
from conclave.formats.timestamps import rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.storage.barrier.derived_keys import derived_install_time_ns
from conclave.storage.barrier.keyring import FIRST_TERM
from conclave.system.keys.namespaces import NAMESPACES_AT_ONCE
from conclave.system.lifecycle.unseal.root_key_rotation import earlier_root_keys, root_key_changed_ns

NAMESPACES_MAX: Final = 1000
"""The status of the keys looks at no more namespaces than this, because monitors poll it."""


def _root_ns(view: StateView, keys: Keys) -> int:
    return root_key_changed_ns(view, keys) if earlier_root_keys(view, keys) else _term_ns(keys, FIRST_TERM)


def _term_ns(keys: Keys, term: int) -> int:
    terms = keys.barrier.keyring.terms
    # After a restore, the keyring may lack some terms. The next later one then stands in.
    nearest_term = min(each for each in terms if each >= term)
    return terms[nearest_term].install_time_ns


KEYS: Final[dict[str, Callable[[StateView, Keys], int]]] = {
    "root": _root_ns,
    "data": lambda _, keys: _term_ns(keys, keys.barrier.keyring.active),
    "oldest_data": lambda _, keys: _term_ns(keys, keys.barrier.keyring.oldest_term),
    # the certificate authority of the cluster's nodes
    "authority": lambda view, keys: read_replacement(view).install_time_ns or _term_ns(keys, FIRST_TERM),
    "join": _root_ns,  # The key of join proofs is replaced with the root key.
    # The key of batch tokens changes with each key term.
    "batch": lambda _, keys: _term_ns(keys, keys.barrier.keyring.active),
    "cookie": lambda _, keys: derived_install_time_ns(keys.barrier.keyring),
    "audit_chain": lambda _, keys: derived_install_time_ns(keys.barrier.keyring),
}
"""Each key's name in the API, with a function that returns the cluster's time of its installation.

The time is 0 if an older release has not stored it.
"""


def install_times(view: StateView, keys: Keys) -> dict[str, str | None]:
    """Return the date of each of `KEYS`, if it is known."""
    times_ns = {name: read(view, keys) for name, read in KEYS.items()}
    return {name: rfc3339(view.to_wall(time_ns)) if time_ns else None for name, time_ns in times_ns.items()}


async def namespace_install_times(root: StateView) -> tuple[dict[str, str], bool]:
    """Return the dates of the namespaces' own keys by their paths, and whether those are all."""
    namespaces = root.namespaces.descendants(root.namespace)
    dates: list[tuple[str, str]] = []
    async for namespace in cooperatively(islice(namespaces, NAMESPACES_MAX), NAMESPACES_AT_ONCE):
        if namespace.seal and not namespace.is_deleting:
            install_time_ns = namespace.seal.rotated_ns or namespace.created_ns
            dates.append((namespace.path, rfc3339(root.to_wall(install_time_ns))))
    is_complete = next(namespaces, None) is None  # The iterator has more only if the limit has stopped the loop.
    return dict(sorted(dates)), is_complete
