"""The parts of a parsed template. `str(node)` is its source in the form for error messages."""

from msgspec import Struct


class Dot(Struct, frozen=True):
    """The current value, `.`."""

    at: int

    def __str__(self) -> str:
        return "."


class Nil(Struct, frozen=True):
    """The constant `nil`."""

    at: int

    def __str__(self) -> str:
        return "nil"


class Constant(Struct, frozen=True):
    """A number, boolean or string."""

    at: int
    source: str
    value: bool | int | float | str

    def __str__(self) -> str:
        return self.source


class Field(Struct, frozen=True):
    """Fields of the current value: `.a.b`."""

    at: int
    names: tuple[str, ...]

    def __str__(self) -> str:
        return "".join(f".{name}" for name in self.names)


class Variable(Struct, frozen=True):
    """A variable, and fields of its value: `$x.a`."""

    at: int
    name: str
    names: tuple[str, ...] = ()

    def __str__(self) -> str:
        return ".".join((self.name, *self.names))


class Function(Struct, frozen=True):
    at: int
    name: str

    def __str__(self) -> str:
        return self.name


class Pipe(Struct, frozen=True):
    """Commands, each with the result of the previous one as its last argument.

    Attributes:
        variables: names for the value; of `range`, the last two may be key and element.
        is_assignment: whether the variables already exist (`=`) or are declared here (`:=`).
    """

    at: int
    commands: tuple["Command", ...]
    variables: tuple[str, ...] = ()
    is_assignment: bool = False

    def __str__(self) -> str:
        sign = " = " if self.is_assignment else " := "
        names = ", ".join(self.variables) + sign if self.variables else ""
        return names + " | ".join(map(str, self.commands))


class Chain(Struct, frozen=True):
    """Fields of the value of a pipeline in parentheses: `(f x).a`."""

    at: int
    inner: "Operand"
    names: tuple[str, ...]

    def __str__(self) -> str:
        inner = f"({self.inner})" if isinstance(self.inner, Pipe) else str(self.inner)
        return inner + "".join(f".{name}" for name in self.names)


Operand = Dot | Nil | Constant | Field | Variable | Function | Pipe | Chain


class Command(Struct, frozen=True):
    """An operand, or a function with its arguments."""

    at: int
    operands: tuple[Operand, ...]

    def __str__(self) -> str:
        return " ".join(f"({each})" if isinstance(each, Pipe) else str(each) for each in self.operands)


class Text(Struct, frozen=True):
    """Text between actions."""

    text: str


class Action(Struct, frozen=True):
    """A pipeline whose value is written, unless it sets variables."""

    pipe: Pipe


class If(Struct, frozen=True):
    """`if`: one of two bodies."""

    pipe: Pipe
    body: "Body"
    otherwise: "Body"


class With(Struct, frozen=True):
    """`with`: as `if`, and in the first body the value is the dot."""

    pipe: Pipe
    body: "Body"
    otherwise: "Body"


class Range(Struct, frozen=True):
    """`range`: a body for each element, or another if there is none."""

    pipe: Pipe
    body: "Body"
    otherwise: "Body"


class Break(Struct, frozen=True):
    """Ends the innermost `range`."""


class Continue(Struct, frozen=True):
    """Goes on with the next element of the innermost `range`."""


class Call(Struct, frozen=True):
    """`template`: another template, by name, with a value as its dot."""

    at: int
    name: str
    pipe: Pipe | None

    def __str__(self) -> str:
        return f'{{{{template "{self.name}"{" " + str(self.pipe) if self.pipe else ""}}}}}'


Node = Text | Action | If | With | Range | Break | Continue | Call
Body = tuple[Node, ...]
