"""The engine of `sys/` is made of topics: nothing in one of them may hide anything in another."""

import re
from dataclasses import dataclass
from pathlib import Path

import pytest

from conclave.sdk.engine import Engine, Response, Works, operation
from conclave.system.routes.topics import Topics
from conclave.system.routes.whole import System
from tests.support.fakes import data_of, on_loop
from tests.support.roles import started_secondary


class First:
    @operation("a", read=True)
    def read_a(self, ctx):
        return Response({"ctx": ctx})


class SamePath:
    @operation("a", read=True)
    def read_b(self, ctx):
        return Response({"ctx": ctx})


class SameName:
    @operation("b", read=True)
    def read_a(self, ctx):
        return Response({"ctx": ctx})


@dataclass
class Needy:
    name: str
    count: int = 0


def engine_of(*topics):
    return type("Some", (Topics,), {"topics": topics})


def example(pattern, rest):
    return re.sub(r"\{\w+\}", "a", re.sub(r"\{\w+\.\.\.\}", rest, pattern))


@pytest.mark.parametrize(
    ("other", "reason"), [(SamePath, "First already serves 'a'"), (SameName, "First has that name")]
)
def test_a_topic_cannot_hide_another(other, reason):
    with pytest.raises(TypeError, match=reason):
        engine_of(First, other)


def test_a_topic_gets_only_the_parts_that_it_names():
    assert engine_of(Needy)(5, "a").objects[Needy] == Needy("a")


def test_a_missing_part_is_named():
    with pytest.raises(TypeError, match=r"Needy\.name: its type must be one of int"):
        engine_of(Needy)(5)


def test_only_a_route_of_sys_declares_where_it_works():
    @operation("a", read=True, works=Works.ON_SECONDARY)
    def handler(_self, ctx):
        return Response({"ctx": ctx})

    with pytest.raises(TypeError, match="only a route of sys/"):
        type("Other", (Engine,), {"type": "other", "handler": handler})


@on_loop
async def test_the_example_for_contributors_works():
    guide = (Path(__file__).parents[3] / "CONTRIBUTING.md").read_text().partition("## A route of sys/")[2]
    names = {"__name__": __name__}
    exec(guide.partition("```python\n")[2].partition("```")[0], names)

    async with started_secondary() as fake:
        fake.pipeline.install_system(engine_of(names["AppliedOperations"])(fake.vault))

        assert data_of(await fake.read("sys/applied"))["index"] > 0


@pytest.mark.parametrize("rest", ["a", "a/b"])
def test_no_pattern_hides_another(rest):
    hidden = [
        each
        for each in System.declarations()
        if System.match(example(each.pattern, rest), each.operation).declaration != each
    ]

    assert hidden == []


def test_every_operation_says_what_it_does() -> None:
    assert [each.pattern for each in System.declarations() if not each.summary] == []
