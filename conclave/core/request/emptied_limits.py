"""Warns a client whose write removes a restriction by setting a list to null.

In most fields, null keeps the stored value. But as in Vault, it empties a few lists, because Terraform's provider sends an
empty list as null. Those fields have the mark `NULL_MEANS`. A script that sends `"token_bound_cidrs": null` and means
"unchanged" would thus let a role's tokens work from any address. The write is performed, but its response gets a warning.
"""

from functools import cache
from typing import Final

from msgspec import Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.request.inner_reads import InnerRead
from conclave.sdk.fields.bodies import reject_long
from conclave.sdk.fields.marks import NULL_MEANS, marked_fields

_UNLIMITED_IF_EMPTY: Final = frozenset({"policy_arns", "token_bound_cidrs"})
"""The fields that restrict something only while they have entries."""


def advise_of_emptied_limits(context: RequestContext, declared: type[Struct]) -> None:
    """Warn of each restriction that the stored object has, and the write removes. Call it before the write's handler.

    `declared` is the struct with the fields of the request's route.
    """
    names = _limits_of(declared)
    request = context.request
    if not names or b"null" not in request.body:
        return
    reject_long(request.body, declared)  # The next line parses the whole body.
    given = request.parameters()
    emptied = [name for name in names if name in given and given[name] is None]
    if not emptied:
        return
    location = context.plan.location
    assert location.mount is not None, "a handler belongs to a mount"
    # A read of the request's own path shows the object as it is before the write.
    stored = InnerRead(context.view, context.runtime, location.mount, location.relative_path).data() or {}
    for name in emptied:
        if stored.get(name):
            context.advise(f"null has removed all entries of '{name}'; to keep them, leave that field out")


@cache
def _limits_of(declared: type[Struct]) -> list[str]:
    names = (field.encode_name for field, _ in marked_fields(declared, NULL_MEANS))
    return [name for name in names if name in _UNLIMITED_IF_EMPTY]
