from typing import Annotated, Literal

import pytest

from conclave.formats.annotations import unaliased

type Name = Annotated[str, "inner"]
type Names = list[Name]
type Choice = Literal["a", "b"]
type Marked[T] = Annotated[T, "generic"]
type Swapped[K, V] = dict[V, K]
type Same[T] = T
type Tree = dict[str, Tree] | Name


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        (int, int),
        (Choice, Literal["a", "b"]),
        (Annotated[Name, "outer"], Annotated[str, "inner", "outer"]),
        (Names | None, list[Annotated[str, "inner"]] | None),
        (tuple[Name, ...], tuple[Annotated[str, "inner"], ...]),
        (Marked[Name], Annotated[str, "inner", "generic"]),
        (Swapped[int, str], dict[str, int]),
        (Same[Name], Annotated[str, "inner"]),
        (Tree, dict[str, Tree] | Annotated[str, "inner"]),
    ],
)
def test_an_annotation_is_written_out(annotation, expected):
    assert unaliased(annotation) == expected
