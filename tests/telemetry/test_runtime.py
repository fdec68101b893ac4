"""The collector is measured until it is stopped; threads that wait for the interpreter get it soon."""

import gc
import subprocess
import sys

import pytest

from conclave.telemetry.metrics import Metrics
from conclave.telemetry.runtime import SWITCH_SECONDS, CollectorWatch, share_interpreter


def test_each_collection_and_its_pause_are_counted_until_the_watch_ends() -> None:
    metrics = Metrics()
    watch = CollectorWatch(metrics)
    try:
        gc.collect()
        gc.collect()
    finally:
        watch.stop()
    runs = metrics.gc_runs.value
    gc.collect()

    assert metrics.gc_runs.value == runs >= 2
    assert metrics.gc_pause_ns.count == runs
    assert metrics.gc_total_pause_ns.value == metrics.gc_pause_ns.total > 0


def test_the_memory_in_use_is_read_when_somebody_looks() -> None:
    metrics = Metrics()
    CollectorWatch(metrics).stop()

    assert metrics.alloc_bytes.value > 1 << 20


@pytest.mark.own_process
def test_a_thread_waits_no_longer_for_the_interpreter_than_it_should() -> None:
    share_interpreter()

    assert abs(sys.getswitchinterval() - SWITCH_SECONDS) < 1e-6


def test_memory_of_large_requests_goes_back_to_the_system() -> None:
    program = """
from conclave.telemetry.metrics import Metrics
from conclave.telemetry.runtime import CollectorWatch, settle_memory

settle_memory()
metrics, kept = Metrics(), []
CollectorWatch(metrics)
before = metrics.alloc_bytes.value
for _ in range(4):
    large = b"x" * (24 << 20)
    kept.append(b"x" * 100_000)
    del large
print(int(metrics.alloc_bytes.value - before))
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert int(ended.stdout) < 4 << 20
