"""The fields that name a managed key of Vault Enterprise. Pure.

Engines reject these fields, because the client would believe that its key is in an HSM.
"""

from typing import Annotated

from msgspec import Meta

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import HIDDEN

type ManagedKey = Annotated[str, Meta(description="Must be empty: managed keys are not supported."), HIDDEN]


def reject_managed_key(*references: str) -> None:
    """Reject a request that names a managed key."""
    if any(references):
        raise InvalidRequest("managed keys are not supported; pki and transit take external_key_ref instead")
