"""Values to try in the test of decisions, and the other spellings that a handler might take for them. Pure.

That test (`decisions.py`) looks for ways around a policy. It sends a value such as "kate", its other *spellings* such as
"KATE", and a *control* with another meaning (`other_than`). If a spelling has the effect of the value and the control has
not, a rule for the value must also hold for that spelling. An *example* is a request that the test's author has given; for
fields without one, the test guesses values.
"""

import re
from contextlib import suppress
from typing import Any, Final

from conclave.formats.durations import parse_seconds
from conclave.formats.text import clean_value
from conclave.sdk.fields.descriptions import Field

NAME: Final = "kate"
"""For placeholders and fields without an example. Its first letter is also the lower case of the Kelvin sign."""
NAMES: Final = (NAME, "0a:0b", "7")
"""For a placeholder, which may also take a serial number or a version."""
_GUESSES: Final[dict[str, tuple[Any, ...]]] = {
    "boolean": (True,),
    "integer": (7200, 3),
    "string": (NAME, "2h"),
    "array": ([NAME], ["10.1.0.0/16"]),
}
# The last letter or digit of a text.
_LAST_SIGN: Final = re.compile(r"[0-9A-Za-z](?=[^0-9A-Za-z]*\Z)")


def guesses(field: Field) -> tuple[Any, ...]:
    """Return values for a field without an example; the test uses the first that the route accepts."""
    if field.is_ignored or field.is_data or field.is_multiline:
        return ()
    listed = field.choices or field.offered
    if listed and field.kind == "array":
        return tuple([each] for each in reversed(listed))
    if listed:
        return tuple(reversed(listed))
    if field.kind == "boolean":
        return (not field.default,)
    return _GUESSES.get(field.kind, ())


def other_than(value: Any) -> Any:
    """Return a value of the same form with another meaning."""
    if isinstance(value, bool):
        return not value
    if isinstance(value, int | float):
        return value + 1
    if isinstance(value, list):
        return [other_than(each) for each in value]
    if not isinstance(value, str):
        return value
    if value[:1].isdigit():
        return ("2" if value[0] == "1" else "1") + value[1:]
    return _LAST_SIGN.sub(lambda last: "b" if last[0] in "aA" else "a", value)


def spellings_of_name(name: str) -> list[str]:
    """Return other spellings of a segment of a path. No path can contain an invisible character."""
    found = [
        name.swapcase(),
        name.replace("k", "\N{KELVIN SIGN}"),
        f" {name}",
        f"{name} ",
        f"{name}/",
        name.replace(":", "-"),
    ]
    # The order matters. For the serial number and the version in `NAMES`, `decisions.py` tries only the last two spellings
    # of the result: "0a-0b" and "00a:0b" for "0a:0b", and "7/" and "07" for "7".
    if name[:1].isdigit():
        found.append(f"0{name}")
    return [each for each in dict.fromkeys(found) if each != name]


def spellings_of_value(value: Any) -> list[Any]:
    """Return the spellings of a value that only a handler's own code can treat as equal, so each field needs a test."""
    found: list[Any] = []
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        found = [[f"{each}," for each in value], [each.swapcase() for each in value]]
    elif isinstance(value, str) and "\n" not in value:
        found = [value.swapcase(), f"{value},", f"{value}/"]
        is_url = "://" in value
        if not is_url:
            found.append(value.replace(":", "-"))
        with suppress(ValueError):
            found.append(f"{parse_seconds(value)}s")
    return [each for each in found if each != value]


def spellings_of_type(value: Any) -> list[Any]:
    """Return the spellings of a value that the server decodes alike in all fields of its type, so one field is enough."""
    if isinstance(value, bool):
        return [int(value), str(value)]
    if isinstance(value, int):
        return [f"0{value}", f"{value}s"]
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return [",".join(value) + ",", [f" {each}" for each in value]]
    if isinstance(value, str) and "\n" not in value:
        return [f" {value}", f"{value}\N{ZERO WIDTH SPACE}"]
    return []


def is_padded(spelling: Any) -> bool:
    """Whether a value, or an entry of it, has white space around it."""
    entries = spelling if isinstance(spelling, list) else [spelling]
    return any(isinstance(each, str) and each != clean_value(each) for each in entries)
