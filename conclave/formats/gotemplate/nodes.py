"""The parts of a parsed Go template. `parser.py` has the grammar, and `execution.py` applies the nodes to data.

A template is a `Body`: text, and *actions* between `{{` and `}}`. In `{{.Name | printf "%s!"}}`, the action has a `Pipe` of
two `Command`s, and the second command has two operands.

A node's `at` is its position in the template's text, in characters, and `str(node)` is its source. Both are for error
messages.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Dot:
    """The current value, `.`."""

    at: int

    def __str__(self) -> str:
        return "."


@dataclass(frozen=True, slots=True)
class Nil:
    """The constant `nil`."""

    at: int

    def __str__(self) -> str:
        return "nil"


@dataclass(frozen=True, slots=True)
class Constant:
    """A number, boolean or string."""

    at: int
    source: str
    value: bool | int | float | str

    def __str__(self) -> str:
        return self.source


@dataclass(frozen=True, slots=True)
class Field:
    """Fields of the current value: `.a.b`."""

    at: int
    names: tuple[str, ...]

    def __str__(self) -> str:
        return "".join(f".{name}" for name in self.names)


@dataclass(frozen=True, slots=True)
class Variable:
    """A variable, and fields of its value: `$x.a`."""

    at: int
    name: str
    names: tuple[str, ...] = ()

    def __str__(self) -> str:
        return ".".join((self.name, *self.names))


@dataclass(frozen=True, slots=True)
class Function:
    at: int
    name: str

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True, slots=True)
class Pipe:
    """Commands, each with the result of the previous one as its last argument.

    Attributes:
        variables: those that get the value, as in `$x := …`. Only `range` can have two: the key and the element.
        is_assignment: whether the variables already exist (`=`) or are declared here (`:=`).
    """

    at: int
    commands: tuple[Command, ...]
    variables: tuple[str, ...] = ()
    is_assignment: bool = False

    def __str__(self) -> str:
        sign = " = " if self.is_assignment else " := "
        names = ", ".join(self.variables) + sign if self.variables else ""
        return names + " | ".join(map(str, self.commands))


@dataclass(frozen=True, slots=True)
class Chain:
    """Fields of the value of a pipeline in parentheses: `(f x).a`."""

    at: int
    inner: Operand
    names: tuple[str, ...]

    def __str__(self) -> str:
        inner = f"({self.inner})" if isinstance(self.inner, Pipe) else str(self.inner)
        return inner + "".join(f".{name}" for name in self.names)


Operand = Dot | Nil | Constant | Field | Variable | Function | Pipe | Chain


@dataclass(frozen=True, slots=True)
class Command:
    """An operand, or a function with its arguments."""

    at: int
    operands: tuple[Operand, ...]

    def __str__(self) -> str:
        return " ".join(f"({each})" if isinstance(each, Pipe) else str(each) for each in self.operands)


@dataclass(frozen=True, slots=True)
class Text:
    """Text between actions."""

    text: str


@dataclass(frozen=True, slots=True)
class Action:
    """A pipeline whose value is written, unless it sets variables."""

    pipe: Pipe


@dataclass(frozen=True, slots=True)
class If:
    """`if`: one of two bodies."""

    pipe: Pipe
    body: Body
    otherwise: Body


@dataclass(frozen=True, slots=True)
class With:
    """`with`: as `if`, and in the first body the value is the dot."""

    pipe: Pipe
    body: Body
    otherwise: Body


@dataclass(frozen=True, slots=True)
class Range:
    """`range`: a body for each element, or another if there is none."""

    pipe: Pipe
    body: Body
    otherwise: Body


@dataclass(frozen=True, slots=True)
class Break:
    """Ends the innermost `range`."""


@dataclass(frozen=True, slots=True)
class Continue:
    """Goes on with the next element of the innermost `range`."""


@dataclass(frozen=True, slots=True)
class Call:
    """`template`: another template, by name, with a value as its dot."""

    at: int
    name: str
    pipe: Pipe | None

    def __str__(self) -> str:
        argument = f" {self.pipe}" if self.pipe else ""
        return '{{template "' + self.name + '"' + argument + "}}"


Node = Text | Action | If | With | Range | Break | Continue | Call
Body = tuple[Node, ...]
