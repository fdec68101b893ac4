"""The file of `kv export`: one JSON document, written with one secret on each line, and read in any layout.

The format is documented in docs/reference/kv.md. A change that older programs would misread needs a new `VERSION`.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime
from itertools import pairwise
from typing import Final

from conclave.copying.kv.json_stream import JsonStream
from conclave.copying.kv.model import Metadata, Secret, is_addressable
from conclave.formats import typed_json
from conclave.formats.durations import parse_seconds
from conclave.formats.typed_json import Raw
from conclave.importing.report import Report

FORMAT: Final = "conclave-kv"
VERSION: Final = 1
KEYS: Final = ("format", "version", "secrets", "unreadable")
_NOT_AN_EXPORT: Final = "does not belong to a file of `conclave kv export`"


def encode(secrets: Iterable[Secret], report: Report) -> Iterator[bytes]:
    """Yield a file in pieces.

    Its last member, "unreadable", lists the skipped paths of `report`, including those that were added while `secrets` was
    being read.
    """
    yield f'{{"format": "{FORMAT}", "version": {VERSION}, "secrets": ['.encode()
    separator = b"\n"
    for secret in secrets:
        yield separator + typed_json.encode(secret)
        separator = b",\n"
    yield b'\n], "unreadable": ' + typed_json.encode([each.path for each in report.skipped]) + b"}\n"


def decode(stream: JsonStream, report: Report) -> Iterator[tuple[int, Secret]]:
    """Yield each secret with the number of its line, and report those that the export could not read.

    Raises:
        TextError: the file is invalid; this may only show at its end.
    """
    seen: set[str] = set()
    for _ in stream.members("{}"):
        key = _typed(stream, str)
        if key not in KEYS or key in seen:
            raise stream.error(_NOT_AN_EXPORT)
        seen.add(key)
        stream.expect(":")
        yield from _value_of(key, stream, report)
    for key in ("format", "version", "secrets"):
        if key not in seen:
            raise stream.error(f'ends a document without "{key}"')
    if stream.peek():
        raise stream.error("follows the end of the document; import one export at a time")


def _value_of(key: str, stream: JsonStream, report: Report) -> Iterator[tuple[int, Secret]]:
    """Read the value of one of the `KEYS`, and yield its secrets if it has any."""
    match key:
        case "format":
            if _typed(stream, str) != FORMAT:
                raise stream.error(_NOT_AN_EXPORT)
        case "version":
            version = _typed(stream, int)
            if version != VERSION:
                raise stream.error(f"has version {version} of the format, but this program reads version {VERSION}")
        case "secrets":
            yield from _secrets(stream)
        case "unreadable":
            for path in _typed(stream, list[str]):
                report.skip(path, "The export could not read it.", "Export it with a token that may read it.")


def _secrets(stream: JsonStream) -> Iterator[tuple[int, Secret]]:
    for _ in stream.members("[]"):
        stream.peek()  # skips white space, so that `line` is where the secret starts
        line = stream.line
        secret = _typed(stream, Secret)
        if problem := _problem_of(secret):
            raise stream.error(f"has a secret {problem}", line)
        if secret.metadata is None and not secret.data:  # It has only "versions", and gets the default settings.
            secret.metadata = Metadata()
        yield line, secret


def _typed[T](stream: JsonStream, as_type: type[T]) -> T:
    """Read the next value, which must have this type."""
    stream.peek()  # skips white space, so that `line` is where the value starts
    line = stream.line
    text = stream.value()
    try:
        return typed_json.decode(text, as_type, is_strict=True)
    except typed_json.Mismatch as error:
        raise stream.error(f"is invalid: {error}", line) from None
    except ValueError, RecursionError:
        raise stream.error("is not valid JSON", line) from None


def _problem_of(secret: Secret) -> str:
    """Return the first problem of a secret, as the end of "has a secret …"; "" if it is valid."""
    if secret.path and not is_addressable(secret.path):
        return 'whose path has an empty segment, "." or ".."'
    has_history = secret.metadata is not None or bool(secret.versions)
    if secret.data and has_history:
        return 'with both "data" and "metadata" or "versions"'
    if not secret.data and not has_history:
        return 'without "data", "metadata" and "versions"'
    all_data = [secret.data, *(each.data for each in secret.versions)]
    if not all(map(_is_object, all_data)):
        return "whose data is not a JSON object"
    return _problem_of_history(secret)


def _problem_of_history(secret: Secret) -> str:
    versions = secret.versions
    if any(each.version < 1 for each in versions):
        return "with a version below 1"
    if secret.metadata and secret.metadata.max_versions < 0:
        return "with a negative max_versions"
    if any(new.version != old.version + 1 for old, new in pairwise(versions)):
        return "whose versions are not consecutive"
    if any(each.data and each.destroyed for each in versions):
        return "with data in a destroyed version"
    if not all(each.data or each.destroyed or each.deletion_time for each in versions):
        return "with a version that has no data, but is neither deleted nor destroyed"
    if not _has_valid_times(secret):
        return "with an invalid deletion_time or delete_version_after"
    if not _has_valid_deadlines(secret):
        return "with an invalid expire_time or rotation_period"
    return ""


def _is_object(data: Raw) -> bool:
    return not data or data.startswith((b"{", b"null"))  # a server stores null, too


def _has_valid_times(secret: Secret) -> bool:
    """Tell whether `delete_version_after` and each `deletion_time` can be parsed; the latter must have a time zone."""
    try:
        parse_seconds((secret.metadata or Metadata()).delete_version_after)
        return all(datetime.fromisoformat(each.deletion_time).tzinfo for each in secret.versions if each.deletion_time)
    except ValueError:
        return False


def _has_valid_deadlines(secret: Secret) -> bool:
    try:
        (secret.metadata or Metadata()).upkeep()  # It parses `expire_time` and `rotation_period`.
    except ValueError:
        return False
    return True
