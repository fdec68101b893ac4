"""Checks and decodes the fields of a request, and calls the engine's handler with them.

This is the only place that calls a handler. Other packages send an inner request (`inner_reads.py`, `inner/writes.py`).
"""

from collections.abc import Mapping

from conclave.core.context.node_context import NodeContext
from conclave.core.context.request_context import RequestContext
from conclave.core.request.observer import Handled
from conclave.sdk.engine import Declaration, Engine, Request
from conclave.sdk.errors import TooLarge
from conclave.sdk.fields.bodies import bounded, decode_fields
from conclave.sdk.fields.marks import check_marks
from conclave.sdk.fields.misspellings import reject_misspelt


def call_handler(
    engine: Engine,
    declaration: Declaration,
    arguments: Mapping[str, str],
    request: Request,
    context: RequestContext | NodeContext,
) -> Handled:
    """Call a handler with `arguments`, the values of the path's placeholders, and with its declared fields as `body`.

    An unknown field gets a warning. But if it looks like a misspelling of a field that restricts, the request is rejected.
    """
    check_size(declaration, request.body)
    handler = engine.handler_named(declaration.handler_name)
    if declaration.fields is None:
        return handler(context, **arguments)  # type: ignore[no-any-return]  # checked by whoever declares an operation
    body, unknown = decode_fields(declaration.fields, request)
    # Some clients repeat the path's fields in the body.
    if unknown and (ignored := [name for name in unknown if name not in arguments]):
        reject_misspelt(declaration.fields, request, ignored)
        context.advise(f"Endpoint ignored these unrecognized parameters: [{' '.join(ignored)}]")
    check_marks(context, body)  # applies marks such as `ignored` and `needs` (`sdk/fields/marks.py`)
    return handler(context, **arguments, body=body)  # type: ignore[no-any-return]  # as above


def check_size(declared: Declaration, body: bytes) -> None:
    """Raise `TooLarge` if a body exceeds the limit of its route. A route without a limit of its own has 0."""
    if 0 < declared.body_bytes_max < len(body):
        bounded(body)  # Above 1 MiB, this raises first, with Vault's message for a value that is too large.
        raise TooLarge(f"a request to this path has at most {declared.body_bytes_max} bytes")
