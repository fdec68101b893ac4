"""Many patterns against many strings."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conclave.formats.globs import matches_glob
from conclave.sdk.auth import patterns
from conclave.sdk.auth.patterns import any_cooperatively, glob_steps

WORDS = st.lists(st.text("ab*\0", max_size=5), max_size=4)


@given(globs=WORDS, texts=WORDS)
def test_the_steps_find_what_each_pair_would(globs: list[str], texts: list[str]) -> None:
    assert any(glob_steps(globs, texts)) == any(matches_glob(glob, text) for glob in globs for text in texts)


def test_the_steps_of_usual_patterns_do_not_grow_with_the_texts() -> None:
    globs, texts = [f"*-{number}-*" for number in range(250)], [f"unit-{number}" for number in range(1000)]

    assert len(list(glob_steps(globs, texts))) == len(list(glob_steps(globs, texts[:1])))


def test_other_work_runs_between_the_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(patterns, "STEP_SECONDS", -1.0)
    done: list[str] = []

    async def run() -> bool:
        asyncio.get_running_loop().call_soon(done.append, "other work")
        return await any_cooperatively(bool(done) for _ in range(2))

    assert asyncio.run(run())
