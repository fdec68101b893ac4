"""Measure all parts of docs/reference/performance.md, and write its tables and the README's figures.

Each part is saved in bench/results/page/ when it ends. Only the text between `<!-- figures: NAME -->` and `<!-- end -->`
is generated.
"""

import argparse
import math
import os
import re
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from bench.comparisons.running import say
from bench.fleet.report import comparisons, on_all_nodes
from bench.fleet.rounds import Series
from bench.harness.clusters import PEERS
from bench.reporting.results import RESULTS, Result, recorded
from bench.reporting.tables import Table

ROOT: Final = Path(__file__).parents[1]
PAGES: Final = (ROOT / "docs/reference/performance.md", ROOT / "README.md")
FOLDER: Final = "page"
PARTS: Final = {
    "latency": "bench.fleet.latency",
    "fleet": "bench.fleet",
    "fleet-variants": "bench.fleet.variants",
    "headline": "bench.comparisons.headline --operations read read-root encrypt write-64 approle",
    "failover": "bench.failover --rounds 3",
    "barrier": "bench.barrier --rounds 7",
    "stores": "bench.stores --workers default --seconds 1 --failovers 1 --sizes",
    "sweep": "bench.sweep",
}
"""The command for each result, by the result's name."""
OWN_ORIGIN: Final = ("latency", "sweep")
"""Parts whose section names its own commit and machine. They can be recorded without the others."""
NOT_MEASURED: Final = "Not measured: run `make bench NAME=page`.\n"
_BLOCK: Final = re.compile(r"(<!-- figures: (.+?) -->\n).*?(<!-- end -->)", re.DOTALL)


def main(words: Sequence[str]) -> int:
    """Measure the chosen parts, and write the pages if all parts are from one commit. Return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench.pages", description=__doc__)
    parser.add_argument("--parts", nargs="*", choices=PARTS, default=list(PARTS), help="measure only these, or none")
    parser.add_argument("--noisy", action="store_true", help="measure although other programs use the machine")
    arguments = parser.parse_args(words)
    failed = [name for name in arguments.parts if not _measure(name, is_noisy=arguments.noisy)]
    return write(failed)


def publish(name: str) -> int:
    """Write the pages with a part of `OWN_ORIGIN` that was just recorded alone. Return the exit code."""
    _save(name, RESULTS / f"{name}.json")
    return write()


def write(failed: Sequence[str] = ()) -> int:
    """Write the pages from the saved results, unless a part has failed or is outdated. Return the exit code."""
    results = recorded(FOLDER)
    if missing := failed or _outdated(results):
        say(f"the page is unchanged; complete it with: scripts/bench page --parts {' '.join(missing)}")
        return 1
    for page in PAGES:
        page.write_text(filled(page.read_text(encoding="utf-8"), results), encoding="utf-8")
    return 0


def _measure(name: str, *, is_noisy: bool) -> bool:
    """Run a part, and save its result if it succeeds."""
    os.sync()  # The last part's writes would count as other load.
    began = time.monotonic()
    status = subprocess.call([sys.executable, "-m", *PARTS[name].split(), *(["--noisy"] if is_noisy else [])])
    say(f"{name}: {'failed' if status else 'done'} after {time.monotonic() - began:.0f} s")
    if status == 0:
        _save(name, RESULTS / f"local-{name}.json")
    return status == 0


def _save(name: str, file: Path) -> None:
    """Move the file of a result to its place as a part of the page."""
    (RESULTS / FOLDER).mkdir(exist_ok=True)
    moved = file.replace(RESULTS / FOLDER / f"{name}.json")
    say(f"moved to {moved}")


def _outdated(results: Mapping[str, Result]) -> list[str]:
    """Return the parts without a result from the commit and the processor of the newest one, or without any result."""
    machines = {name: each.machine for name, each in results.items() if name not in OWN_ORIGIN}
    origins = {name: (each["commit"], each["cpu"], each["cores"]) for name, each in machines.items()}
    newest = max(machines, key=lambda name: machines[name]["time"], default="")
    return [name for name in PARTS if name not in results or (name in origins and origins[name] != origins[newest])]


def filled(text: str, results: Mapping[str, Result]) -> str:
    """Return a page with the figures of these results."""
    return _BLOCK.sub(lambda found: f"{found[1]}\n{_block(found[2], results)}\n{found[3]}", text)


def _block(name: str, results: Mapping[str, Result]) -> str:
    """`name` is "origin", "summary", "encryption", "typical", or a part and either "origin" or a table's number."""
    if not results:
        return NOT_MEASURED
    if name == "origin":
        return _origin(results["fleet"])
    if name == "summary":
        waiting = _latency_summary(results["latency"]) + _failover_summary(results["failover"])
        return waiting + _fleet_summary(results["fleet"]) + _sweep_summary(results["sweep"])
    if name == "encryption":
        return _encryption(results["barrier"])
    if name == "typical":
        families = msgspec.convert(results["sweep"].figures["tables"][0], Table)
        return Table(families.heads, families.rows[:1]).as_markdown()
    part, number = name.split()
    if number == "origin":
        return _origin(results[part])
    tables, place = results[part].figures["tables"], int(number) - 1
    return msgspec.convert(tables[place], Table).as_markdown() if place < len(tables) else NOT_MEASURED


def _origin(result: Result) -> str:
    machine = result.machine
    peers = ", ".join(machine[each.name].partition(" (")[0] for each in PEERS)
    warning = (
        " · **with `--noisy`: other programs may have distorted these figures**" if result.settings.get("noisy") else ""
    )
    return (
        f"> {machine['cpu']}, {machine['cores']} cores · Python {machine['python']}, {peers} · "
        f"{machine['time'][:10]}, commit {machine['commit'] or 'unknown'}{warning}\n"
    )


def _encryption(result: Result) -> str:
    """Leave out the layers in between: they have caches, so their times do not add up."""
    layers = msgspec.convert(result.figures["tables"][1], Table)
    bare, barrier, *_, request = layers.rows
    return Table(("work", *layers.heads[1:]), [bare, barrier, request]).as_markdown()


def _latency_summary(result: Result) -> str:
    """Quote the medians at the lowest rate, which is each operation's first row."""
    rates, ours, peer = {}, {}, {}
    for name, rate, *cells, _ in reversed(result.figures["tables"][0]["rows"]):
        own, *others = (cell.partition(" / ")[0] for cell in cells)
        rates[name], ours[name], peer[name] = rate, own, min(others, key=float)
    read, write, start, standby = "kv read", "kv write", "pod start", "kv read at a standby"
    return (
        f"* At {rates[read]} requests a second, with TLS and an audit file, **a read takes {ours[read]} ms**, "
        f"a write {ours[write]} ms and a pod start {ours[start]} ms.\n"
        f"  The faster of Vault and OpenBao takes {peer[read]}, {peer[write]} and {peer[start]} ms. "
        f"These are medians at the leader.\n"
        f"  At a standby, a read takes {ours[standby]} ms, and {peer[standby]} ms with the faster peer.\n"
    )


def _fleet_summary(result: Result) -> str:
    measured = msgspec.convert(result.figures["series"], list[Series])
    compared, spread = comparisons(measured), comparisons(on_all_nodes(measured))["reads"]
    routing = (
        f"  That is with clients at the leader; spread over all nodes, they get {spread.ratio:.1f} times the reads.\n"
    )
    reads, mix, starts = (compared[name].rounded_ratio for name in ("reads", "mix", "starts"))
    return (
        f"* At full load, with TLS, an audit file and {result.settings['apps']:,} applications, Conclave serves about "
        f"**{reads} times the reads**, {mix} times the mixed requests\n  and {starts} times the pod starts "
        f"of the faster of Vault and OpenBao. Three nodes and the clients share {result.machine['cores']} cores.\n"
    ) + (routing if compared["reads"].ours.routing == "leader" else "")


def _sweep_summary(result: Result) -> str:
    summary, *_, operations = result.figures["tables"]
    _, count, mean, *_ = summary["rows"][0]
    lost = sum(ratio < 1 for *_, ratio in operations["rows"])
    return (
        f"* Those reads are the best case. Over {count} different operations on one node, the cheaper peer typically needs "
        f"**{math.floor(mean * 10) / 10} times the CPU time**\n  (geometric mean). Conclave loses {lost or 'none'} of them.\n"
    )


def _failover_summary(result: Result) -> str:
    rows = result.figures["tables"][0]["rows"]
    crash_ms = next(median for fault, _, median, _ in rows if fault == "killed")
    worst_ms = max(worst for *_, worst in rows)
    return (
        f"* Writes resume {crash_ms / 1e3:.1f} s after the leader crashes. "
        f"The slowest failover of any kind took {worst_ms / 1e3:.1f} s.\n"
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
