"""Long runs against real nodes: `python -m tests.e2e.processes --minutes 10`, `--kills 50`, `--failover 10`, `--steady 30`,
`--orphans 200`. With `--store`, the nodes of `--minutes` run on PostgreSQL or etcd.

The exit code is 1 if anything was wrong, or took longer than it may. The nodes' data and logs are kept then, and removed
otherwise. A run that is told to end (SIGTERM, SIGINT) ends its nodes first.
"""

import argparse
import asyncio
import fnmatch
import logging
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

import msgspec

from bench.harness.processes import end_children
from tests.e2e.processes.chaos import Verdict, can_have_small_disks, running
from tests.e2e.processes.chaos_plans import RAFT_FAULTS, Schedule, chaos, describe, failover, kills, report, steady
from tests.e2e.processes.lenders import LENDERS
from tests.e2e.processes.orphans import lending
from tests.e2e.processes.stores.members import STORES
from tests.e2e.processes.stores.run import FAILOVERS, PLANTED, STORE_FAULTS, running_on, store_chaos
from tests.support.programs import Missing, program


def main() -> int:
    """Make the runs that are asked for, and print their report."""
    options = _options()
    logging.getLogger("conclave").setLevel(logging.ERROR)  # A store's driver would warn each time that a run reads it.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    try:
        return _play_orphans(options) if options.orphans else _play(options)
    finally:
        end_children()


def _play(options: argparse.Namespace) -> int:
    plan = next(name for name in ("kills", "failover", "steady", "chaos") if getattr(options, name))
    if options.has_clocks:
        try:
            program("libfaketime.so.1")
        except Missing as error:
            sys.exit(f"{error}; or use --without-clock-jumps")
    # What is measured is not to be the relays', so they are there only where wires are cut.
    wires = {"kills": [False], "failover": [False, True], "steady": [False], "chaos": [True]}[plan]
    directories = [Path(tempfile.mkdtemp(prefix="conclave-chaos-")) for _ in wires]
    verdicts = [_run(options, directory, has_wires=has) for directory, has in zip(directories, wires, strict=True)]
    plan = "-".join(filter(None, (plan, options.store, options.plant)))
    told = report(plan, options.seed, verdicts)
    text = describe(told)
    _say(text)
    path: Path = options.report or Path("build") / f"{plan}-{options.seed}"
    path.parent.mkdir(exist_ok=True)
    path.with_suffix(".txt").write_text(text)
    path.with_suffix(".json").write_bytes(msgspec.json.format(msgspec.json.encode(told)) + b"\n")
    _say(f"{path.with_suffix('.txt')} and .json have this, too")
    if told.wrong:
        return 1
    for directory in directories:
        shutil.rmtree(directory)
    return 0


def _run(options: argparse.Namespace, directory: Path, *, has_wires: bool) -> Verdict:
    _say(f"seed {options.seed}, nodes in {directory}")
    has_small_disks = bool(options.chaos) and can_have_small_disks()
    schedule = Schedule(options.chaos * 60, options.faults)
    if options.store:
        with running_on(
            options.store,
            directory,
            options.seed,
            has_small_disks=has_small_disks,
            has_clocks=options.has_clocks,
            workers=options.workers,
            plant=options.plant,
        ) as on_store:
            return on_store.judged(lambda: store_chaos(on_store, schedule))
    with running(
        directory,
        options.seed,
        has_wires=has_wires,
        has_small_disks=has_small_disks,
        has_clocks=options.has_clocks,
        has_subscribers=bool(options.chaos),
        workers=options.workers,
    ) as run:
        if options.kills:
            kills(run, options.kills)
        elif options.failover:
            failover(run, options.failover)
        elif options.steady:
            steady(run, options.steady * 60, options.burners)
        else:
            return run.judged(lambda: chaos(run, schedule))
        return run.finish()


def _play_orphans(options: argparse.Namespace) -> int:
    return max(_lend(options, kind) for kind in options.accounts or LENDERS)


def _lend(options: argparse.Namespace, kind: str) -> int:
    directory = Path(tempfile.mkdtemp(prefix="conclave-orphans-"))
    _say(f"{kind}: seed {options.seed}, nodes in {directory}")
    with lending(directory, options.seed, kind) as run:
        asyncio.run(run.play(options.orphans, _say))
    _say(run.report())
    if run.complaints:
        _say(
            f"again: python -m tests.e2e.processes --orphans {len(run.rounds)} --accounts {kind} --seed {options.seed}"
        )
        return 1
    shutil.rmtree(directory)
    return 0


def _say(text: str) -> None:
    print(text, flush=True)  # noqa: T201  (a program's output)


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.processes", description=__doc__)
    plan = parser.add_mutually_exclusive_group(required=True)
    plan.add_argument("--minutes", dest="chaos", type=float, default=0, help="faults of every kind, for so long")
    plan.add_argument("--kills", type=int, default=0, help="kill any node, so many times")
    plan.add_argument("--failover", type=int, default=0, help="lose the leader in each of seven ways, so many times")
    plan.add_argument("--steady", type=float, default=0, help="no faults, for so many minutes; nobody else may lead")
    plan.add_argument(
        "--orphans", type=int, default=0, help="lend accounts while nodes and their systems fail, for so many rounds"
    )
    parser.add_argument(
        "--accounts", nargs="*", choices=list(LENDERS), help="with --orphans: these kinds; default: all"
    )
    parser.add_argument("--workers", type=int, help="of each node; default: 2 with --minutes, otherwise 1")
    parser.add_argument("--store", choices=list(STORES), help="with --minutes: run on this store instead of Raft")
    parser.add_argument("--faults", nargs="+", default=(), help="with --minutes: only these, such as kill or 'clock-*'")
    parser.add_argument("--plant", choices=list(PLANTED), help="with --store: plant a fault; the run must then fail")
    parser.add_argument("--burners", type=int, default=6, help="with --steady: processes that use the cores besides")
    parser.add_argument(
        "--without-clock-jumps", action="store_true", help="with --minutes: where there is no libfaketime"
    )
    parser.add_argument("--seed", type=int, default=int(time.time()), help="for what is drawn at random")
    parser.add_argument("--report", type=Path, help="where the report is written, as text and as JSON; default: build/")
    options = parser.parse_args()
    options.has_clocks = bool(options.chaos) and not options.without_clock_jumps
    if options.orphans and options.workers:
        parser.error("--workers cannot be used with --orphans")
    if options.accounts and not options.orphans:
        parser.error("--accounts needs --orphans")
    if (options.store or options.faults) and not options.chaos:
        parser.error("--store and --faults need --minutes")
    known = [*STORE_FAULTS, *FAILOVERS] if options.store else [*RAFT_FAULTS]
    if unknown := [pattern for pattern in options.faults if not fnmatch.filter(known, pattern)]:
        parser.error(f"no fault matches {unknown[0]}; there are: {', '.join(known)}")
    if options.plant and not options.store:
        parser.error("--plant needs --store")
    options.workers = options.workers or (2 if options.chaos else 1)
    return options


sys.exit(main())
