"""The values that an application got from a `.env` file, with their references expanded. Pure.

A *reference* is `$NAME`, `${NAME}`, or a form with an operator such as `${NAME:-default}`. The application may have got its
variables through Docker Compose or through bash, which read some text differently. Where the two agree, that is the value.
Where they differ, or the file alone does not decide, the key gets a warning. No command is run, and the environment of this
process is never read. `formats/dotenv.py` splits the file into assignments.

Sources: Docker's pages on the syntax of `.env` files and on interpolation; the bash manual, "Shell Parameter Expansion".
"""

import re
from typing import Final, NamedTuple

from conclave.formats.dotenv import PIECES, Assignment, assignments, has_doubled_quote, joined_pieces, unescaped
from conclave.formats.text import FILE_BYTES_MAX, TextError

DEPTH_MAX: Final = 16
"""Limit of nested references, as in `${A:-${B:-default}}`."""
EXPANDED_CHARACTERS_MAX: Final = FILE_BYTES_MAX
"""Limit of the text of all references together. Without it, each line could double the one before, as `B=$A$A` does."""

_NAME: Final = r"[A-Za-z_][A-Za-z0-9_]*"
_TOKEN: Final = re.compile(
    rf"""
    \$ (?P<bare> {_NAME} )                          # $NAME
    | \$\{{ (?P<braced> {_NAME} )                   # a name in braces,
      (?: \}} | (?P<operator> :? [-+?] ) )          # up to the closing one, or to an operator such as ":-"
    | (?P<shell> \$ [-$0-9@*#?!({{\[] | ` )         # the start of other shell syntax, such as "$(" or "$1"
    | \\.                                           # an escaped character
    | [^$\\`}}]+                                    # plain text
    | .                                             # any other character, such as the brace that ends a reference
    """,
    re.VERBOSE | re.DOTALL,
)
"""Splits a value into tokens."""
_SHELL_DIFFERS: Final = {
    "": re.compile(
        rf"""
        [\\'";<>] | && | \|\|                       # escapes, quotes and operators
        | (?: ^ | : | \{{ \w+ :? [-+] ) ~           # a tilde that bash expands
        | \s {_NAME} =                              # a second assignment
        | ^ \( .* \) $                              # an array
        """,
        re.VERBOSE,
    ),
    "'": re.compile(r"\\'"),
    '"': re.compile(
        r"""
        ^ (?: [^\\] | \\. )*?                       # any text, with each escape as a pair
        \\ [abfnrtv0`\n]                            # an escape that only one of the two resolves
        """,
        re.VERBOSE | re.DOTALL,
    ),
}
"""For each kind of quote around a value ("" for none), the text that bash and Docker Compose read differently.

Other unquoted spaces and operators need no warning. With `KEY=two words`, bash sets no variable, so the application cannot
have got its value through bash.
"""
_PLAIN_REST: Final = re.compile(r"[ \t]*(?: #.*)?\n?")
"""The usual end of a line after its value: white space, and perhaps a comment."""

# Warnings name no reference, because it may be a part of a password, as in `pa$word`.
_UNSET: Final = "refers to a variable that no earlier line sets; the reference is stored as text"
_DEFAULT: Final = "depends on a variable that no earlier line sets; it is stored as if the environment lacked it, too"
_REQUIRED: Final = "requires a variable that is empty; the reference is stored as text"
_SHELL: Final = "has a command or a $ that bash and Docker Compose read differently; it is stored as text"
_QUOTING: Final = "has backslashes, quotes or other characters that bash and Docker Compose read differently"
_DOUBLED: Final = "has a doubled quote; it is stored without both, as a shell reads it"
_END: Final = "is stored without a comment or white space that some readers take for a part of it"
_INHERITED: Final = "refers to a variable that has a warning"
_REPEATED: Final = "is set more than once; the last line counts"

_RESOLVED_LATER: Final = re.compile(
    r"""
    ENC[(\[] | \{cipher\} | encrypted: | \$ANSIBLE_VAULT;                               # ciphertexts
    | op:// | ref\+\w+:// | (?:>>)?vault:[^\s#]+\# | <path: | @Microsoft\.KeyVault\(    # references to a store
    """,
    re.VERBOSE,
)
"""Tools replace values with such a start before an application gets them."""


class EnvFile:
    """The variables of a decoded file.

    Attributes:
        warnings: by key; each continues "The value of KEY".

    Raises:
        TextError: a line is not understood, or the text exceeds a limit.
    """

    def __init__(self, text: str, source: str) -> None:
        self.values: dict[str, str] = {}
        self.warnings: dict[str, set[str]] = {}
        self.source = source
        self._expanded_count = 0
        for each in assignments(text, source):
            warnings = _quoting_warnings(each)
            is_only_comment = "#" in each.rest and not each.quote and not each.text  # KEY= # comment
            if is_only_comment or not _PLAIN_REST.fullmatch(each.rest):
                warnings.add(_END)
            if each.quote == PIECES:  # adjacent quoted parts, such as 'a'"b", in which nothing expands
                value = joined_pieces(each.text)
            elif each.quote == "'":
                value = unescaped(each.text, each.quote)
            else:
                expansion = _Expansion(self, each)
                value = expansion.read_word(depth=0).text
                warnings |= expansion.warnings
            if each.key in self.values and self.values[each.key] != value:
                warnings.add(_REPEATED)
            self.values[each.key] = value
            self.warnings[each.key] = warnings

    def sentences(self, key: str) -> list[str]:
        """Return the warnings about a key, for a person."""
        return [f'The value of "{key}" {warning}.' for warning in sorted(self.warnings[key])]

    def count_expanded(self, text: str) -> None:
        """Count the text of a reference towards `EXPANDED_CHARACTERS_MAX`."""
        self._expanded_count += len(text)
        if self._expanded_count > EXPANDED_CHARACTERS_MAX:
            raise TextError(self.source, f"its references yield more than {EXPANDED_CHARACTERS_MAX} characters")


class _Word(NamedTuple):
    """Expanded text: a whole value, or the part of a reference after its operator."""

    text: str
    end: int | None  # in the line's text, after the closing brace; None if the line has ended without one


class _Expansion:
    """Expands the references in one line, with the variables that the file has so far. Each token is read once."""

    def __init__(self, file: EnvFile, line: Assignment) -> None:
        self.warnings: set[str] = set()
        self._file = file
        self._line = line
        self._tokens = _TOKEN.finditer(line.text)  # Nested calls of `read_word` all advance this one iterator.

    def read_word(self, depth: int) -> _Word:
        """Read to the end of the line; within a reference, to its closing brace. `depth` counts the open references."""
        line = self._line
        if depth > DEPTH_MAX:
            raise TextError(self._file.source, f"line {line.number} nests references more than {DEPTH_MAX} deep")
        is_in_reference = depth > 0
        parts: list[str] = []
        for token in self._tokens:
            if is_in_reference and token[0] == "}":
                return _Word("".join(parts), token.end())
            if token["operator"]:
                parts.append(self._read_choice(token, depth))
            elif name := token["bare"] or token["braced"]:
                parts.append(self._plain_reference(name, written=token[0]))
            else:
                if token["shell"] or (is_in_reference and re.search(r"[{'\\]", token[0])):
                    self.warnings.add(_SHELL)
                parts.append(unescaped(token[0], line.quote))
        return _Word("".join(parts), None)

    def _read_choice(self, start: re.Match[str], depth: int) -> str:
        """Return the value of a reference with an operator; `start` is its token up to the operator.

            reference       if NAME is set    otherwise
            ${NAME-word}    its value         word
            ${NAME+word}    word              empty
            ${NAME?word}    its value         the reference as text, with a warning

        With ":" before the operator, an empty variable counts as not set.
        """
        line = self._line
        values = self._file.values
        name = start["braced"]
        operator = start["operator"]
        word = self.read_word(depth + 1)
        is_set = bool(values.get(name)) if operator.startswith(":") else name in values
        if word.end is None:  # The closing brace is missing.
            self.warnings.add(_SHELL)
            return unescaped(line.text[start.start() :], line.quote)
        if operator.endswith("?") and not is_set:
            self.warnings.add(_REQUIRED if name in values else _UNSET)
            return unescaped(line.text[start.start() : word.end], line.quote)
        is_alternative = operator.endswith("+")
        if name not in values:
            self.warnings.add(_DEFAULT)
            return "" if is_alternative else word.text
        value = self._use(name)
        if is_alternative:
            return word.text if is_set else value
        return value if is_set else word.text

    def _plain_reference(self, name: str, *, written: str) -> str:
        if name not in self._file.values:
            self.warnings.add(_UNSET)
            return written
        return self._use(name)

    def _use(self, name: str) -> str:
        """Return the value of a variable that an earlier line has set."""
        if self._file.warnings[name]:
            self.warnings.add(_INHERITED)
        value = self._file.values[name]
        self._file.count_expanded(value)
        return value


def warnings_about(key: str, value: str) -> list[str]:
    """Return the warnings about a value itself, from a file of any kind."""
    if _RESOLVED_LATER.match(value):
        return [f'The value of "{key}" looks like a ciphertext, or a reference to another store.']
    return []


def _quoting_warnings(line: Assignment) -> set[str]:
    if line.quote == PIECES:
        return {_DOUBLED} if has_doubled_quote(line.text) else set()
    return {_QUOTING} if _SHELL_DIFFERS[line.quote].search(line.text) else set()
