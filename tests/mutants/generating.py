"""All faults of one line in the functions of a file. Texts, assertions, log lines and signatures stay as they are."""

import ast
from collections import Counter
from copy import copy
from dataclasses import dataclass
from functools import cache

from tests.runner.core import ROOT

_PAIRS = [
    *((ast.Lt, ast.LtE), (ast.Gt, ast.GtE), (ast.Eq, ast.NotEq), (ast.Is, ast.IsNot), (ast.In, ast.NotIn)),
    *((ast.Add, ast.Sub), (ast.Mult, ast.FloorDiv), (ast.LShift, ast.RShift), (ast.BitAnd, ast.BitOr)),
    *(("min", "max"), ("any", "all")),
]
_OTHER = {ast.BitXor: ast.BitOr, **dict(_PAIRS), **{second: first for first, second in _PAIRS}}


@dataclass(frozen=True)
class Mutant:
    """A file in which `new` replaces the bytes from `start` to `end`.

    Attributes:
        name: stays the same if other functions change.
        lines: those of its statement. Only a test that runs one of them can notice it.
    """

    name: str
    file: str
    lines: range
    start: int
    end: int
    new: str

    @property
    def source(self):
        """The changed file, whose lines keep their numbers."""
        text = source_of(self.file)
        padding = b" \\\n" * text.count(b"\n", self.start, self.end) + b" " if "\n" not in self.new else b""
        return text[: self.start] + self.new.encode() + padding + text[self.end :]


@cache
def source_of(file):
    return (ROOT / file).read_bytes()


def replacement(file, old, new):
    """Return a mutant that replaces a text."""
    before, found, after = source_of(file).partition(old.encode())
    assert found, f"{file} lacks {old!r}"
    assert found not in after, f"{file} has {old!r} twice"
    line, start = before.count(b"\n") + 1, len(before)
    return Mutant(f"{file}: {old} -> {new}", file, range(line, line + 1), start, start + len(found), new)


def mutants_of(file):
    starts, seen = [0, 0], Counter()
    for line in source_of(file).splitlines(keepends=True):
        starts.append(starts[-1] + len(line))
    for function, lines, node, changed in _walk(ast.parse(source_of(file)), "", None):
        new = ast.unparse(changed)
        name = f"{file.rpartition('/')[2]} {function}: {ast.unparse(node)} -> {new}"
        seen[name] += 1
        start, end = starts[node.lineno] + node.col_offset, starts[node.end_lineno] + node.end_col_offset
        name += f" (no. {seen[name]})" if seen[name] > 1 else ""
        yield Mutant(name, file, lines, start, end, f"({new})" if isinstance(node, ast.expr) else new)


def _walk(node, function, lines):
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        for statement in node.body:
            yield from _walk(statement, function or node.name, None)
    elif not _is_spared(node):
        if isinstance(node, ast.stmt):
            lines = range(node.lineno, node.end_lineno + 1)
        if function:
            yield from ((function, lines, old, new) for old, new in _changes(node))
        for child in () if isinstance(node, ast.Raise) else ast.iter_child_nodes(node):
            if child is not getattr(node, "annotation", None):
                yield from _walk(child, function, lines)


def _is_spared(node):
    match node:
        case ast.Assert() | ast.JoinedStr() | ast.pattern() | ast.Expr(ast.Constant()):
            return True
        case ast.Expr(ast.Call(ast.Attribute(ast.Name("log")))):
            return True
    return False


def _changes(node):
    """Yield each changed form of a node or of its condition, after the part that it replaces."""
    match node:
        case ast.If(test) | ast.IfExp(test) | ast.comprehension(ifs=[test]):
            yield from ((test, ast.Constant(value)) for value in (True, False))
        case ast.BoolOp(values=values):
            for dropped in values:
                yield node, _with(node, values=[each for each in values if each is not dropped])
        case ast.UnaryOp(ast.Not(), operand):
            yield node, operand
        case ast.Compare(ops=ops):
            for at, op in enumerate(ops):
                yield node, _with(node, ops=[*ops[:at], _OTHER[type(op)](), *ops[at + 1 :]])
        case ast.BinOp(op=op) if type(op) in _OTHER:
            yield node, _with(node, op=_OTHER[type(op)]())
        case ast.Constant(bool(value)):
            yield node, ast.Constant(not value)
        case ast.Constant(int(value)):
            yield node, ast.Constant(value + 1)
        case ast.Call(ast.Name(name)) if name in _OTHER:
            yield node, _with(node, func=ast.Name(_OTHER[name]))
        case ast.Expr() | ast.AugAssign() | ast.Delete() | ast.Assign([ast.Attribute() | ast.Subscript()]):
            yield node, ast.Pass()


def _with(node, **fields):
    changed = copy(node)
    vars(changed).update(fields)
    return changed
