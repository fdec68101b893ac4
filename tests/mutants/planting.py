"""Runs collected tests in forks of pytest's process, so that a mutant costs neither imports nor a collection."""

import gc
import os
import pickle
import resource
import signal
import sys
import tempfile
import time
from collections import defaultdict
from functools import cache, lru_cache
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from types import CodeType, FunctionType

import coverage
import pytest

from tests.mutants.generating import source_of
from tests.runner.core import ROOT

MEMORY_BYTES_MAX = 3 << 30
"""A mutant can allocate without an end."""


def in_fork(work):
    """Call `work(report)` in a child process. Return the values that it has reported, also if it has crashed."""
    with tempfile.TemporaryFile(buffering=0) as file:
        if not (pid := os.fork()):
            try:
                work(lambda value: pickle.dump(value, file))
            finally:
                os._exit(0)
        os.waitpid(pid, 0)
        values, size = [], file.tell()
        file.seek(0)
        while file.tell() < size:
            values.append(pickle.load(file))  # from our own child
        return values


class Tests:
    """The collected tests, by their numbers.

    Attributes:
        seconds: the CPU time of each.
        by_line: those that run a line of a file.
    """

    def __init__(self, items, files):
        self.items = items
        found = in_fork(lambda report: report((*self._measure(files, report), list(sys.modules))))
        if isinstance(found[-1], int):
            pytest.exit(f"{items[found[-1]].nodeid} fails without a mutant", 1)
        self.seconds, self.by_line, modules = found[-1]
        for name in (each for each in modules if each.startswith("conclave.")):  # Each fork would import them again.
            import_module(name)
        self._functions = _live_functions()

    def can_plant(self, mutant):
        """Python rejects a function's new code if it uses other variables of the enclosing scope."""
        return all(old.__code__.co_freevars == new.co_freevars for old, new in self._changed_code(mutant))

    def first_failure(self, numbers, mutant=None):
        """Return the first of these tests that fails, crashes or hangs; None if all pass."""
        changes = self._changed_code(mutant) if mutant else ()

        def work(report):
            resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
            for function, code in changes:
                function.__code__ = code
            for number in self._run(numbers):
                report(number)
                signal.setitimer(signal.ITIMER_PROF, 2 + 3 * self.seconds[number])
                signal.setitimer(signal.ITIMER_REAL, 20 + 20 * self.seconds[number])
            report(None)

        return in_fork(work)[-1]

    def _measure(self, files, report):
        meter = coverage.Coverage(None, include=[str(ROOT / each) for each in files], config_file=False)
        meter.set_option("run:core", "ctrace")  # The only fast one that tells tests apart.
        starts = []
        with meter.collect():
            for number in self._run(range(len(self.items))):
                report(number)
                meter.switch_context(str(number))
                starts.append(time.process_time())
        seconds = [end - start for start, end in pairwise([*starts, time.process_time()])]
        contexts = {file: meter.get_data().contexts_by_lineno(str(ROOT / file)) for file in files}
        return seconds, {(file, line): set(map(int, each)) for file in files for line, each in contexts[file].items()}

    def _run(self, numbers):
        """Yield each number before its test runs. A failure ends the process."""
        self.items[0].config.pluginmanager.register(_ExitAtFailure())
        for number, following in pairwise([*numbers, None]):
            yield number
            item = self.items[number]
            item.ihook.pytest_runtest_protocol(item=item, nextitem=None if following is None else self.items[following])

    def _changed_code(self, mutant):
        old, new = _codes(mutant.file, source_of(mutant.file)), _codes(mutant.file, mutant.source)
        keys = ((each, _key(each.__code__)) for each in self._functions[ROOT / mutant.file])
        return [(function, new[key]) for function, key in keys if key in new and new[key] != old[key]]


class _ExitAtFailure:
    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call):
        if call.excinfo is not None and call.excinfo.type is not pytest.skip.Exception:
            os._exit(0)


def _live_functions():
    """Return the functions of each file. Changing these, and not their modules, also reaches names that were imported."""
    found, resolve = defaultdict(list), cache(lambda name: Path(name).resolve())
    gc.unfreeze()
    for each in gc.get_objects():
        if type(each) is FunctionType:
            found[resolve(each.__code__.co_filename)].append(each)
    gc.freeze()
    return found


def _key(code):
    return code.co_qualname, code.co_firstlineno


@lru_cache(2)
def _codes(file, source):
    found = [compile(source, ROOT / file, "exec")]
    for code in found:
        found += [each for each in code.co_consts if isinstance(each, CodeType)]
    return {_key(code): code for code in found}
