"""`python -m tests.runner suite|fault NAME...`, `all`, or `ci COMMIT`. ARGS has further arguments for each command."""

import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from xml.etree import ElementTree as ET

from tests.runner import ci
from tests.runner.steps import FAULTS, INCLUDED, LAST, SUITES, TIMED, WAITING
from tests.support.programs import FOR_MAKE_TEST, Missing, path_with, program

REPORTS = Path("build/reports")
CANNOT_RUN = 77
ISOLATE = ["unshare", "--map-root-user", "--net"]


def main(kind="suite", *names):
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # Each process of pytest would rewrite all assertions again.
    if kind == "all":
        return summarize(run_everything())
    if kind == "ci":
        return summarize(run_ci(*names))
    table = FAULTS if kind == "fault" else SUITES
    if not names or not table.keys() >= set(names):
        _say(
            f"make {kind} NAME=..., with one of these:", *(f"  {name:14}{step.summary}" for name, step in table.items())
        )
        return 2 if names else 0
    return summarize([run_step(name) for name in names])


def run_everything():
    """Run each step, also after a failure, and return the lines of the summary."""
    steps = SUITES | FAULTS
    others = [name for name in steps if name not in (*INCLUDED, *TIMED, *WAITING, *LAST)]
    timed, others, waiting, last = (
        {name: steps[name].short for name in each} for each in (TIMED, others, WAITING, LAST)
    )
    return _run_steps(timed) + _run_steps(others, beside=waiting) + _run_steps(last)


def run_ci(commit):
    """Run the steps for each commit and this one's turns, also after a failure, and return the lines of the summary."""
    turns = {}
    for turn in ci.turns_of(commit):
        missing = _missing(turn.name)
        _say(f"in turn: {turn.name} {turn.variables}" + (f"; left out, without {missing}" if missing else ""))
        if not missing:
            turns[turn.name] = f"{ci.SEED} {turn.variables}"
    return _run_steps(dict.fromkeys(ci.FIRST, "")) + _run_steps(turns | dict.fromkeys(ci.THEN, ""), beside=ci.BESIDE)


def _run_steps(steps, beside=None):
    """Both arguments have the variables of each step. Those `beside` run in the background, one after the other."""
    background = ThreadPoolExecutor(1)
    try:
        later = [background.submit(_run_logged, *each) for each in (beside or {}).items()]
        return [run_step(*each) for each in steps.items()] + [each.result() for each in later]
    finally:
        background.shutdown(cancel_futures=True)


def run_step(name, defaults="", output=None):
    """Return the step's line of the summary. `defaults` has words like `ROUNDS=2`."""
    step, report, began = (SUITES | FAULTS)[name], REPORTS / f"{name}.xml", time.monotonic()
    _say(f"\n=== {name}: {step.summary}" + (f" (see {output.name})" if output else ""))
    report.unlink(missing_ok=True)
    variables = dict(each.split("=", 1) for each in defaults.split())
    if name in TIMED:
        os.sync()  # While the kernel writes back the files of the set-up, a node's sync can take 0.3 s.
    code = _run(name, variables | os.environ | {"REPORT": str(report)}, output)
    is_skipped = code == CANNOT_RUN and os.environ.get("CI") != "true"
    verdict = "skipped" if is_skipped else "FAILED" if code else "passed"
    _say(f"=== {name}: {verdict}")  # The summary can be more than an hour away.
    minutes, seconds = divmod(round(time.monotonic() - began), 60)
    return f"{verdict:9}{name:14}{minutes:3}:{seconds:02}  {_details(report)}".rstrip()


def summarize(lines):
    _say("\n=== summary", *lines)
    return int(any(line.startswith("FAILED") for line in lines))


def _run_logged(name, defaults):
    REPORTS.mkdir(parents=True, exist_ok=True)
    with (log := REPORTS / f"{name}.log").open("w") as output:
        line = run_step(name, defaults, output)
    if not line.startswith("passed"):
        _say(log.read_text(errors="replace"), line)
    return line


def _missing(name):
    """Return the programs that a step needs on PATH, and does not find."""
    return ", ".join(each for each in (SUITES | FAULTS)[name].needs.split() if not shutil.which(each))


def _run(step_name, variables, output):
    step = (SUITES | FAULTS)[step_name]
    programs, command, prefix = step.programs.split(), f"{step.command} {variables.get('ARGS', '')}", []
    if missing := _missing(step_name):
        _say(f"these tests need {missing} on PATH; see docs/internals/testing.md")
        return CANNOT_RUN
    if step.is_isolated:
        if subprocess.call([*ISOLATE, "true"]):
            _say("these tests need root or unprivileged user namespaces")
            return CANNOT_RUN
        programs, command, prefix = [*programs, "busybox"], f"busybox ip link set lo up && {command}", ISOLATE
        variables = {name: value for name, value in variables.items() if not name.lower().endswith("_proxy")}
    try:
        variables["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), _prepare(programs)])
    except Missing as error:
        _say(error)
        return CANNOT_RUN
    return subprocess.call([*prefix, "sh", "-c", command], env=variables, stdout=output, stderr=output)


def _prepare(names):
    """Get the programs before any test's time runs, and return a PATH. A missing default one skips only its tests."""
    found = [name for name in names if name != "default" and not name.startswith("-")]
    for name in (each for each in FOR_MAKE_TEST if "default" in names and not f"-{each}".startswith(tuple(names))):
        with suppress(Missing):
            program(name)
            found.append(name)
    return path_with(*found)


def _details(report):
    """Return the counts of a report of pytest, and the names of the failed tests."""
    if not report.exists():
        return ""
    tests = ET.parse(report).findall(".//testcase")
    skipped = sum(test.find("skipped") is not None for test in tests)
    failed = [test for test in tests if {"failure", "error"} & {each.tag for each in test}]
    names = "".join(f"\n    {test.get('classname')}::{test.get('name')}" for test in failed)
    return f"{len(tests):,} tests" + (f", {skipped} skipped" if skipped else "") + names


def _say(*lines):
    print(*lines, sep="\n", flush=True)  # noqa: T201  # a program's output


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
