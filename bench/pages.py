"""`python -m bench.pages`: write docs/reference/performance.md, and the plots on it, from the results in `bench/results/`.

Every figure on the page comes from `peer.json`, `growth.json`, `floors.json`, `stress.json`, `workers.json` and
`failover.json`, which is a report of `make failover`.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.harness.stress_report import Check
from bench.reporting import workers_page
from bench.reporting.plots import RATIOS, by_dimension, draw, plot_name
from bench.reporting.report import PAGE_BYTES, Table, read_results
from bench.suite.floors import KINDS, SIZES, Floor
from bench.suite.growth import FEWEST_BESIDE

PAGE: Final = Path(__file__).parent.parent / "docs" / "reference/performance.md"
SOURCES: Final = ("growth", "stress", "floors", "failover", "workers")
_HEAD: Final = """\
# Performance

Three nodes of Conclave and three of OpenBao ran on **one** machine, in turns, together with the load generator. So compare
the ratios; with a machine for each node both programs are faster. Beside OpenBao, Conclave has `workers = "auto"`; the
sections on size, much data and a request's time use one worker.

Every write is on the disks of two nodes before it is answered. Conclave's reads are linearizable on every node; OpenBao's
standbys may answer with old data. Reads, lookups and the mixed load use a token that a policy limits; the rest uses the root
token, unless the name says otherwise.

```text
make bench-peer      requests, restarts, memory
make bench-workers   workers
make bench-growth    size
make bench-floors    where a request's time goes
make stress          much data
```

These commands measure on your machine and rewrite this page; `docs/internals/benchmarks.md` explains the method.
"""

_LOST: Final = {
    "kill": "killed",
    "freeze": "frozen",
    "cut off": "cut off from the network",
    "disk hangs": "on a disk that hangs",
    "disk fails": "on a disk that fails",
    "step down": "told to step down",
    "terminate": "stopped (SIGTERM)",
}
"""What became of the leader, by the names of `tests.e2e.processes.chaos_plans.BOUNDS`."""
_MUCH_DATA: Final = {
    ("open", "open 2 GB from a cold disk, 67 MB of it log"): "open 2 GB from a cold disk, 67 MB of it log",
    ("open", "open 2 GB from a cold disk, 1074 MB of it log"): "open 2 GB from a cold disk, 1,074 MB of it log",
    (
        "snapshot",
        "seconds until a node with so much serves again",
    ): "start a node that holds as much as the snapshot below",
    ("snapshot", "size of the file"): "size of the snapshot",
    ("snapshot", "seconds it takes"): "save it",
    ("snapshot", "memory of the node that saves it, growth"): "memory that saving needs",
    ("snapshot", "write p99 before and after"): "p99 of writes without saving",
    ("snapshot", "write p99 meanwhile"): "p99 of writes while it is saved",
    ("snapshot", "seconds to verify it"): "verify it",
    ("snapshot", "seconds to restore it"): "restore it",
    ("snapshot", "memory of the leader meanwhile, growth"): "memory that restoring needs on the leader",
    ("catch-up", "seconds it takes"): "a follower that was away catches up by a snapshot",
    ("catch-up", "write p99 before and after"): "p99 of writes without catching up",
    ("catch-up", "write p99 meanwhile"): "p99 of writes while it catches up",
}
"""The figures of `make stress` that operators can use, by their item and name."""


def page(results: dict[str, Any], more: Mapping[str, dict[str, Any]] | None = None) -> str:
    """Return the whole page.

    Args:
        results: what `--peer` measured.
        more: other results, by the names of `SOURCES`; missing ones are left out.
    """
    more = more or {}
    ours = {each["name"]: each for each in results["operations"] if each["program"] == "conclave"}
    peers = {each["name"]: each for each in results["operations"] if each["program"] != "conclave"}
    parts = [_HEAD]
    machines = {"requests, restarts, idle nodes": results["machine"]}
    if peers:
        parts.append(_operations(ours, peers))
    if results.get("events"):
        parts.append(_events(results["events"]))
    if "failover" in more:
        parts.append(_failover(more["failover"]["measured"]))
        machines["lost leaders"] = more["failover"]["machine"]
    if results.get("idle"):
        parts.append(_idle(results["idle"], results.get("pauses", ())))
    if "workers" in more:
        parts.append(workers_page.section(more["workers"]["workers"][0]))
        machines["workers"] = more["workers"]["machine"]
    if "growth" in more:
        parts.append(_growth(more["growth"]["growth"]))
        machines["size"] = more["growth"]["machine"]
    if "stress" in more:
        parts.append(_stress(more["stress"]["stress"]))
        machines["much data"] = more["stress"]["machine"]
    if "floors" in more:
        parts.append(_floors(more["floors"]["floors"]))
        machines["where a request's time goes"] = more["floors"]["machine"]
    return "\n".join([*parts, _machines(machines)])


def _operations(ours: dict[str, Any], peers: dict[str, Any]) -> str:
    rows = [
        (
            name,
            f"{own['rate']:,.0f}",
            f"{peers[name]['rate']:,.0f}",
            f"**{own['rate'] / peers[name]['rate']:.1f}**",
            *(f"{own[each]:.1f} / {peers[name][each]:.1f}" for each in ("p50_ms", "p99_ms")),
            _pair(own["cpu_microseconds"], peers[name]["cpu_microseconds"], 1, ",.0f"),
            _pair(own["written_bytes"], peers[name]["written_bytes"], 1024, ".0f", least=PAGE_BYTES),
        )
        for name, own in ours.items()
    ]
    heads = ("operation", "requests/s", "OpenBao", "ratio", "p50, ms", "p99, ms", "CPU, µs", "written, KiB")
    return (
        "## Requests\n\nMedians of several rounds. In columns with two figures, the first is Conclave's and the second "
        "OpenBao's. CPU and\nbytes written to disk are those of all three nodes for one request.\n\n"
        f"![requests a second beside OpenBao's](plots/{RATIOS})\n\n{_table(heads, rows)}"
    )


def _pair(own: float | None, peer: float | None, unit: int, form: str, *, least: float = 0) -> str:
    """Return two figures; a dash for one that was not measured, or is less than the least that says anything."""
    texts = ["-" if value is None or value < least else format(value / unit, form) for value in (own, peer)]
    return "" if texts == ["-", "-"] else " / ".join(texts)


def _events(events: Sequence[dict[str, Any]]) -> str:
    ours = [each for each in events if each["program"] == "conclave"]
    theirs = {each["name"]: each for each in events if each["program"] != "conclave"}
    rows = [(own["name"], *(_seconds(each) for each in (own, theirs.get(own["name"])))) for own in ours]
    return "## Restarts and lost leaders\n\n" + _table(("event", "Conclave, median / worst", "OpenBao"), rows)


def _seconds(event: dict[str, Any] | None) -> str:
    return "-" if event is None else f"{event['median_seconds']:.2f} s / {event['worst_seconds']:.2f} s"


def _failover(measured: Sequence[dict[str, Any]]) -> str:
    rows = [
        (_LOST[each["fault"]], str(each["gap"]["count"]), *(f"{each['gap'][part]:.2f} s" for part in ("p50", "p99")))
        for each in measured
    ]
    return (
        "The longest time without an accepted write, over sixteen clients that write all the time (`make failover`):\n\n"
        + _table(("the leader is", "times", "p50", "p99"), rows)
    )


def _idle(idle: Sequence[dict[str, Any]], pauses: Sequence[dict[str, Any]]) -> str:
    rows = [(each["program"], f"{each['resident_bytes'] / 1e6:.0f}", f"{each['cpu_percent']:.1f}") for each in idle]
    text = "## An idle node\n\n" + _table(("program", "memory, MB", "CPU, % of a core"), rows)
    for each in pauses:
        text += (
            f"\nWhile the requests above were measured, the leader's garbage collector ran {each['collections']:,} times, "
            f"for {each['longest_ms']:.0f} ms at most.\n"
        )
    return text


def _growth(growth: Sequence[dict[str, Any]]) -> str:
    parts = [
        "## Size\n\nMemory includes the pages of the mapped state file that the kernel caches and can take back.\n"
    ]
    for dimension, points in by_dimension(growth).items():
        names = [name for name in points[0]["figures"] if name != FEWEST_BESIDE]
        rows = [(f"{each['size']:,}", *(_three_digits(each["figures"][name]) for name in names)) for each in points]
        parts.append(f"![{dimension}](plots/{plot_name(dimension)})\n")
        parts.append(_table((dimension, *names), rows))
    return "\n".join(parts)


def _three_digits(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def _stress(stress: Sequence[dict[str, Any]]) -> str:
    found = {(each.item, each.what): each for each in msgspec.convert(stress, list[Check])}
    rows = [
        (text, f"{_three_digits(found[name].value)} {found[name].unit}")
        for name, text in _MUCH_DATA.items()
        if name in found
    ]
    return (
        "## Much data\n\n`make stress` holds these figures to bounds. It also checks that no read is wrong, and that no "
        "corrupt snapshot is\naccepted.\n\n" + _table(("what", "measured"), rows)
    )


def _floors(floors: Sequence[dict[str, Any]]) -> str:
    found = {(each.operation, each.what): each for each in msgspec.convert(floors, list[Floor])}
    response, http = (found.get(("any", what)) for what in KINDS.values())
    bare = ""
    if response is not None and http is not None:
        bare = (
            f"An empty response takes {response.asked_cpu_microseconds:.0f} µs of it, and "
            f"{http.asked_cpu_microseconds:.0f} µs with HTTP around it.\n"
        )
    rows = []
    for name in dict.fromkeys(name for name, what in found if what in SIZES.values()):
        alone, three = (found.get((name, what)) for what in SIZES.values())
        rows.append((name, *_stage(alone)[:2], *_stage(three)))
    heads = ("operation", "one node, requests/s", "CPU, µs", "three nodes, requests/s", "CPU, µs", "of the others, µs")
    return (
        "## Where a request's time goes\n\nA worker's event loop is one thread, so it has 1,000,000 µs a second.\n"
        f"{bare}\n" + _table(heads, rows)
    )


def _stage(floor: Floor | None) -> tuple[str, str, str]:
    """Return the requests a second, and the processor's time of the node that was asked and of the others."""
    if floor is None:
        return "-", "-", "-"
    return f"{floor.rate:,.0f}", f"{floor.asked_cpu_microseconds:,.0f}", f"{floor.other_cpu_microseconds:,.0f}"


def _machines(machines: Mapping[str, dict[str, Any]]) -> str:
    """Return each day's measurements, with the machine and the versions."""
    days: dict[str, dict[str, list[str]]] = {}
    for part, machine in machines.items():
        days.setdefault(machine["time"][:10], {}).setdefault(_machine(machine), []).append(part)
    rows = [
        (day, "; ".join(f"{', '.join(parts)}: {machine}" for machine, parts in found.items()))
        for day, found in sorted(days.items())
    ]
    return "## Hardware and versions\n\n" + Table(("date", "measured"), rows).as_markdown()


def _machine(machine: dict[str, Any]) -> str:
    parts = [machine["cpu"]] if "cpu" in machine else []
    parts += [f"{machine['cores']} cores", f"Python {machine['python']}", f"Conclave {machine['conclave']}"]
    return ", ".join([*parts, machine["openbao"].partition(" (")[0]] if machine["openbao"] else parts)


def _table(heads: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> str:
    return Table(heads, rows).as_markdown()


def main() -> None:
    """Write the page and its plots."""
    PAGE.write_text(written(), encoding="utf-8")
    growth = read_results("growth")
    draw(PAGE.parent / "plots", read_results("peer")["operations"], growth["growth"] if growth else [])


def written() -> str:
    """Return the page that the committed results make."""
    return page(read_results("peer"), {name: found for name in SOURCES if (found := read_results(name))})


if __name__ == "__main__":
    main()
