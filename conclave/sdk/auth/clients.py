"""Identifies the *client* behind a token, for example to count clients, or to tell the authors of kv versions apart. Pure.

The client is the token's entity. Tokens without an entity are one client if they have the same namespace and policies.

Source: Vault's page "Client count".
"""

import base64
import hashlib
from collections.abc import Sequence
from functools import lru_cache

from conclave.sdk.names import ROOT_NAME


def client_id(entity_id: str, namespace_path: str, policies: Sequence[str]) -> str:
    """Return the id of a token's client."""
    return entity_id or _without_entity(namespace_path, tuple(policies))


@lru_cache(256)
def _without_entity(namespace_path: str, policies: tuple[str, ...]) -> str:
    # The two control characters only separate the parts. The root namespace has an empty path.
    text = "\x7f".join(sorted(policies)) + f"\x00{namespace_path or ROOT_NAME}"
    return base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
