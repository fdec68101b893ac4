"""The barrier's benchmark measures each size and each layer."""

from types import SimpleNamespace

from bench.barrier import records, stack
from bench.observing.rounds import Sample


def test_both_directions_are_measured_for_each_size():
    names = [each.bare.name for each in records.measure(rounds=1)]

    assert names == [f"{direction} {size}" for size in records.SIZES for direction in ("encrypt", "decrypt")]


def test_each_layer_serves_reads_and_writes(monkeypatch):
    monkeypatch.setattr(stack, "VERSIONS", 1)
    monkeypatch.setattr(stack, "_fill_real", lambda _: (30.0, 90.0))
    monkeypatch.setattr(stack, "sample", lambda side, _: Sample(1.0, side))

    layers = stack.measure(SimpleNamespace(), rounds=1)

    assert (len(layers), layers[0].name, layers[-1]) == (8, "bare AES-GCM", (stack.REAL_NODE, 30.0, 90.0))
