"""Batch tokens that a holder of a keyring can make."""

import base64
from typing import Any

from msgspec import msgpack, structs

from conclave.core.tokens.store import _BATCH_LOCATION, BATCH, BATCH_PREFIX, TokenRecord
from conclave.sdk.engine import Response
from conclave.sdk.errors import PermissionDenied
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from tests.support.fakes import FakeVault


def forge_batch_token(keyring: Keyring, **fields: Any) -> str:
    """Return a token of the keyring's active term, by default without an expiry."""
    record = structs.replace(TokenRecord("", "", ["default"], "auth/token/create", 0, type=BATCH), **fields)
    encrypted = Barrier(keyring).encrypt_record(_BATCH_LOCATION, msgpack.encode(record))
    return BATCH_PREFIX + base64.urlsafe_b64encode(encrypted).rstrip(b"=").decode()


async def accepts(fake: FakeVault, token: str) -> bool:
    outcome = await fake.read("auth/token/lookup-self", token=token)
    assert isinstance(outcome, Response | PermissionDenied), outcome
    return isinstance(outcome, Response)
