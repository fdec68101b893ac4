"""The labels and hints of the fields in forms, and the defaults that their *switches* (checkboxes) show.

Forms are generated from the Structs that declare the API's fields. The TOML files in `words/` reword these fields for people.
They have a table for each Struct, named by its module below `conclave` and its class: `["core.tokens.roles.RoleFields"]`. An
entry is `field = ["Label", "Hint"]`, or `field = "Label"`, which keeps the API's description as the hint. Other fields get a
label from their name.

`switches.toml` has tables with the same names. They give the value that each optional boolean has in a new record.
"""

import re
import tomllib
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from conclave.sdk.fields.descriptions import Field
from conclave.ui import filters

_FILLERS: Final = frozenset({"a", "an", "its", "of", "s", "the", "their", "this"})


def _tables(pattern: str) -> dict[str, dict[str, Any]]:
    files = (tomllib.loads(file.read_text("utf-8")) for file in Path(__file__).parent.glob(pattern))
    return {f"conclave.{name}": table for tables in files for name, table in tables.items()}


WORDS: Final = _tables("words/*.toml")
SWITCHES: Final = _tables("switches.toml")


def worded(field: Field) -> Field:
    """Return a field with its label and its hint. One that a page has labelled stays as it is."""
    if field.label:
        return field
    entry = WORDS.get(field.declared_by, {}).get(field.name) or filters.label(field.name)
    if isinstance(entry, str):
        label = entry
        hint = field.description
    else:
        label, hint = entry
    only_repeats_label = _words_in(hint) <= _words_in(label)
    return structs.replace(field, label=label, description="" if only_repeats_label else hint)


def with_default(field: Field) -> Field:
    """Return an optional boolean with the value that it has until somebody sets it, if that is known."""
    return structs.replace(field, default=SWITCHES.get(field.declared_by, {}).get(field.name, field.default))


def _words_in(text: str) -> set[str]:
    return set(re.findall(r"[\w*]+", text.lower())) - _FILLERS
