"""A declaration that cannot work fails when its class is defined."""
# ruff: noqa: ARG001, ARG005  # Only the signatures of these handlers matter.

from datetime import datetime
from pathlib import Path
from typing import Annotated, Any, Literal

import pytest
from msgspec import Meta, Raw, Struct, defstruct

from conclave import engines, methods
from conclave.sdk import Engine, operation
from conclave.sdk.engine.checks import check_complete


class Fields(Struct):
    size: int = 0


class Others(Struct):
    colour: str = ""


class WithFile(Struct):
    file: Path | None


class Tree(Struct):
    children: list[Tree]


def declare(hint):
    class Sample(Engine):
        @operation("roles", update=defstruct("WriteRole", [("size", int), ("note", hint)]))
        def write_role(self, ctx, body): ...

    return Sample


@pytest.mark.parametrize(
    ("hint", "problem"),
    [
        (Annotated[str | None, Meta(max_length=1024)], r"Can only set `max_length`.*in a union, write"),
        ("Annotated[int, Meta(pattern='a')]", "Can only set `pattern`"),
        (list[str] | set[str], "Type unions may not contain"),
        (defstruct("Part", [("size", Annotated[str, Meta(ge=1)])]), "Can only set `ge`"),
        (Path, "no JSON value is a Path"),
        (dict[str, list[WithFile]], "file: no JSON value is a Path"),
        (tuple[str, Raw], "only a whole field can be Raw"),
        (dict[int, str], "the keys of a JSON object are strings"),
    ],
)
def test_a_field_that_takes_no_value_is_named(hint, problem):
    with pytest.raises(
        TypeError, match=rf"Sample\.write_role, update of 'roles': the field WriteRole\.note .*{problem}"
    ):
        declare(hint)


@pytest.mark.parametrize(
    "hint",
    [
        Annotated[str, Meta(max_length=1024)] | None,
        Annotated[Raw | None, Meta(description="Any JSON.")],
        Literal[6, 8],
        dict[str, Any],
        object,
        bytes,
        datetime,
        Tree,
        "Fields | None",
        "DefinedLater",
        "pytest.defined_later",
        defstruct("Part", [("later", "DefinedLater")]),
    ],
)
def test_a_field_that_can_work_is_accepted(hint):
    assert len(list(declare(hint).declarations())) == 1


@pytest.mark.parametrize("hint", [Fields, tuple[str, ...], Annotated[Literal[6, 8], Meta(description="Digits.")]])
def test_a_query_cannot_require_more_than_text(hint):
    required, optional = (defstruct("Query", [field]) for field in (("part", hint), ("part", hint, None)))

    operation("x", update=required, read=optional)(lambda self, ctx, body: None)
    with pytest.raises(TypeError, match=r"the field Query\.part cannot be decoded: a query has only text"):
        operation("x", read=required)(lambda self, ctx, body: None)


def test_the_fields_of_built_in_engines_are_right_after_their_import():
    for engine in (*engines.REGISTRY.values(), *methods.REGISTRY.values()):
        for each in engine.declarations():
            check_complete(f"{engine.__name__}.{each.handler_name}", each.operation, each.fields or Struct)


def reads_colour(self: Any, ctx: Any, body: Others) -> str:
    return body.colour


def reads_colour_by_name(self: Any, ctx: Any, body: Others) -> str:
    return body.colour


@pytest.mark.parametrize(
    ("pattern", "fields", "handler", "problem"),
    [
        ("x", dict, lambda self, ctx, body: None, "must be True or a subclass of msgspec.Struct"),
        ("x", Fields(), lambda self, ctx, body: None, "must be True or a subclass of msgspec.Struct"),
        ("{name}/{name}", True, lambda self, ctx, name: None, "a name of its own"),
        ("{body}", Fields, lambda self, ctx, body: None, "a name of its own"),
        ("x", True, lambda self: None, r"is called with \(self, ctx\)"),
        ("{name}", True, lambda self, ctx, name, /: None, r"is called with \(self, ctx, name=…\)"),
        ("x", Fields, reads_colour, "reads Others.colour, and is given Fields"),
        ("x", Fields, reads_colour_by_name, "reads Others.colour, and is given Fields"),
    ],
)
def test_a_handler_that_cannot_be_called_is_rejected(pattern, fields, handler, problem):
    with pytest.raises(TypeError, match=problem):
        operation(pattern, update=fields)(handler)


class Base(Engine):
    @operation("keys/{name}", update=Fields)
    def write(self, ctx, name, body): ...


def test_an_override_takes_the_arguments_of_its_route():
    with pytest.raises(TypeError, match=r"Child\.write, update of 'keys/{name}': the method is called with"):
        type("Child", (Base,), {"write": lambda self, ctx, key, body: None})


def test_an_override_may_take_any_arguments():
    class Child(Base):
        def write(self, *arguments, **more): ...

    assert list(Child.declarations()) == list(Base.declarations())


def test_before_init_names_a_method():
    with pytest.raises(TypeError, match=r"Sample\.absent, read of 'x': the class has no method 'absent'"):

        class Sample(Engine):
            @operation("x", read=True, before_init="absent")
            def read(self, ctx): ...
