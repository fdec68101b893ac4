"""Reads an imported object as a client would, and compares the response with the source's records.

This finds what an importer has lost or changed without saying so. A setting is compared if the record and the API have the
same name and type for it. Reads that write or wait are not made.
"""

from collections.abc import Coroutine, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from typing_extensions import override

from conclave.core.context.request_context import RequestContext
from conclave.core.importing.values import is_empty
from conclave.core.request.pipeline import call_handler
from conclave.sdk.engine import Engine, Match, Operation, Request, Response
from conclave.sdk.engine.reports import Stored
from conclave.sdk.errors import UnsupportedOperation
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.sdk.importing.record import Record, seconds_of


class _ReadContext(RequestContext):
    @override
    def note_use(self, stored: Stored, name: str) -> None:
        """Record nothing, because no client has read it."""


def changed_settings(mount: RequestContext, path: str, records: Sequence[Record]) -> list[str] | None:
    """Return the names of the settings that a read shows with other values; None if the read fails."""
    engine = mount.plan.engine
    assert engine is not None, "every imported mount has one"
    read = _match(engine, path, Operation.READ)
    if read is None or read.declaration.writes or read.declaration.calls_outside:
        return []
    request = Request("", Operation.READ, mount.request.path + path, namespace=mount.request.namespace)
    context = _ReadContext(mount.plan, request, mount.view, None, mount.runtime)
    try:
        response = call_handler(engine, read.declaration, read.arguments, request, context)
    except Exception:  # noqa: BLE001  # A client would get an error, too. The report names the object.
        return None
    if isinstance(response, Coroutine):
        response.close()
    write = _match(engine, path, Operation.UPDATE) if len(records) == 1 else None  # Several may share names.
    if not (write and write.declaration.fields and isinstance(response, Response)):
        return []
    shown = msgspec.json.decode(msgspec.json.encode(response.data)) or {}
    return list(_differing(fields_of(write.declaration.fields), records[0], shown))


def _match(engine: Engine, path: str, operation: Operation) -> Match | None:
    with suppress(UnsupportedOperation):
        return engine.match(path, operation)
    return None


def _differing(fields: Sequence[Field], record: Record, shown: Mapping[str, Any]) -> Iterator[str]:
    stored = {name.replace("_", "").lower(): value for name, value in record.fields.items()}
    for field in fields:
        old, new = stored.get(field.name.replace("_", "")), shown.get(field.read_name or field.name)
        if type(old) is type(new) and not field.is_hidden and _is_changed(old, new):  # Older names repeat others.
            yield field.name


def _is_changed(old: Any, new: Any) -> bool:
    """Compare flags and numbers. A read may spell other values differently, so only lost values and entries count."""
    if isinstance(old, bool):
        return old is not new
    if is_empty(old):  # It stands for a default.
        return False
    if isinstance(old, int):
        return new not in (old, seconds_of(old))
    if isinstance(old, list | dict):
        return len(new) < len({str(each).strip().lower() for each in old} - {""})
    return is_empty(new)
