"""Command-line flags with Go's grammar, as users of Vault's command line know it.

Rules: `-name` and `--name` are equal. A value follows as `-name=value` or `-name value`; a boolean takes a value only after
"=". The first word that is not a flag ends the flags, and so does "--"; "-" alone is an argument (stdin). Repeatable flags
collect their values. An environment variable replaces a flag that is not given.
Pure: the environment is an argument. Source: the documentation of Go's package flag.
"""

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Final, NamedTuple

from conclave.client.errors import UsageError
from conclave.formats.durations import parse_strict_duration_ns
from conclave.formats.text import variable
lazy from conclave.client.spelling import did_you_mean

type Value = str | bool | int | list[str] | dict[str, str] | None


class Kind(Enum):
    """The type of a flag's value; help shows the name of the type."""

    TEXT = "string"
    BOOLEAN = "bool"
    INTEGER = "int"
    COUNT = "uint"
    DURATION = "duration"
    STRINGS = "strings"
    PAIRS = "key=value"


class Flag(NamedTuple):
    """One flag of a command.

    Attributes:
        name: without dashes.
        help: full sentences, shown by `-h`.
        kind: the type of its value; a DURATION is stored in nanoseconds.
        default: the value if it is not given; None lets the server decide.
        variable: the environment variable that replaces it, without the prefix BAO_ or VAULT_.
        aliases: other names of the same flag.
        needs_value: whether a blank value is an error. An unset shell variable must not lift a restriction.
    """

    name: str
    help: str
    kind: Kind = Kind.TEXT
    default: Value = None
    variable: str = ""
    aliases: tuple[str, ...] = ()
    needs_value: bool = False


DURATION_ADVICE: Final = "\nA duration looks like 90s, 15m, 1h30m or 7d."

# These are also accepted after the arguments, because people append them to the previous command line.
TRAILING: Final = frozenset(
    {"format", "output-curl-string", "output-policy", "server", "approval-reason", "wait-for-approval"}
)


class Values:
    """The parsed flags of a command line; reading one as the wrong type is a bug in the command."""

    def __init__(self, values: dict[str, Value], given: Mapping[str, bool]) -> None:
        self._values = values
        self._given = given  # only the flags that were given; True: on the command line; False: in the environment

    def is_given(self, name: str) -> bool:
        """Tell whether the flag was given on the command line or in the environment."""
        return name in self._given

    def is_typed(self, name: str) -> bool:
        """Tell whether the flag was given on the command line."""
        return self._given.get(name, False)

    def with_defaults(self, defaults: Mapping[str, Value]) -> Values:
        """Return these flags with other values for those that are not on the command line."""
        replacements = {name: value for name, value in defaults.items() if not self.is_typed(name)}
        return Values(self._values | replacements, self._given)

    def text(self, name: str) -> str:
        """Return a string; "" if it was not given."""
        value = self._values.get(name)
        return value if isinstance(value, str) else ""

    def boolean(self, name: str) -> bool:
        """Return a boolean; False if it was not given."""
        return bool(self._values.get(name))

    def integer(self, name: str) -> int:
        """Return a number (nanoseconds for a duration); 0 if it was not given."""
        value = self._values.get(name)
        return value if isinstance(value, int) else 0

    def strings(self, name: str) -> list[str]:
        """Return all given strings, in order."""
        value = self._values.get(name)
        return list(value) if isinstance(value, list) else []

    def pairs(self, name: str) -> dict[str, str]:
        """Return all given pairs; the last one of each key counts."""
        value = self._values.get(name)
        return dict(value) if isinstance(value, dict) else {}


SYSTEM_NS: Final = -1
"""The value of the duration "system": the server's own setting applies."""


class Parsed(NamedTuple):
    """A parsed command line.

    Attributes:
        arguments: the remaining words, in order.
        overlooked: arguments that look like flags, but come after the first argument.
    """

    values: Values
    arguments: list[str]
    overlooked: list[str]


def parse_flags(
    flags: Sequence[Flag],
    words: Sequence[str],
    environment: Mapping[str, str],
    *,
    passes_arguments: bool = False,
    has_trailing_flags: bool = False,
) -> Parsed:
    """Parse a command line.

    After the first argument, only the flags in `TRAILING` are read. With `has_trailing_flags`, all flags are read there.
    With `passes_arguments`, none is: all words from the first argument on stay unchanged.

    Raises:
        UsageError: an unknown flag, a missing value, or a value of the wrong kind.
    """
    reader = _Reader(flags)
    reader.take_variables(environment)
    rest = list(words)
    while rest:
        word = rest[0]
        if word == "--":
            return Parsed(reader.values(), arguments=rest[1:], overlooked=[])
        if not _looks_like_flag(word):
            break
        rest = reader.take_flag(rest)
    if passes_arguments:
        return Parsed(reader.values(), arguments=rest, overlooked=[])
    arguments: list[str] = []
    while rest:
        name = rest[0].lstrip("-").partition("=")[0]
        is_flag = rest[0].startswith("-") and name != ""
        may_trail = has_trailing_flags or (name in TRAILING and name in reader.by_name)
        if is_flag and may_trail:
            rest = reader.take_flag(rest)
        else:
            arguments.append(rest.pop(0))
    overlooked = [word for word in arguments if _looks_like_flag(word)]
    return Parsed(reader.values(), arguments, overlooked)


def setting(environment: Mapping[str, str], name: str) -> str:
    """Return BAO_<name>, else VAULT_<name>, else "", without surrounding white space; an empty value counts as not set.

    Raises:
        TextError: the value is not UTF-8.
    """
    _, value = variable(environment, "BAO_" + name, "VAULT_" + name)
    return value


def _looks_like_flag(word: str) -> bool:
    return word.startswith("-") and word != "-"


_NUMBERS: Final = frozenset({Kind.DURATION, Kind.INTEGER, Kind.COUNT})


class _Reader:
    """Collects the values of a command's flags. They start with their defaults."""

    def __init__(self, flags: Sequence[Flag]) -> None:
        self.by_name = {name: flag for flag in flags for name in (flag.name, *flag.aliases)}
        self._flags = flags
        self._values: dict[str, Value] = {flag.name: flag.default for flag in flags}
        self._given: dict[str, bool] = {}  # as in `Values`

    def values(self) -> Values:
        return Values(self._values, self._given)

    def take_variables(self, environment: Mapping[str, str]) -> None:
        for flag in self._flags:
            text = setting(environment, flag.variable) if flag.variable else ""
            if text:
                self._store(flag, flag.name, text, is_typed=False)

    def take_flag(self, words: list[str]) -> list[str]:
        """Read one flag at the start of `words`; return the remaining words."""
        word = words[0]
        rest = words[1:]
        body = word[2:] if word.startswith("--") else word[1:]
        name, has_value, text = body.partition("=")
        if not name or name.startswith("-"):
            raise UsageError(f"bad flag syntax: {word}")
        flag = self.by_name.get(name)
        if flag is None:
            known = (f"-{each}" for each in self.by_name)
            advice = did_you_mean(f"-{name}", known) or "\nAdd -h to see the command's flags."
            raise UsageError(f"flag provided but not defined: -{name}{advice}")
        if not has_value:
            if flag.kind is Kind.BOOLEAN:
                text = "true"
            elif rest:
                text, rest = rest[0], rest[1:]
            else:
                raise UsageError(f"flag needs an argument: -{name}")
        if flag.needs_value and not text.strip():
            raise UsageError(f"-{name} must not be empty; give it a value, or leave the flag out")
        self._store(flag, name, text, is_typed=True)
        return rest

    def _store(self, flag: Flag, name: str, text: str, *, is_typed: bool) -> None:
        """Convert and store `text`; a repeatable flag adds to its earlier values. `name` is the spelling for errors.

        An empty number or duration counts as not given, for scripts with `-ttl="$TTL"`.
        """
        if not text and flag.kind in _NUMBERS:
            return
        # The first value of a repeatable flag replaces its default.
        before = self._values[flag.name] if flag.name in self._given else None
        if flag.kind is Kind.STRINGS:
            self._values[flag.name] = [*(before if isinstance(before, list) else []), text]
        elif flag.kind is Kind.PAIRS:
            key, has_value, value = text.partition("=")
            if not has_value:
                raise UsageError(f'invalid value "{text}" for flag -{name}: missing = in KV pair: "{text}"')
            self._values[flag.name] = {**(before if isinstance(before, dict) else {}), key: value}
        else:
            self._values[flag.name] = _convert(flag.kind, name, text)
        self._given[flag.name] = is_typed


_TRUE: Final = frozenset({"1", "t", "T", "true", "TRUE", "True"})
_FALSE: Final = frozenset({"0", "f", "F", "false", "FALSE", "False"})


_DIGITS_MAX: Final = 100
"""More digits than any 64-bit number, including leading zeros."""


def _convert(kind: Kind, name: str, text: str) -> Value:
    if kind is Kind.TEXT:
        return text
    if kind is Kind.BOOLEAN:
        if text not in _TRUE | _FALSE:
            raise UsageError(
                f'invalid boolean value "{text}" for -{name}: strconv.ParseBool: parsing "{text}": invalid syntax'
            )
        return text in _TRUE
    if kind is Kind.DURATION:
        try:
            return SYSTEM_NS if text == "system" else parse_strict_duration_ns(text)
        except ValueError as error:
            raise UsageError(f'invalid value "{text}" for flag -{name}: {error}{DURATION_ADVICE}') from error
    # The messages name Go's function for the type. A signed 64-bit number has 63 bits without its sign.
    go_function, bits = ("ParseUint", 64) if kind is Kind.COUNT else ("ParseInt", 63)
    digits = text.removeprefix("-") if kind is Kind.INTEGER else text
    if not (digits.isascii() and digits.isdigit()):
        problem = "invalid syntax"
    elif len(digits) > _DIGITS_MAX or int(digits) >= 1 << bits:
        problem = "value out of range"
    else:
        return int(text)
    raise UsageError(f'invalid value "{text}" for flag -{name}: strconv.{go_function}: parsing "{text}": {problem}')
