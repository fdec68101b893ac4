"""A scratch state behaves like a dictionary, whenever its buffer is written."""

import contextlib
import random

import pytest

from conclave.storage.state import scratch
from conclave.storage.state.scratch import Scratch

PREFIX = bytes(16)
KEYS = [PREFIX + bytes([number]) * 16 for number in range(8)]


def _change(state, model, chance):
    key = chance.choice(KEYS)
    match chance.choice(["put", "put", "delete", "marker", "keys"]):
        case "put":
            model[key] = chance.randbytes(40)
            state.put(key, model[key])
        case "delete":
            model.pop(key, None)
            state.delete(key)
        case "marker":
            assert state.has_marker(key) == (key in model)
        case "keys":
            assert state.keys(PREFIX) == sorted(model)


@pytest.mark.parametrize("buffered_bytes", [1, 500, 1 << 20])
def test_a_roll_back_undoes_exactly_the_changes_since_its_savepoint(tmp_path, monkeypatch, buffered_bytes):
    monkeypatch.setattr(scratch, "BUFFERED_BYTES_MAX", buffered_bytes)
    chance, model, savepoints = random.Random(buffered_bytes), {KEYS[0]: b"copied"}, []
    with contextlib.closing(Scratch(tmp_path)) as state:
        state.extend(list(model.items()))

        for _ in range(5000):
            step = chance.random()
            if step < 0.15:
                savepoints.append((state.savepoint(), dict(model)))
            elif step < 0.3 and savepoints:
                savepoint, model = savepoints.pop()
                state.roll_back(savepoint)
            elif step < 0.35:
                savepoints.clear()
                state.settle()
            else:
                _change(state, model, chance)
            assert {key: state.get(key) for key in KEYS} == {key: model.get(key) for key in KEYS}

        assert (state.count, list(state.pairs())) == (len(model), sorted(model.items()))
