"""Renders a template of Go's text/template: `Template.parse` turns the text into nodes, and `render` applies them to data.

A client may have written the template, so its work is limited: by `CALLS_MAX` nested calls of templates, and by a *budget* of
steps and characters, which a `Meter` counts down (`budget.py`). A `ValueError` in a function becomes an error of the
template, with its position.

Two values mean "nothing": None is Go's nil, and `MISSING` is the value of a key that a map lacks (`values.py`).
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, NoReturn

from conclave.formats.gotemplate import nodes
from conclave.formats.gotemplate.budget import SERVER_BUDGET, Budget, Exhausted, Meter, metered
from conclave.formats.gotemplate.errors import TemplateError
from conclave.formats.gotemplate.functions import BUILTINS, LAZY, Declared, declare, fitted
from conclave.formats.gotemplate.parser import parse
from conclave.formats.gotemplate.values import MISSING, Receiver, Record, is_nothing, is_true, printed, type_name

CALLS_MAX: Final = 100
_VARIABLES_PER_STEP: Final = 16
"""A lookup searches the variables one by one, so it costs one step of the budget for this many of them."""
_NONE_GIVEN: Final = sentinel("_NONE_GIVEN")


class _Broken(Exception):
    """Raised by `break`."""


class _Continued(Exception):
    """Raised by `continue`."""


@dataclass(frozen=True)
class Template:
    """A parsed template. Rendering does not change it.

    `bodies` has the nodes of the template itself under `name`, and those of each template that it defines under that name.
    """

    name: str
    text: str
    bodies: Mapping[str, nodes.Body]
    functions: Mapping[str, Declared]
    is_strict: bool
    budget: Budget = SERVER_BUDGET

    @classmethod
    def parse(
        cls,
        text: str,
        functions: Mapping[str, Callable[..., Any]] | None = None,
        *,
        name: str = "template",
        delimiters: tuple[str, str] = ("{{", "}}"),
        is_strict: bool = False,
        budget: Budget = SERVER_BUDGET,
    ) -> Template:
        """Parse a template.

        Args:
            functions: in addition to the built-in ones; see `functions.py`.
            name: for messages.
            delimiters: around actions; an empty one means the default.
            is_strict: a missing key of a map is an error instead of `<no value>`.
            budget: for parsing, and for each rendering.

        Raises:
            TemplateError: with the line of the error.
        """
        known = {**BUILTINS, **declare(functions or {})}
        left, right = delimiters
        parsed = parse(name, text, frozenset(known.keys() | LAZY), (left or "{{", right or "}}"), budget)
        return cls(name, text, parsed.bodies, known, is_strict, budget)

    def render(self, data: Any) -> str:
        """Return the text for `data`, the value of `.` and `$`.

        Raises:
            TemplateError: with the position of the error.
        """
        try:
            with metered(self.budget) as meter:
                return _Run(self, meter).render(data)
        except Exhausted as error:
            raise TemplateError(f"template: {self.name}: {error}") from None
        except RecursionError:
            raise TemplateError(
                f"template: {self.name}: blocks, calls or values nest too deeply (RecursionError)"
            ) from None


class _Run:
    """One rendering, which walks the nodes recursively.

    The methods share some parameters. `dot` is the current value of `.`. `last` is the result of the previous command in a
    pipeline, which becomes the last argument: in `"a" | printf "%s"`, it is "a". The first command gets `_NONE_GIVEN`,
    because None is the template's nil. `whole` is the node that the message quotes if a function fails.

    `_variables` is a stack of names and values. A block notes its height in `known`, and drops its own variables at its
    end. `_running` has the names of the nested templates, the innermost last.
    """

    def __init__(self, template: Template, meter: Meter) -> None:
        self._name = template.name
        self._text = template.text
        self._bodies = template.bodies
        self._functions = template.functions
        self._is_strict = template.is_strict
        self._running = [template.name]
        self._variables: list[tuple[str, Any]] = []
        self._written: list[str] = []
        self._characters = 0
        self._meter = meter
        self._step = meter.step

    def render(self, data: Any) -> str:
        self._variables = [("$", data)]
        self._body(self._bodies[self._name], data)
        return "".join(self._written)

    def _fail(self, node: Any, problem: str) -> NoReturn:
        before = self._text[: node.at]
        line = before.count("\n") + 1
        column = len(before[before.rfind("\n") + 1 :].encode())
        raise TemplateError(
            f'template: {self._name}:{line}:{column}: executing "{self._running[-1]}" at <{node}>: {problem}'
        )

    def _write(self, text: str) -> None:
        self._characters += len(text)
        self._meter.reserve(self._characters)
        self._meter.count(text)
        self._written.append(text)

    # -- nodes --

    def _body(self, body: nodes.Body, dot: Any) -> None:
        known = len(self._variables)
        for node in body:
            self._step()
            self._node(node, dot)
        del self._variables[known:]

    def _node(self, node: nodes.Node, dot: Any) -> None:
        match node:
            case nodes.Text():
                self._write(node.text)
            case nodes.Action():
                value = self._pipe(node.pipe, dot)
                if not node.pipe.variables:  # `{{$x := 1}}` and `{{$x = 1}}` print nothing.
                    self._write("<no value>" if is_nothing(value) else printed(value))
            case nodes.If() | nodes.With():
                known = len(self._variables)
                value = self._pipe(node.pipe, dot)
                if is_true(value):
                    self._body(node.body, value if isinstance(node, nodes.With) else dot)
                else:
                    self._body(node.otherwise, dot)
                del self._variables[known:]
            case nodes.Range():
                self._range(node, dot)
            case nodes.Break():
                raise _Broken
            case nodes.Continue():
                raise _Continued
            case nodes.Call():
                self._call(node, dot)

    def _range(self, node: nodes.Range, dot: Any) -> None:
        known = len(self._variables)
        names = node.pipe.variables
        value = self._pipe(node.pipe, dot, sets_variables=False)
        if not node.pipe.is_assignment:  # `:=` declares the loop's variables; `=` uses existing ones.
            self._variables += [(name, None) for name in names]
        known_in_loop = len(self._variables)
        is_empty = True
        for key, element in self._elements(node, value):
            is_empty = False
            self._step()
            if names:  # `range $element := …`, or `range $key, $element := …`
                self._set(names[-1], element)
            if len(names) > 1:
                self._set(names[0], key)
            try:
                self._body(node.body, element)
            except _Continued:
                pass
            except _Broken:
                break
            finally:
                del self._variables[known_in_loop:]  # `break` and `continue` skip the cleanup in `_body`.
        if is_empty:
            self._body(node.otherwise, dot)
        del self._variables[known:]

    def _elements(self, node: nodes.Range, value: Any) -> Iterator[tuple[Any, Any]]:
        if is_nothing(value):
            return iter(())
        if isinstance(value, dict) and not isinstance(value, Record):
            return iter([(key, value[key]) for key in sorted(value)])
        if isinstance(value, (list, tuple, bytes)):
            return enumerate(value)
        if type(value) is int:
            if len(node.pipe.variables) > 1:
                self._fail(node.pipe, f"can't use {value} to iterate over more than one variable")
            return ((number, number) for number in range(value))
        return self._fail(node.pipe.commands[-1].operands[-1], f"range can't iterate over {printed(value)}")

    def _call(self, node: nodes.Call, dot: Any) -> None:
        body = self._bodies.get(node.name)
        if body is None:
            self._fail(node, f'template "{node.name}" not defined')
        if len(self._running) > CALLS_MAX:
            self._fail(node, f"exceeded maximum template depth ({CALLS_MAX})")
        value = None if node.pipe is None else self._pipe(node.pipe, dot)
        outer, self._variables = self._variables, [("$", value)]
        self._running.append(node.name)
        self._body(body, value)
        self._running.pop()
        self._variables = outer

    def _set(self, name: str, value: Any) -> None:
        self._step(len(self._variables) // _VARIABLES_PER_STEP)
        for index in range(len(self._variables) - 1, -1, -1):
            if self._variables[index][0] == name:
                self._variables[index] = (name, value)
                return
        raise AssertionError("the parser knows all variables")

    # -- values --

    def _pipe(self, pipe: nodes.Pipe, dot: Any, *, sets_variables: bool = True) -> Any:
        value: Any = _NONE_GIVEN
        for command in pipe.commands:
            value = self._command(command, dot, value)
        if sets_variables:
            for name in pipe.variables:
                if pipe.is_assignment:
                    self._set(name, value)
                else:
                    self._variables.append((name, value))
        return value

    def _command(self, command: nodes.Command, dot: Any, last: Any) -> Any:
        first, *arguments = command.operands
        if isinstance(first, nodes.Function):
            return self._function(first, arguments, dot, last, command)
        if arguments or last is not _NONE_GIVEN:
            # Apart from functions, only methods take arguments: in `$a.b.Set 1`, `Set` is a method of the receiver `$a.b`.
            if isinstance(first, (nodes.Field, nodes.Variable, nodes.Chain)) and first.names:
                name = first.names[-1]
                receiver = self._fields(first, self._base(first, dot), first.names[:-1])
                method = self._method(first, receiver, name)
                return self._apply(name, method, first, arguments, dot, last, whole=command)
            self._fail(first, f"can't give argument to non-function {first}")
        if isinstance(first, nodes.Nil):
            self._fail(first, "nil is not a command")
        return self._operand(first, dot)

    def _operand(self, node: nodes.Operand, dot: Any) -> Any:
        self._step()
        match node:
            case nodes.Dot():
                return dot
            case nodes.Nil():
                return None
            case nodes.Constant():
                return node.value
            case nodes.Field() | nodes.Variable() | nodes.Chain():
                return self._fields(node, self._base(node, dot), node.names)
            case nodes.Function():
                return self._function(node, arguments=[], dot=dot, last=_NONE_GIVEN, whole=node)
        return self._pipe(node, dot)  # a pipeline in parentheses

    def _base(self, node: nodes.Field | nodes.Variable | nodes.Chain, dot: Any) -> Any:
        """Return the value in front of the node's field names."""
        if isinstance(node, nodes.Variable):
            self._step(len(self._variables) // _VARIABLES_PER_STEP)
            return next(value for name, value in reversed(self._variables) if name == node.name)
        return self._operand(node.inner, dot) if isinstance(node, nodes.Chain) else dot

    def _method(self, node: nodes.Operand, receiver: Any, name: str) -> Declared:
        if not isinstance(receiver, Receiver):
            self._fail(node, f"{name} is not a method but has arguments")
        method = receiver.methods().get(name)
        if method is None:
            self._fail(node, f"can't evaluate field {name} in type {type_name(receiver)}")
        return declare({name: method})[name]

    def _fields(self, node: nodes.Operand, value: Any, names: tuple[str, ...]) -> Any:
        """Follow a chain of names from a value, as in `.a.b.c`. Each is a key, or a method without arguments."""
        for depth, name in enumerate(names):
            if isinstance(value, Receiver) and name in value.methods():
                method = self._method(node, value, name)
                value = self._apply(name, method, node, arguments=[], dot=None, last=_NONE_GIVEN, whole=node)
                continue
            # nil at the start of the chain counts as missing data. Further down, it is always an error.
            if value is MISSING or (value is None and depth == 0):
                if self._is_strict:
                    self._fail(node, f'nil data; no entry for key "{name}"')
                return MISSING
            if value is None:
                self._fail(node, f"nil pointer evaluating interface {{}}.{name}")
            if not isinstance(value, dict) or (isinstance(value, Record) and name not in value):
                self._fail(node, f"can't evaluate field {name} in type {'interface {}' if depth else type_name(value)}")
            if name not in value and self._is_strict:
                self._fail(node, f'map has no entry for key "{name}"')
            value = value.get(name, MISSING)
        return value

    def _function(
        self,
        node: nodes.Function,
        arguments: list[nodes.Operand],
        dot: Any,
        last: Any,
        whole: nodes.Command | nodes.Function,
    ) -> Any:
        if node.name in LAZY:
            return self._and_or(node, arguments, dot, last)
        return self._apply(node.name, self._functions[node.name], node, arguments, dot, last, whole)

    def _apply(
        self,
        name: str,
        function: Declared,
        node: nodes.Operand,
        arguments: list[nodes.Operand],
        dot: Any,
        last: Any,
        whole: nodes.Command | nodes.Operand,
    ) -> Any:
        """Evaluate the arguments, convert them to the types of the parameters, and call a function or method."""
        given = len(arguments)
        if last is not _NONE_GIVEN:
            given += 1
        if given < function.required or (given > len(function.parameters) and function.rest is None):
            wanted = f"at least {function.required}" if function.rest is not None else f"{len(function.parameters)}"
            self._fail(node, f"wrong number of args for {name}: want {wanted} got {given}")
        # The type for each argument. `rest` is that of all arguments beyond the declared parameters.
        kinds = function.parameters + (function.rest,) * (given - len(function.parameters))
        values = []
        for argument, kind in zip(arguments, kinds, strict=False):
            values.append(self._fitted(argument, self._operand(argument, dot), kind))
        if last is not _NONE_GIVEN:
            values.append(self._fitted(node, last, kinds[given - 1]))
        self._step()
        for value in values:
            self._meter.count(value)
        try:
            result = function.call(*values)
        except ValueError as error:
            self._fail(whole, f"error calling {name}: {error}")
        self._meter.count(result)
        return result

    def _fitted(self, node: nodes.Operand, value: Any, kind: Any) -> Any:
        try:
            return fitted(value, kind, is_constant=isinstance(node, nodes.Constant))
        except ValueError as error:
            self._fail(node, str(error))

    def _and_or(self, node: nodes.Function, arguments: list[nodes.Operand], dot: Any, last: Any) -> Any:
        """Return the first false argument of `and`, the first true one of `or`, or the last; evaluate no later one."""
        if not arguments and last is _NONE_GIVEN:
            self._fail(node, f"wrong number of args for {node.name}: want at least 1 got 0")
        value = last
        for argument in arguments:
            value = self._operand(argument, dot)
            if is_true(value) == (node.name == "or"):
                return value
        return value if last is _NONE_GIVEN else last
