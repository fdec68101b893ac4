"""Damage to one node's state. Clients keep using that node, so the history shows any response from a damaged page."""

import os
import signal
from collections.abc import Callable
from functools import partial
from typing import Final

from conclave.cluster.health import Check
from conclave.storage.environment import LMDB_FILE
from tests.e2e.processes.chaos import Run
from tests.e2e.processes.health.conditions import eventually, give_key, wait_resumed, wait_unhealthy
from tests.support.harness import Node, wait_until
from tests.support.state_damage import Damage, PageKind, damage_page, damage_pages, plant_record, records_of

MARKED_PATH: Final = "cubbyhole/marked"
MARKED_BYTES: Final = range(150_000, 150_200)
"""Storage keys are hashes, so the record is recognised by its size. No client reads it, and it has overflow pages."""
FOUND_SECONDS_MAX: Final = 900.0
"""Two rounds of comparison and their pause, for the state of a long run."""
ROUND_GAUGES: Final = {"vault.state.last_scrub_time", "vault.state.last_comparison_time"}


def damage_state(run: Run, kind: PageKind) -> None:
    """Damage a page of a stopped node. The node repairs itself, unless the flipped bit has no meaning."""
    node, damage = run.any_node(), run.chooser.choice(list(Damage))
    _write_marked(run, node)
    with run.fault(f"{kind} page", node), run.alarms.expecting(node, Check.STATE) as is_raised:
        _stop(node, run.chooser.choice((signal.SIGKILL, signal.SIGTERM)))
        inode = (node.state / LMDB_FILE).stat().st_ino
        run.detail = damage_page(node.state, kind, damage, run.chooser)
        node.start()
        give_key(run, node)
        eventually(lambda: is_raised() or _has_checked(run, node), f"{node.name} has checked its state")
        if is_raised():
            _wait_repaired(run, node, inode)
        else:
            assert damage is not Damage.ZEROED, "the damage was not found"
            run.notes.append(f"no alarm of {node.name}: {run.detail}")
            wait_resumed(run, node)


def damage_cache(run: Run) -> None:
    """Damage a page of each kind in the cache that a killed node leaves behind. The node must not use it again."""
    node = run.any_node()
    _write_marked(run, node)
    with run.fault("pages of the cache", node):
        _stop(node, signal.SIGKILL)
        run.detail = damage_pages(
            node.state, {kind: run.chooser.choice(list(Damage)) for kind in PageKind}, run.chooser
        )
        run.restart(node)
        wait_resumed(run, node)


def diverge(run: Run, *, is_stopped: bool) -> None:
    """Remove a record from a valid file, or bring back its last value. Only a comparison with other members shows that."""
    node, is_missing = run.any_node(), run.chooser.random() < 0.5
    _, stale = _write_marked(run, node)
    key, current = _write_marked(run, node)
    name = "divergence at start" if is_stopped else "divergence"
    with run.fault(name, node), run.alarms.expecting(node, Check.STATE) as is_raised:
        run.detail = "a missing record" if is_missing else "a stale record"
        inode = (node.state / LMDB_FILE).stat().st_ino
        if is_stopped:
            _stop(node, signal.SIGTERM)
        plant_record(node.state, key, None if is_missing else stale)
        if is_stopped:
            node.start()
            give_key(run, node)
        else:
            wait_unhealthy(node, Check.STATE, FOUND_SECONDS_MAX)
        eventually(is_raised, f"{node.name} logs that its state differs")
        _wait_repaired(run, node, inode)
        assert _marked(node) == (key, current), "the record was not repaired"


def _stop(node: Node, number: signal.Signals) -> None:
    assert node.process is not None
    if number is signal.SIGKILL:
        os.killpg(node.process.pid, number)  # Its workers have the file open, too.
    assert node.end(number) in (0, -signal.SIGKILL), f"{node.name} did not end cleanly"


def _write_marked(run: Run, node: Node) -> tuple[bytes, bytes]:
    """Overwrite the marked record, and return it once a node has flushed it."""
    before = _marked(node)
    run.cluster.insist(node, "POST", MARKED_PATH, {"value": "x" * MARKED_BYTES.start})
    found: tuple[bytes, bytes] = wait_until(
        lambda: (record := _marked(node)) != before and record, f"{node.name} has flushed a record", poll_seconds=0.5
    )
    return found


def _marked(node: Node) -> tuple[bytes, bytes] | None:
    return next((record for record in records_of(node.state).items() if len(record[1]) in MARKED_BYTES), None)


def _has_checked(run: Run, node: Node) -> bool:
    status, metrics = node.request("GET", "sys/metrics", token=run.cluster.token)
    return status == 200 and {each["Name"] for each in metrics["Gauges"] if each["Value"]} >= ROUND_GAUGES


def _wait_repaired(run: Run, node: Node, damaged_inode: int) -> None:
    wait_resumed(run, node)
    kept = [file.stat().st_ino for file in node.data.rglob(LMDB_FILE) if file.parent != node.state]
    assert damaged_inode in kept, "the damaged file was not kept"


STATE_FAULTS: Final[dict[str, Callable[[Run], None]]] = {
    **{f"damage-{kind.replace(' ', '-')}": partial(damage_state, kind=kind) for kind in PageKind},
    "diverge-at-start": partial(diverge, is_stopped=True),
    "diverge": partial(diverge, is_stopped=False),
}
CACHE_FAULTS: Final[dict[str, Callable[[Run], None]]] = {
    "damage-cache": damage_cache,
    "diverge": STATE_FAULTS["diverge"],
}
"""Those for a node on an external store, which builds a new state at each start."""
