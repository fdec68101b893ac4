"""Reads the Secrets in Kubernetes manifests: YAML or JSON, several documents, and lists. Pure.

Scalars keep their text, so `pin: 0123` stays "0123". Errors name the line, and never a value.

A flaw such as a repeated key is an error only where it can change a Secret's name or values: in `data`, but not among the
labels. So the parser only notes it as the `problem` of a node, and the error is raised when that node is used.

PyYAML's parser yields events, from which `_node` builds a tree of `_Node`s. `_objects` finds the Kubernetes objects in it.
The tree is read through `_field`, `_mapping` and `_text`, which raise the problem of a node.

Source: Kubernetes' API reference, "Secret"; `stringData` overrides `data`.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import yaml

from conclave.copying.kv.json_stream import JsonStream
from conclave.copying.kv.model import is_addressable
from conclave.formats import base64_text
from conclave.formats.text import TextError, one_word, plain_lines, without_last_commas
from conclave.importing.report import Report

DEPTH_MAX: Final = 100
ALIASED_CHARACTERS_MAX: Final = 32 << 20
"""How much longer than the file itself its names and values may be. A YAML alias (`*name`) repeats an earlier value, so a
small file could otherwise yield a huge text."""
CHECK_VALUE: Final = "Check that the application had this value."
_LISTS: Final = ("List", "SecretList")
_DATA_KEYS: Final = ("data", "stringData")
_ENCRYPTED_KINDS: Final = ("SealedSecret", "SopsSecret")
_RESPELLED: Final = re.compile(
    r"""
    (?! (?: 0 | -?[1-9]\d{0,17} | true | false ) \Z )       # These have their usual spelling already.
    (?i:
        [-+]? (?:
            0[box] [\da-f_]+                                # 0x1f
            | (?: \d[\d_]* (?: \.[\d_]* )? | \.\d+ )        # 0123, 1_000, 1.50 or .5,
              (?: e [-+]? \d+ )?                            # perhaps with an exponent
            | \.inf
        )
        | \.nan
        | y | n | yes | no | on | off | true | false
        | null | ~
    )
    """,
    re.VERBOSE,
)
"""Numbers, booleans and nulls of YAML 1.1 that a tool may spell differently, such as 0123 as 83."""
_NULLS: Final = frozenset({"", "~", "null", "Null", "NULL"})
_JSON_STRING: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"')
_NOT_PRINTABLE_ASCII: Final = re.compile(r"[^ -~]")


class _Node(NamedTuple):
    """A value of a document; None for a null.

    Attributes:
        problem: why it is unusable, as the rest of a sentence that starts with "line 7"; empty if it is usable.
        is_ambiguous: whether other tools may read it or its key as something else than this text. That is so if it matches
            `_RESPELLED` without quotes, or has a tag such as `!!int`.
    """

    line: int
    value: str | list[_Node] | dict[str, _Node] | None
    problem: str = ""
    is_ambiguous: bool = False


_ABSENT: Final = _Node(0, None)
_MERGE: Final = "<<"
_NOT_TEXT: Final = "\0"
"""The key under which a mapping keeps the problem of a key that is not text."""


class Manifests:
    """The manifests of one file.

    Args:
        by_namespace: whether a Secret's path starts with its namespace.
    """

    def __init__(self, source: str, report: Report, *, by_namespace: bool) -> None:
        self._source = source
        self._report = report
        self._by_namespace = by_namespace
        # `read` adds the file's length, and each key or text that is used subtracts its own.
        self._characters_left = ALIASED_CHARACTERS_MAX

    def read(self, text: str) -> Iterator[tuple[int, str, dict[str, str]]]:
        """Yield the line, path and values of each Secret; report other objects, and doubtful values.

        Raises:
            TextError: the text is invalid, or has no Secret.
        """
        has_secret = False
        self._characters_left += len(text)
        for node, kind in self._objects(plain_lines(text)):
            if kind.strip().lower() == "secret":
                has_secret = True
                path = self._path(node)
                yield node.line, path, self._values(node, path)
                continue
            self._report.counts["other_objects_ignored"] += 1
            if kind in _ENCRYPTED_KINDS:
                warning = f"The {kind} in line {node.line} is encrypted, so it is not imported."
                self._report.note(self._source, warning, "Import the output of `kubectl get secrets -o yaml`.")
        if not has_secret:
            problem = "no object in it has the kind Secret; only Kubernetes manifests, .env files and exports are read"
            raise TextError(self._source, problem)

    def _objects(self, text: str) -> Iterator[tuple[_Node, str]]:
        """Yield each object with its kind. A document is one object, an array of them, or one of `_LISTS`."""
        is_json = text.lstrip().startswith("{")
        documents = self._json_documents(text) if is_json else self._documents(text, first_line=1)
        for document in documents:
            if document.value is None:
                continue
            kind = self._kind(document, default="")
            if isinstance(document.value, list):
                yield from self._items(document, default_kind="")
            elif kind in _LISTS:  # The items of a SecretList have no kind of their own.
                yield from self._items(self._field(document, "items"), default_kind=kind.removesuffix("List"))
            else:
                yield document, kind

    def _items(self, items: _Node, *, default_kind: str) -> Iterator[tuple[_Node, str]]:
        if items.problem or not isinstance(items.value, list | None):
            raise self._error(items.line, items.problem or "has items that are not a list")
        for item in items.value or ():
            kind = self._kind(item, default_kind)
            if kind in _LISTS:
                raise self._error(item.line, "has a list within a list")
            yield item, kind

    def _kind(self, node: _Node, default: str) -> str:
        """Return an object's kind; "" for other output, such as the messages of Helm."""
        if not isinstance(node.value, dict):
            return ""
        kind = self._field(node, "kind")
        # A missing kind becomes `default`. A mapping that still has no usable kind is an error if it may hold secrets.
        # Otherwise it is ignored.
        may_have_data = not node.value.keys().isdisjoint((*_DATA_KEYS, "items"))
        if kind.problem and not may_have_data:
            return ""
        name = self._text(kind) or default
        if may_have_data and not name:
            raise self._error(node.line, 'starts an object without "kind", so this is not a Kubernetes manifest')
        return name

    def _path(self, node: _Node) -> str:
        metadata = self._field(node, "metadata")
        path = self._text(self._field(metadata, "name"))
        if self._by_namespace:
            path = f"{self._text(self._field(metadata, 'namespace')) or 'default'}/{path}"
        if not is_addressable(path):
            raise self._error(node.line, "starts a Secret without a valid name")
        return path

    def _values(self, node: _Node, path: str) -> dict[str, str]:
        fields = self._mapping(node)
        if "sops" in fields:
            raise self._error(node.line, "starts a Secret that sops has encrypted; decrypt it first")
        for key, field in fields.items():
            has_wrong_case = key.lower() in ("data", "stringdata") and key not in _DATA_KEYS
            if has_wrong_case:
                raise self._error(field.line, f'has "{key}" instead of "data" or "stringData"')
        encoded = self._mapping(fields.get("data", _ABSENT))
        plain = self._mapping(fields.get("stringData", _ABSENT))
        values = {}
        # A key that is not text appears here as `_NOT_TEXT`. Reading its value raises that problem.
        for key, each in (encoded | plain).items():
            self._characters_left -= len(key)
            values[key] = self._text(each) if key in plain else self._decoded(each, path, key)
            if each.is_ambiguous:
                warning = f'The key "{key}" or its value is not a string in YAML, so tools may have rewritten it.'
                self._report.note(path, warning, f"{CHECK_VALUE} Text in quotes is literal.")
        return values

    def _decoded(self, node: _Node, path: str, key: str) -> str:
        text = one_word(self._text(node))
        try:
            content = base64_text.decode(text)
        except ValueError:
            raise self._error(node.line, "has a value that is not base64; plain text belongs in stringData") from None
        try:
            return content.decode()
        except UnicodeDecodeError:
            self._report.note(
                path, f'The value of "{key}" is binary, so it stays in base64.', "Decode it after reading."
            )
            return text

    def _field(self, node: _Node, key: str) -> _Node:
        # `_mapping` rejects a mapping with a merge key (<<), which could supply `key`. But a merge cannot override a key that
        # is written out, so such a key is returned without that check.
        if isinstance(node.value, dict) and key in node.value and not node.problem:
            found: _Node = node.value[key]
            return found
        return self._mapping(node).get(key, _ABSENT)

    def _mapping(self, node: _Node) -> dict[str, _Node]:
        if node.problem or not isinstance(node.value, dict | None):
            raise self._error(node.line, node.problem or "must have keys with values")
        if node.value and _MERGE in node.value:
            raise self._error(node.line, "starts an object with a merge key (<<); write its entries out")
        return node.value or {}

    def _text(self, node: _Node) -> str:
        if node.problem or not isinstance(node.value, str | None):
            raise self._error(node.line, node.problem or "has a value that is not text; put it in quotes")
        self._characters_left -= len(node.value or "")
        if self._characters_left < 0:
            raise TextError(self._source, f"its aliases yield more than {ALIASED_CHARACTERS_MAX >> 20} MiB")
        return node.value or ""

    def _error(self, line: int, problem: str) -> TextError:
        return TextError(self._source, f"line {line} {problem}")

    # -- syntax --

    def _json_documents(self, text: str) -> Iterator[_Node]:
        """Parse JSON as YAML, whose parser has line numbers, after rewriting what the two read differently."""
        stream = JsonStream(iter([without_last_commas(text)]), self._source)
        while stream.peek():
            line = stream.line
            as_yaml = _JSON_STRING.sub(_yaml_string, stream.value()).replace("\t", " ")
            yield from self._documents(as_yaml, first_line=line)

    def _documents(self, text: str, first_line: int) -> Iterator[_Node]:
        events = yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        try:
            for event in events:
                if isinstance(event, yaml.NodeEvent):
                    yield self._node(event, events, anchors={}, first_line=first_line, depth=1)
        except yaml.MarkedYAMLError as error:
            line = first_line + (error.problem_mark.line if error.problem_mark else 0)
            raise self._error(line, "is not valid YAML") from None
        except yaml.YAMLError:
            # The only error without a position in lines is that of a forbidden character, so the character is searched for.
            control = yaml.reader.Reader.NON_PRINTABLE.search(text)
            line = first_line + text.count("\n", 0, control.start() if control else 0)
            raise self._error(line, "has a control character") from None

    def _node(self, event: Any, events: Iterator[Any], anchors: dict[str, _Node], first_line: int, depth: int) -> _Node:
        """Return the node that starts with `event`; its members are read from `events`. `anchors` is per document."""
        line = first_line + event.start_mark.line
        if depth > DEPTH_MAX:
            raise self._error(line, "is nested too deeply")
        if isinstance(event, yaml.AliasEvent):
            unknown = _Node(line, "", "has an unknown alias; put a value that starts with * in quotes")
            return anchors.get(event.anchor or "", unknown)
        if isinstance(event, yaml.ScalarEvent):
            node = _scalar(event, line)
        else:
            members = []
            while not isinstance(inner := next(events), yaml.CollectionEndEvent):
                members.append(self._node(inner, events, anchors, first_line, depth + 1))
            node = _Node(line, members if isinstance(event, yaml.SequenceStartEvent) else _entries(members))
        if event.tag and not event.tag.startswith("tag:yaml.org,2002:"):  # the prefix of YAML's own tags, such as !!str
            node = node._replace(problem="has a tag; put a value that starts with ! in quotes")
        if event.anchor:
            anchors[event.anchor] = node
        return node


def _scalar(event: yaml.ScalarEvent, line: int) -> _Node:
    if event.anchor and not event.value and not event.style:
        return _Node(line, "", "has an anchor without a value; put a value that starts with & in quotes")
    is_plain, _ = event.implicit  # PyYAML's name for a scalar whose type follows from its unquoted text
    is_typed = event.tag and not event.tag.endswith(":str")
    is_ambiguous = bool(is_typed or (is_plain and _RESPELLED.fullmatch(event.value)))
    is_null = is_plain and event.value in _NULLS
    return _Node(line, None if is_null else event.value, is_ambiguous=is_ambiguous)


def _entries(members: list[_Node]) -> dict[str, _Node]:
    """Return a mapping from its alternating keys and values. A key may only be repeated with the same text."""
    entries: dict[str, _Node] = {}
    for key, value in zip(members[::2], members[1::2], strict=True):
        if key.problem or not isinstance(key.value, str):
            entries[_NOT_TEXT] = _Node(key.line, None, "has a key that is not text")
        elif (first := entries.get(key.value)) is None:
            entries[key.value] = value._replace(is_ambiguous=True) if key.is_ambiguous else value
        elif not isinstance(value.value, str) or value.value != first.value:
            problem = 'repeats a key; remove one, or separate documents with "---"'
            entries[key.value] = _Node(key.line, None, problem)
    return entries


def _yaml_string(found: re.Match[str]) -> str:
    """Rewrite a JSON string for YAML: each character beyond printable ASCII becomes one escape, even a surrogate pair."""
    text = json.dumps(json.loads(found[0]), ensure_ascii=False)
    return _NOT_PRINTABLE_ASCII.sub(lambda each: f"\\U{ord(each[0]):08x}", text)
