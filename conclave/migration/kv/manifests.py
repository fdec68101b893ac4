"""Reads the Secrets in Kubernetes manifests: YAML or JSON, several documents, and lists. Pure.

Scalars keep their text, so `pin: 0123` stays "0123". Errors name the line, and never a value.
Source: Kubernetes' API reference, "Secret"; `stringData` overrides `data`.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec
import yaml
from msgspec import Raw

from conclave.core.importing.report import Report
from conclave.formats import base64_text
from conclave.formats.text import TextError, one_word, plain_lines, without_last_commas
from conclave.migration.kv.json_stream import JsonStream
from conclave.migration.kv.model import Secret, is_addressable

DEPTH_MAX: Final = 100
_NULLS: Final = frozenset({"", "~", "null", "Null", "NULL"})
_JSON_STRING: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"')
_NOT_PLAIN: Final = re.compile(r"[^ -~]")


class _Node(NamedTuple):
    line: int
    value: "str | list[_Node] | dict[str, _Node] | None"


_ABSENT: Final = _Node(0, None)


class Manifests:
    """The manifests of one file.

    Args:
        by_namespace: whether a Secret's path starts with its namespace.
    """

    def __init__(self, source: str, report: Report, *, by_namespace: bool) -> None:
        self._source = source
        self._report = report
        self._by_namespace = by_namespace

    def read(self, text: str) -> Iterator[tuple[int, Secret]]:
        """Yield the Secrets with their lines; report other objects, and binary values.

        Raises:
            TextError: the text is invalid, or has no Secret.
        """
        has_secret = False
        for node, kind in self._objects(plain_lines(text)):
            if kind.strip().lower() == "secret":
                has_secret = True
                yield node.line, self._secret(node)
            else:
                self._report.counts["other_objects_ignored"] += 1
        if not has_secret:
            raise TextError(self._source, "no object in it has the kind Secret")

    def _objects(self, text: str) -> Iterator[tuple[_Node, str]]:
        for document in self._json_documents(text) if text.lstrip().startswith("{") else self._documents(text, 1):
            if document.value is None:
                continue
            kind = self._kind(document, "")
            if not kind.endswith("List"):
                yield document, kind
                continue
            items = self._mapping(document).get("items", _ABSENT)
            if not isinstance(items.value, list | None):
                raise self._error(items.line, "has items that are not a list")
            for item in items.value or ():
                inner = self._kind(item, kind.removesuffix("List"))  # the items of a SecretList have no kind
                if inner in ("List", "SecretList"):
                    raise self._error(item.line, "has a list within a list")
                yield item, inner

    def _kind(self, node: _Node, default: str) -> str:
        kind = self._text(self._mapping(node).get("kind", _ABSENT)) or default
        if not kind:
            raise self._error(node.line, 'starts an object without "kind", so this is not a Kubernetes manifest')
        return kind

    def _secret(self, node: _Node) -> Secret:
        fields = self._mapping(node)
        if "sops" in fields:
            raise self._error(node.line, "starts a Secret that sops has encrypted; decrypt it first")
        if wrong := next(
            (key for key in fields if key.lower() in ("data", "stringdata") and key not in ("data", "stringData")), ""
        ):
            raise self._error(fields[wrong].line, f'has "{wrong}" instead of "data" or "stringData"')
        metadata = self._mapping(fields.get("metadata", _ABSENT))
        name, namespace = (self._text(metadata.get(key, _ABSENT)) for key in ("name", "namespace"))
        path = f"{namespace or 'default'}/{name}" if self._by_namespace else name
        if not is_addressable(path):
            raise self._error(node.line, "starts a Secret without a valid name")
        plain = {key: self._text(each) for key, each in self._mapping(fields.get("stringData", _ABSENT)).items()}
        encoded = self._mapping(fields.get("data", _ABSENT))
        decoded = {key: self._decoded(each, path, key) for key, each in encoded.items() if key not in plain}
        return Secret(path, Raw(msgspec.json.encode(decoded | plain)))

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

    def _mapping(self, node: _Node) -> dict[str, _Node]:
        if not isinstance(node.value, dict | None):
            raise self._error(node.line, "must have keys with values")
        if node.value and "<<" in node.value:
            raise self._error(node.line, "starts an object with a merge key (<<); write its entries out")
        return node.value or {}

    def _text(self, node: _Node) -> str:
        if not isinstance(node.value, str | None):
            raise self._error(node.line, "has a value that is not text; put it in quotes")
        return node.value or ""

    def _error(self, line: int, problem: str) -> TextError:
        return TextError(self._source, f"line {line} {problem}")

    # -- syntax --

    def _json_documents(self, text: str) -> Iterator[_Node]:
        """Parse JSON as YAML, whose parser has line numbers, after rewriting what the two read differently."""
        stream = JsonStream(iter([without_last_commas(text)]), self._source)
        while stream.peek():
            line = stream.line
            yield from self._documents(_JSON_STRING.sub(_yaml_string, stream.value()).replace("\t", " "), line)

    def _documents(self, text: str, first_line: int) -> Iterator[_Node]:
        events = yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        try:
            for event in events:
                if isinstance(event, yaml.NodeEvent):
                    yield self._node(event, events, {}, first_line, 1)
        except yaml.MarkedYAMLError as error:
            line = first_line + (error.problem_mark.line if error.problem_mark else 0)
            raise self._error(line, "is not valid YAML") from None
        except yaml.YAMLError:
            control = yaml.reader.Reader.NON_PRINTABLE.search(text)
            line = first_line + text.count("\n", 0, control.start() if control else 0)
            raise self._error(line, "has a control character") from None

    def _node(self, event: Any, events: Iterator[Any], anchors: dict[str, _Node], first_line: int, depth: int) -> _Node:
        line = first_line + event.start_mark.line
        if depth > DEPTH_MAX:
            raise self._error(line, "is nested too deeply")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in anchors:
                raise self._error(line, "has an unknown alias; put a value that starts with * in quotes")
            return anchors[event.anchor or ""]
        if event.tag and not event.tag.startswith("tag:yaml.org,2002:"):
            raise self._error(line, "has a tag; put a value that starts with ! in quotes")
        if isinstance(event, yaml.ScalarEvent):
            if event.anchor and not event.value and not event.style:
                raise self._error(line, "has an anchor without a value; put a value that starts with & in quotes")
            node = _Node(line, None if event.implicit[0] and event.value in _NULLS else event.value)
        else:
            members = []
            while not isinstance(inner := next(events), yaml.CollectionEndEvent):
                members.append(self._node(inner, events, anchors, first_line, depth + 1))
            node = _Node(line, members if isinstance(event, yaml.SequenceStartEvent) else self._entries(members))
        if event.anchor:
            anchors[event.anchor] = node
        return node

    def _entries(self, members: list[_Node]) -> dict[str, _Node]:
        entries: dict[str, _Node] = {}
        for key, value in zip(members[::2], members[1::2], strict=True):
            if not isinstance(key.value, str):
                raise self._error(key.line, "has a key that is not text")
            if entries.setdefault(key.value, value) is not value:
                raise self._error(key.line, 'repeats a key; documents need "---" between them')
        return entries


def _yaml_string(found: re.Match[str]) -> str:
    text = json.dumps(json.loads(found[0]), ensure_ascii=False)
    return _NOT_PLAIN.sub(lambda each: f"\\U{ord(each[0]):08x}", text)
