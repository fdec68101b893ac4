"""`conclave run -template`: an environment variable that a Go template builds from the other variables. Pure.

A missing variable is an error. A *bare* variable is one that an action only prints, as `{{.password}}` does. In the login or
the query of an address, it is escaped: otherwise the address would work until a password happens to have "@" or "/".
"""

import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final
from urllib.parse import quote

from conclave.cli.run.variables import VARIABLE_BYTES_MAX, Variable, check
from conclave.client.errors import CommandError, UsageError
from conclave.client.spelling import did_you_mean
from conclave.formats.gotemplate import Template, TemplateError
from conclave.formats.gotemplate.budget import Budget
from conclave.formats.text import printable

BUDGET: Final = Budget(tokens=16_384, steps=100_000, value_characters=VARIABLE_BYTES_MAX, characters=16 << 20)
_ACTION: Final = re.compile(r"\s*\{\{-\s.*?(?:\s-\}\}\s*|\}\})|\{\{.*?(?:\s-\}\}\s*|\}\})", re.DOTALL)
"""An action `{{…}}`, with the white space that its trim marks (`{{-` and `-}}`) remove."""
_BARE: Final = re.compile(r'\{\{-?\s*(?:[$.]+\w*|index\s+[$.]\s+"[^"]*")(?=\s*-?\}\})')
"""An action that only prints a variable, such as `{{.name}}` or `{{index . "name"}}`, without its closing braces."""
_ESCAPED_PLACE: Final = re.compile(r"(?<=://)[^\s/?;]*@|[?&][\w.-]+=[^\s&]*")
"""The login of an address (`user:password@`), or one parameter of its query."""


class VariableTemplate:
    """One -template.

    Args:
        flag: its value, NAME=TEXT.
        allowed: the dangerous names that the user permits; see `check` in `variables.py`.

    Raises:
        CommandError: its syntax is wrong, or its name is dangerous.
    """

    def __init__(self, flag: str, allowed: Collection[str]) -> None:
        self._name, mark, text = flag.partition("=")
        self._allowed = allowed
        if not (mark and re.fullmatch(r"[\w.-]+", self._name)):
            raise UsageError(
                "Write -template as NAME=TEXT, such as 'URL=postgres://{{.username}}:{{.password}}@db/shop'"
            )
        self._checked_variable(text)  # This rejects a dangerous name before anything is rendered.
        # These two replace Go's functions of the same names.
        functions: dict[str, Callable[..., str]] = {"index": _index, "urlquery": _urlquery}
        try:
            self._template = Template.parse(_escaping(text), functions, name=self._name, is_strict=True, budget=BUDGET)
        except TemplateError as error:
            advice = '\nA variable is written {{.name}}, or {{index . "other-name"}}.'
            raise UsageError(printable(f"Error in -{error}") + advice) from None

    def render(self, texts: Mapping[str, str]) -> Variable:
        """Return the variable, given the others by name.

        Raises:
            CommandError: the template fails, or an environment cannot hold its result.
        """
        try:
            return self._checked_variable(self._template.render(dict(texts)))
        except TemplateError as error:
            problem = str(error)
            advice = ""
        # These two messages go on to quote a value, which may be a secret.
        if quoting := re.search("range can't iterate|non-comparable type", problem):
            problem = problem[: quoting.end()]
        elif missing := re.search('no entry for key "(.*)"', problem):
            problem = f'template {self._name}: no path sets "{missing[1]}"; the variables are {", ".join(texts)}'
            advice = did_you_mean(missing[1], texts)
        # A problem starts with "template", so the message names the flag: "Error in -template …".
        raise CommandError(printable(f"Error in -{problem}") + advice)

    def _checked_variable(self, text: str) -> Variable:
        variable = Variable(self._name, text, overrides=True)
        check([variable], self._allowed)
        return variable


def _escaping(text: str) -> str:
    """Add `urlquery` to each bare variable in the login or the query of an address.

    In `postgres://{{.user}}@{{.host}}/shop`, `{{.user}}` becomes `{{.user | urlquery}}`, and `{{.host}}` stays.
    """
    # Spaces and signs within an action would confuse the search for addresses. The filler keeps all positions.
    outline = _ACTION.sub(lambda action: "x" * len(action[0]), text)
    places = [
        range(*place.span())
        for address in re.finditer(r"://\S*", outline)
        for place in _ESCAPED_PLACE.finditer(outline, *address.span())
    ]

    def escaped(bare: re.Match[str]) -> str:
        if any(bare.start() in each for each in places):
            return bare[0] + " | urlquery"
        return bare[0]

    return _BARE.sub(escaped, text)


def _urlquery(*texts: str) -> str:
    """Escape texts for an address. Go's function writes a space as "+", which is a plus sign in a login."""
    return quote("".join(texts), safe="")


def _index(texts: dict[str, Any], name: str) -> Any:
    """Return a variable, or fail. Go's function returns nothing for a missing key, even in a strict template."""
    if name not in texts:
        raise ValueError(f'map has no entry for key "{name}"')
    return texts[name]
