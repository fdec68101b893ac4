"""The template functions that need no server: those of consul-template, and those of Sprig with the prefix `sprig_`.

Each module has a table `OWN` and a table `SPRIG`. The piped value is the last argument. Error messages never quote an
argument, which may be a secret. Sources: the documentation of both libraries, and the output of `bao agent`.
"""

from typing import Final

from conclave.agent.templates.functions import (
    arithmetic,
    containers,
    documents,
    encoding,
    environment,
    regular_expressions,
    strings,
)

_MODULES: Final = (arithmetic, containers, documents, encoding, regular_expressions, environment, strings)
_SPRIG: Final = {name: function for module in _MODULES for name, function in module.SPRIG.items()}
_WITH_MUST: Final = (
    "append", "chunk", "compact", "dateModify", "deepCopy", "first", "has", "initial", "last", "merge", "mergeOverwrite",
    "prepend", "push", "regexFind", "regexFindAll", "regexMatch", "regexReplaceAll", "regexReplaceAllLiteral", "regexSplit",
    "rest", "reverse", "slice", "toJson", "toPrettyJson", "toRawJson", "uniq", "without",
)  # fmt: skip
"""Sprig has these twice, as `first` and `mustFirst`. Here, both report their errors."""

FUNCTIONS: Final = {
    **{name: function for module in _MODULES for name, function in module.OWN.items()},
    **{f"sprig_{name}": function for name, function in _SPRIG.items()},
    **{f"sprig_must{name[0].upper()}{name[1:]}": _SPRIG[name] for name in _WITH_MUST},
}
