"""The API pages of the manual, one for each mount, from the engines' declarations and `api_examples.toml`.

Each thing is stated once. Paths with the same handler share a section, fields that many mounts have are on the index
page, and an operation with most of another's fields links to that one. `tests/e2e/processes/test_api_examples.py` runs
the examples.
"""

import re
import tomllib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import NODEFAULT, Struct, structs

from conclave.engines import REGISTRY as ENGINES
from conclave.formats.durations import format_duration
from conclave.methods import REGISTRY as METHODS
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.engine import Declaration, Engine, Operation, Works
from conclave.sdk.engine.mark_keys import OLDER_NAME_OF
from conclave.sdk.fields.descriptions import Field, as_sent, fields_of
from conclave.sdk.fields.marks import marked_fields
from conclave.sdk.fields.root_rotation import ScheduleFields
from conclave.sdk.listing import Page
from conclave.system.routes.whole import System

type Lines = Mapping[str, str]
"""The list item of each field, by the field's name."""

SAME_METHODS: Final = {"oidc": "jwt"}
"""Auth methods that are another one under a second name, and share its page."""
MOUNTS: Final[tuple[tuple[str, str, type[Engine]], ...]] = (
    ("sys.md", "sys", System),
    *((f"secrets/{name}.md", name, engine) for name, engine in sorted(ENGINES.items())),
    *((f"auth/{SAME_METHODS.get(name, name)}.md", f"auth/{name}", method) for name, method in sorted(METHODS.items())),
)
"""Each page: its file below `docs/reference/api`, the default path of the mount, and the engine."""
SHARED: Final[dict[str, tuple[str, type[Struct]]]] = {
    "Token fields": ("The roles, users or configuration of an auth method set the tokens of its logins.", TokenFields),
    "Rotation fields": ("A mount can rotate its own credential on a schedule.", ScheduleFields),
}
"""The fields that many mounts have, by the title of their section on the index page."""
PAGING: Final = (
    "Most listings take these in the query, as in `?limit=100&after=NAME`. For the next page, send the last name of the\n"
    "present one as `after`. A page with fewer names than `limit` is the last one, and an empty page has the status 404."
)
OLDER_PATHS: Final = re.compile(r"sys/(renew|revoke|policy\b)|identity/(alias|persona)")
"""Vault has deprecated these, so the sections and fields stand at their newer equivalents."""
LINKED_FIELDS_MIN: Final = 3
"""Fewer fields are easier to read again than to look up."""
EXAMPLES: Final = tomllib.loads(Path(__file__).with_name("api_examples.toml").read_text(encoding="utf-8"))["example"]
HTTP_METHODS: Final = {
    Operation.READ: "GET",
    Operation.CREATE: "POST",
    Operation.UPDATE: "POST",
    Operation.PATCH: "PATCH",
    Operation.DELETE: "DELETE",
    Operation.LIST: "LIST",
    Operation.SCAN: "SCAN",
}
NOTES: Final = {
    "no token": "needs no token",
    "any token": "needs no policy: every token may use it, unless a rule denies that",
    "sudo": "needs the `sudo` capability",
    "paged": "takes the [paging fields](#paging-fields)",
    "no token before initialization": "needs a token only once the node is initialized",
    "this node": "is served by the node that receives it, and never forwarded to the leader",
    "root namespace": "returns 400 in other namespaces",
    "while sealed": "also works on a sealed node",
    "secondary": "also works on a DR secondary, where others return 400",
    "damaged node": "also works while the node's state is [being checked, or corrupt](../health.md#integrity-checks)",
    "failed audit": "also works while all audit devices fail",
    "overload": "is never rejected for overload",
}
"""What each note beside a method says about the operation."""


class Entry(NamedTuple):
    """What a page says about an operation, apart from its method and path."""

    handler_name: str
    notes: tuple[str, ...]
    summary: str
    fields: type[Struct] | None


class Item(NamedTuple):
    """A list item: the methods of a section's path that do the same, and their other paths."""

    path: str
    methods: tuple[str, ...]
    entry: Entry
    other_paths: tuple[str, ...]


def index() -> Iterator[str]:
    """Yield the generated part of the index page."""
    yield from ["## Notes beside a method", "", "| note | the operation |", "|---|---|"]
    yield from (f"| {note} | {meaning} |" for note, meaning in NOTES.items())
    for title, (text, fields) in {"Paging fields": (PAGING, Page), **SHARED}.items():
        yield from ["", f"## {title}", "", text, "", *(f"* {line}" for line in _lines(fields).values())]
    yield from ["", "## Mounts", "", "| mount | what it is |", "|---|---|"]
    yield from (f"| [`{mount}`]({file}) | {_summary(engine)} |" for file, mount, engine in MOUNTS)


def pages(marker: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the file and the lines of each mount's page."""
    for file, mount, engine in MOUNTS:
        if engine.type not in SAME_METHODS:
            yield file, [f"# API: {mount}", "", marker, *_page(mount, engine, "../" * file.count("/") + "index.md")]


def _page(mount: str, engine: type[Engine], index_page: str) -> Iterator[str]:
    yield from [_summary(engine), ""]
    yield from (
        f"`auth/{name}` has the same paths.\n" for name, same in SAME_METHODS.items() if mount == f"auth/{same}"
    )
    yield f"The [index]({index_page}) explains types, defaults and notes.\n"
    items = _items(mount, engine)
    fields = _field_lists(items, index_page)
    for path in sorted({item.path for item in items}):
        section = [item for item in items if item.path == path]
        common = section[0].other_paths if len({item.other_paths for item in section}) == 1 else ()
        yield from [f"## `{path}`", "", *([_also_at(common), ""] if common else [])]
        for item in section:
            methods = ", ".join(f"**{method}**" for method in item.methods)
            notes = f" ({', '.join(item.entry.notes)})" if item.entry.notes else ""
            yield f"* {methods}{notes}: {item.entry.summary} {'' if common else _also_at(item.other_paths)}".rstrip()
            yield from (f"    * {line}" for line in _joined(fields[item]))
        yield ""
        yield from (example for item in section for example in _examples(item))


def _summary(engine: type[Engine]) -> str:
    return (engine.__doc__ or "").strip().splitlines()[0]


def _also_at(paths: Sequence[str]) -> str:
    return f"Also at {_quoted(paths)}." if paths else ""


def _quoted(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


# -- operations --


def _items(mount: str, engine: type[Engine]) -> list[Item]:
    """Join the operations that are the same. Of their paths, the one with the most operations has the section."""
    paths_of: dict[tuple[str, Entry], list[str]] = {}
    for declared in engine.declarations():
        entry = Entry(declared.handler_name, _notes(declared, engine), declared.summary, declared.fields)
        path = f"{mount}/{declared.pattern}".rstrip("/")  # A listing may end in a slash.
        paths_of.setdefault((HTTP_METHODS[declared.operation], entry), []).append(path)
    counts = Counter(path for found in paths_of.values() for path in set(found))
    items: dict[tuple[Entry, tuple[str, ...]], list[str]] = {}
    for (method, entry), found in paths_of.items():
        paths = sorted(set(found), key=lambda path: (bool(OLDER_PATHS.match(path)), -counts[path], len(path), path))
        items.setdefault((entry, tuple(paths)), []).append(method)
    return [Item(paths[0], tuple(methods), entry, paths[1:]) for (entry, paths), methods in items.items()]


def _notes(declared: Declaration, engine: type[Engine]) -> tuple[str, ...]:
    works, while_sealed = declared.works, declared.while_sealed  # A sealed node has no role, state or audit devices.
    is_unaudited = Works.WITHOUT_AUDIT in works or (declared.is_local and not declared.authenticated)
    holds = {
        "no token": not declared.authenticated,
        "any token": declared.is_granted,
        "sudo": declared.sudo,
        "paged": _has_all(_lines(declared.fields), Page),
        "no token before initialization": bool(declared.before_init),
        "this node": declared.is_local,
        "root namespace": engine is System and Works.IN_NAMESPACES not in works,
        "while sealed": while_sealed,
        "secondary": while_sealed or Works.ON_SECONDARY in works,
        "damaged node": while_sealed or Works.ON_UNCHECKED_STATE in works,
        "failed audit": while_sealed or is_unaudited or Works.WITH_FAILED_AUDIT in works,
        "overload": Works.UNDER_OVERLOAD in works,
    }
    return tuple(note for note in NOTES if holds[note])


def _examples(item: Item) -> list[str]:
    routes = [f"{method} {path}" for method in item.methods for path in (item.path, *item.other_paths)]
    return [f"```text\n{each['request']}\n{each['response']}```\n" for each in EXAMPLES if each["route"] in routes]


# -- fields --


def _field_lists(items: Sequence[Item], index_page: str) -> dict[Item, list[str]]:
    """Return the fields of each item, with links in place of those that the index or another item states."""
    anchors = [_anchor(path) for path in {item.path for item in items}]
    stated: dict[Item, Lines] = {}
    lists = {}
    for item in sorted(items, key=_precedence):
        lines = _lines(item.entry.fields)
        links, own = [], _without(lines, _lines(Page)) if "paged" in item.entry.notes else lines
        for title, (_, shared) in SHARED.items():
            if _has_all(lines, shared):
                links.append(f"The [{title.lower()}]({index_page}#{title.lower().replace(' ', '-')}).")
                own = _without(own, _lines(shared))
        other = max(stated, key=lambda each: _saved(lines, stated[each], each.entry.fields), default=None)
        if other and _saved(lines, stated[other], other.entry.fields) >= LINKED_FIELDS_MIN:
            lists[item] = [_link(item, other), *_without(lines, _lines(other.entry.fields)).values()]
            continue
        lists[item] = [*own.values(), *links]
        if anchors.count(_anchor(item.path)) == 1:
            stated[item] = own
    return lists


def _joined(lines: Iterable[str]) -> list[str]:
    """Give the fields that have the same type and description one line."""
    names_of: dict[str, list[str]] = {}
    for line in lines:
        name, _, rest = line.partition(" ") if line.startswith("`") else ("", "", line)
        names_of.setdefault(rest, []).append(name)
    return [f"{', '.join(names)} {rest}".lstrip() for rest, names in names_of.items()]


def _precedence(item: Item) -> tuple[bool, bool, int, str, bool]:
    """Order the items so that the most used ones state their fields, and the others link to them."""
    is_older, is_patch = bool(OLDER_PATHS.match(item.path)), item.methods == ("PATCH",)
    return is_older, not _examples(item), len(item.path), item.path, is_patch


def _saved(lines: Lines, stated: Lines, declared: type[Struct] | None) -> int:
    """Count the fields that a link to another item replaces, less those that the link must exclude."""
    return sum(lines.get(name) == line for name, line in stated.items()) - len(_lines(declared).keys() - lines.keys())


def _link(item: Item, other: Item) -> str:
    method, lines, others = other.methods[0], _lines(item.entry.fields), _lines(other.entry.fields)
    target = method if other.path == item.path else f"[{method} `{other.path}`](#{_anchor(other.path)})"
    excluded = [name for name in others if name not in lines]
    exceptions = f", without {_quoted(excluded)}" if excluded else ""
    return f"The fields of {target}{exceptions}{', and these:' if _without(lines, others) else '.'}"


def _anchor(path: str) -> str:
    return re.sub(r"[^\w-]", "", path).lower()


def _has_all(lines: Lines, shared: type[Struct]) -> bool:
    """Whether an operation has every field of `shared`. It states again those that it describes in another way."""
    return _lines(shared).keys() <= lines.keys() and len(_without(_lines(shared), lines)) * 2 < len(_lines(shared))


def _without(lines: Lines, stated: Lines) -> Lines:
    return {name: line for name, line in lines.items() if stated.get(name) != line}


@cache
def _lines(declared: type[Struct] | None) -> Lines:
    """Describe each field. An older name stands beside the current one."""
    if declared is None:
        return {}
    names = declared.__struct_encode_fields__
    newer = {old.encode_name: name for old, name in marked_fields(declared, OLDER_NAME_OF) if name in names}
    lines = {}
    for field, info in zip(map(as_sent, fields_of(declared)), structs.fields(declared), strict=True):
        default = _default(field, info.default if info.default_factory is NODEFAULT else info.default_factory())
        older_names = _quoted(old for old, name in newer.items() if name == field.name)
        older = older_names and f" Older name: {older_names}."
        if field.name not in newer:
            lines[field.name] = f"`{field.name}` ({_type(field)}{default}): {field.description}{_values(field)}{older}"
    return lines


def _type(field: Field) -> str:
    if field.is_seconds or field.is_duration_text:
        return "duration"
    if field.kind == "array":
        return "list" if field.item_kind == "string" else f"list of {field.item_kind}s"
    return field.kind


def _default(field: Field, value: Any) -> str:
    if field.is_required:
        return ", required"
    if not isinstance(value, (str, int, float, list, tuple)) or not value or value == "\0":  # "\0" means "not sent".
        return ""
    if field.is_seconds and isinstance(value, int):
        value = re.sub(r"(?<=\D)(0m)?0s$", "", format_duration(value))
    text = ",".join(value) if isinstance(value, (list, tuple)) else "true" if value is True else value
    return f", default `{text}`"


def _values(field: Field) -> str:
    """Name the valid values, unless the description does."""
    values = [value for value in field.choices or field.offered if value]
    return "" if all(value in field.description for value in values) else f" One of {_quoted(values)}."
