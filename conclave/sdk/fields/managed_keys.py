"""The fields that name a key in a hardware module or a key service. Pure.

Engines keep their keys in Conclave's storage. They reject these fields, because the client would believe that its key is
external.
"""

from typing import Annotated, TypeAlias

from msgspec import Meta

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import HIDDEN

ManagedKey: TypeAlias = Annotated[str, Meta(description="Must be empty: external keys are not supported."), HIDDEN]


def reject_managed_key(*references: str) -> None:
    """Reject a request that names an external key."""
    if any(references):
        raise InvalidRequest("managed keys and external keys are not supported; omit the fields that name one")
