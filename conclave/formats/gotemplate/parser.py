"""Converts tokens to nodes: the grammar of templates.

It reports every error that is visible without data: unknown functions and variables, missing ends, misplaced words.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import islice
from typing import Final

from conclave.formats.gotemplate import nodes
from conclave.formats.gotemplate.budget import Budget
from conclave.formats.gotemplate.errors import TemplateError
from conclave.formats.gotemplate.lexer import Kind, LexError, Token, tokens
from conclave.formats.gotemplate.literals import character, number, string

DEPTH_MAX: Final = 100
"""The maximum depth of nested blocks and parentheses."""
PARSED_MAX: Final = 64
"""How many parsed templates are kept: the same few generate all usernames."""
_ENDS: Final = frozenset({"end", "else"})


@dataclass
class Parsed:
    """A template and the templates that it defines, by name."""

    bodies: dict[str, nodes.Body] = field(default_factory=dict)


@lru_cache(PARSED_MAX)
def parse(name: str, text: str, functions: frozenset[str], delimiters: tuple[str, str], budget: Budget) -> Parsed:
    """Parse a template. The result is shared: nobody may change it.

    Raises:
        TemplateError: with the line of the error.
    """
    if len(text) > budget.value_characters:
        raise TemplateError(f"template: {name}: it has more than {budget.value_characters} characters")
    try:
        return _Parser(name, text, functions, delimiters, budget.tokens).parse()
    except RecursionError:  # a long chain of `else if`
        raise TemplateError(f"template: {name}: blocks nest too deeply") from None


class _Parser:
    """Parses by recursive descent, with about one method for each rule.

        body      (text | action | branch | define | block | template | break | continue)*
        branch    {{if|with|range pipe}} body [{{else}} body] {{end}}
        action    {{pipe}}
        pipe      [variables := or =] command ("|" command)*
        command   operand (space operand)*
        operand   term .field*
        term      .field | $variable | constant | function | . | (pipe)

    The tokens `LEFT` and `RIGHT` are the delimiters `{{` and `}}`, and `END` is the end of the text, not the word `end`.
    A parameter `context` names the enclosing construct for error messages, as in "unexpected EOF in define clause".

    Attributes:
        _next: the index of the next token. It stops at the last one, the `END`.
        _depth: the number of open bodies and parentheses.
        _loops: the number of open bodies of `range`.
        _variables: those in scope. A branch drops its own at its end.
    """

    def __init__(
        self, name: str, text: str, functions: Collection[str], delimiters: tuple[str, str], tokens_max: int
    ) -> None:
        self._name = name
        self._text = text
        self._functions = functions
        self._next = 0
        self._depth = 0
        self._loops = 0
        self._variables = ["$"]
        self._parsed = Parsed()
        self._tokens: list[Token] = []
        try:
            self._tokens.extend(islice(tokens(text, *delimiters), tokens_max))
        except LexError as error:
            raise self._error(str(error), error.at) from None
        if self._tokens[-1].kind is not Kind.END:  # The limit has cut the tokens short.
            raise self._error(f"it has more than {tokens_max} words and signs", self._tokens[-1].at)

    def parse(self) -> Parsed:
        body, ending = self._body()
        if ending is not None:
            raise self._error(f"unexpected {{{{{ending.text}}}}}", ending.at)
        self._parsed.bodies[self._name] = body
        return self._parsed

    # -- tokens --

    def _peek(self) -> Token:
        return self._tokens[self._next]

    def _take(self) -> Token:
        token = self._tokens[self._next]
        self._next = min(self._next + 1, len(self._tokens) - 1)
        return token

    def _take_solid(self) -> Token:
        """Return the next token that is not white space."""
        self._skip_space()
        return self._take()

    def _skip_space(self) -> None:
        while self._peek().kind is Kind.SPACE:
            self._take()

    def _expect(self, kind: Kind, context: str) -> Token:
        token = self._take_solid()
        if token.kind is not kind:
            raise self._unexpected(token, context)
        return token

    def _error(self, problem: str, at: int) -> TemplateError:
        line = self._text.count("\n", 0, at) + 1
        return TemplateError(f"template: {self._name}:{line}: {problem}")

    def _unexpected(self, token: Token, context: str) -> TemplateError:
        if token.kind is Kind.END:
            shown = "EOF"
        elif token.kind is Kind.KEYWORD:
            shown = f"<{token.text}>"
        else:
            shown = f'"{token.text}"'
        return self._error(f"unexpected {shown} in {context}", token.at)

    # -- blocks --

    def _body(self) -> tuple[nodes.Body, Token | None]:
        """Parse up to the end of the text, or to an `end` or `else`, which is returned."""
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise self._error("blocks nest too deeply", self._peek().at)
        found: list[nodes.Node] = []
        while True:
            token = self._take()
            if token.kind is Kind.END:
                self._depth -= 1
                return tuple(found), None
            if token.kind is Kind.TEXT:
                found.append(nodes.Text(token.text))
                continue
            self._skip_space()  # The token was a `LEFT`, so an action follows.
            if self._peek().kind is Kind.KEYWORD:
                word = self._take()
                if word.text in _ENDS:
                    self._depth -= 1
                    return tuple(found), word
                found.extend(self._control(word))
            else:
                found.append(nodes.Action(self._pipe("command", Kind.RIGHT)))

    def _control(self, word: Token) -> list[nodes.Node]:
        if word.text == "define":
            self._define(word)
            return []
        if word.text == "block":
            return [self._block(word)]
        if word.text == "template":
            return [self._call()]
        if word.text in {"break", "continue"}:
            if not self._loops:
                raise self._error(f"{{{{{word.text}}}}} outside {{{{range}}}}", word.at)
            self._expect(Kind.RIGHT, f"{{{{{word.text}}}}}")
            return [nodes.Break() if word.text == "break" else nodes.Continue()]
        return [self._branch(word)]

    def _branch(self, word: Token) -> nodes.Node:
        """Parse `if`, `with` and `range` up to their `end`."""
        outer_variable_count = len(self._variables)
        is_range = word.text == "range"
        pipe = self._pipe(word.text, Kind.RIGHT, is_range=is_range)
        if is_range:
            self._loops += 1
        body, ending = self._body()
        if is_range:
            self._loops -= 1
        otherwise: nodes.Body = ()
        if ending is not None and ending.text == "else":
            self._skip_space()
            following = self._peek()
            is_chained = following.kind is Kind.KEYWORD and following.text == word.text and not is_range
            if is_chained:  # `else if` and `else with` share the `end` of the outer block.
                otherwise = (self._branch(self._take()),)
            else:
                self._expect(Kind.RIGHT, "else")
                otherwise, ending = self._body()
                self._close_branch(ending)
        else:
            self._close_branch(ending)
        del self._variables[outer_variable_count:]
        if is_range:
            return nodes.Range(pipe, body, otherwise)
        return (nodes.If if word.text == "if" else nodes.With)(pipe, body, otherwise)

    def _close_branch(self, ending: Token | None) -> None:
        """Parse the rest of `{{end}}`; `ending` is the word at which the branch's last body has stopped."""
        if ending is None:
            raise self._error("unexpected EOF", len(self._text))
        if ending.text == "else":
            raise self._error("expected end; found {{else}}", ending.at)
        self._expect(Kind.RIGHT, "end")

    def _named_body(self, word: Token, name: str) -> None:
        """Parse the body of `define` or `block`, and store it as the template `name`."""
        # It is a template of its own, so it sees neither the variables nor the loops around it.
        outer, self._variables = self._variables, ["$"]
        loops, self._loops = self._loops, 0
        body, ending = self._body()
        if ending is None:
            raise self._error("unexpected EOF", len(self._text))
        if ending.text != "end":
            raise self._error(f"unexpected {{{{{ending.text}}}}} in {word.text} clause", ending.at)
        self._expect(Kind.RIGHT, "end")
        self._variables = outer
        self._loops = loops
        if body or name not in self._parsed.bodies:  # An empty definition does not replace an earlier one.
            self._parsed.bodies[name] = body

    def _template_name(self, context: str) -> tuple[str, int]:
        token = self._take_solid()
        if token.kind is not Kind.STRING:
            raise self._unexpected(token, context)
        return self._literal(string, token), token.at

    def _define(self, word: Token) -> None:
        if self._depth > 1:  # It is allowed only at the top level, whose body has the depth 1.
            raise self._error("unexpected {{define}}", word.at)
        name, _ = self._template_name("define clause")
        self._expect(Kind.RIGHT, "define clause")
        self._named_body(word, name)

    def _block(self, word: Token) -> nodes.Node:
        name, at = self._template_name("block clause")
        pipe = self._pipe("block clause", Kind.RIGHT)
        self._named_body(word, name)
        return nodes.Call(at, name, pipe)

    def _call(self) -> nodes.Node:
        name, at = self._template_name("template clause")
        self._skip_space()
        if self._peek().kind is Kind.RIGHT:
            self._take()
            return nodes.Call(at, name, None)
        return nodes.Call(at, name, self._pipe("template clause", Kind.RIGHT))

    # -- pipelines --

    def _pipe(self, context: str, closing: Kind, *, is_range: bool = False) -> nodes.Pipe:
        """Parse a pipeline and the token that ends it: the right delimiter, or for `SIGN` a right parenthesis."""
        self._skip_space()
        at = self._peek().at
        variables, is_assignment = self._declared(context, is_range=is_range)
        commands: list[nodes.Command] = []
        while True:
            token = self._take_solid()
            if token.kind is closing and (closing is Kind.RIGHT or token.text == ")"):
                break
            if not commands:
                self._next -= 1  # No "|" precedes the first command, so the token is put back.
            elif token.kind is not Kind.SIGN or token.text != "|":
                raise self._unexpected(token, context)
            else:
                self._skip_space()
                if self._peek().kind is Kind.RIGHT or self._peek().text == ")":
                    continue  # Go lets a pipeline end in a "|"
            commands.append(self._command(context))
        if not commands:
            raise self._error(f"missing value for {context}", at)
        # Each command after the first gets the previous result as an argument, which a plain value cannot take.
        for stage, command in enumerate(commands[1:], start=2):
            if isinstance(command.operands[0], (nodes.Constant, nodes.Dot, nodes.Nil)):
                raise self._error(f"non executable command in pipeline stage {stage}", command.at)
        if not is_assignment:
            self._variables += variables
        return nodes.Pipe(at, tuple(commands), variables, is_assignment)

    def _declared(self, context: str, *, is_range: bool) -> tuple[tuple[str, ...], bool]:
        """Parse `$x :=`, `$x =`, and for `range` also `$i, $x :=`; a variable without such a sign is a value.

        Return the names of the variables, and whether the sign is `=`, which assigns to existing variables.
        """
        start = self._next
        names: list[Token] = []
        while self._peek().kind is Kind.VARIABLE:
            names.append(self._take())
            sign = self._take_solid()
            if sign.kind is not Kind.SIGN or sign.text not in {":=", "=", ","}:
                break
            if sign.text == ",":
                if not is_range or len(names) >= 2:
                    raise self._error(f"too many declarations in {context}", sign.at)
                self._skip_space()
                continue
            is_assignment = sign.text == "="
            if is_assignment:
                for name in names:
                    self._check_variable(name)
            return tuple(name.text for name in names), is_assignment
        self._next = start  # There is no declaration, so the tokens are put back for the first command.
        return (), False

    def _check_variable(self, token: Token) -> None:
        if token.text not in self._variables:
            raise self._error(f'undefined variable "{token.text}"', token.at)

    def _command(self, context: str) -> nodes.Command:
        self._skip_space()
        at = self._peek().at
        operands: list[nodes.Operand] = []
        while True:
            operands.append(self._operand(context))
            token = self._peek()
            has_space = token.kind is Kind.SPACE
            self._skip_space()
            if _ends_command(self._peek()):
                return nodes.Command(at, tuple(operands))
            if not has_space:
                raise self._unexpected(token, "operand")

    def _operand(self, context: str) -> nodes.Operand:
        first = self._term(context)
        names: list[str] = []
        at = self._peek().at
        while self._peek().kind is Kind.FIELD:
            names.append(self._take().text[1:])
        if not names:
            return first
        if isinstance(first, nodes.Field):
            return nodes.Field(at, first.names + tuple(names))
        if isinstance(first, nodes.Variable):
            return nodes.Variable(at, first.name, tuple(names))
        if isinstance(first, (nodes.Constant, nodes.Nil, nodes.Dot)):
            raise self._error(f'unexpected . after term "{first}"', first.at)
        return nodes.Chain(at, first, tuple(names))

    def _term(self, context: str) -> nodes.Operand:
        token = self._take()
        at = token.at
        match token.kind:
            case Kind.FIELD:
                return nodes.Field(at, (token.text[1:],))
            case Kind.VARIABLE:
                self._check_variable(token)
                return nodes.Variable(at, token.text)
            case Kind.NUMBER:
                return nodes.Constant(at, token.text, self._literal(number, token))
            case Kind.CHARACTER:
                return nodes.Constant(at, token.text, self._literal(character, token))
            case Kind.STRING:
                return nodes.Constant(at, token.text, self._literal(string, token))
            case Kind.NAME:
                return self._word(token)
            case Kind.SIGN if token.text == ".":
                return nodes.Dot(at)
            case Kind.SIGN if token.text == "(":
                self._depth += 1
                if self._depth > DEPTH_MAX:
                    raise self._error("parentheses nest too deeply", at)
                inner = self._pipe("parenthesized pipeline", Kind.SIGN)
                self._depth -= 1
                return inner
        raise self._unexpected(token, context if token.kind in {Kind.RIGHT, Kind.END} else "operand")

    def _word(self, token: Token) -> nodes.Operand:
        if token.text in {"true", "false"}:
            return nodes.Constant(token.at, token.text, token.text == "true")
        if token.text == "nil":
            return nodes.Nil(token.at)
        if token.text not in self._functions:
            raise self._error(f'function "{token.text}" not defined', token.at)
        return nodes.Function(token.at, token.text)

    def _literal[T](self, read: Callable[[str], T], token: Token) -> T:
        try:
            return read(token.text)
        except (ValueError, OverflowError) as error:
            raise self._error(str(error), token.at) from None


def _ends_command(token: Token) -> bool:
    return token.kind is Kind.RIGHT or (token.kind is Kind.SIGN and token.text in {"|", ")"})
