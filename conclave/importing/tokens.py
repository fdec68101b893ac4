"""The source's records of tokens and leases, for the importers of tokens, cubbyholes and leases.

The *source* is the snapshot of Vault or OpenBao that is imported (`context.py`). There, a token's record holds the token in
clear, and its expiry is only in its lease. Other importers read JSON through the general `Record` of `sdk/importing/`. These
records are decoded into structs instead, because a snapshot may have millions of them.
"""

import hashlib
import hmac
import posixpath
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.core.routing.namespaces import qualified
from conclave.importing.context import NamespaceImport

TOKENS: Final = "sys/token/id/"
LEASES: Final = "sys/expire/id/"


class StoredToken(Struct, frozen=True):
    """A record below `TOKENS`. Durations are nanoseconds."""

    id: str
    accessor: str = ""
    parent: str = ""
    policies: list[str] | None = None
    path: str = ""
    meta: dict[str, str] | None = None
    display_name: str = ""
    num_uses: int = 0  # those left; below 0: it is being revoked
    creation_time: int = 0  # seconds
    ttl: int = 0
    explicit_max_ttl: int = 0
    period: int = 0
    role: str = ""
    entity_id: str = ""
    bound_cidrs: list[str] | None = None
    cubbyhole_id: str = ""
    inline_policy: str = ""
    no_identity_policies: bool = False
    internal_meta: dict[str, str] | None = None


class GroupAlias(Struct, frozen=True):
    name: str = ""


class Terms(Struct, frozen=True):
    """The `auth` or `secret` of a lease. Durations are nanoseconds."""

    lease: int = 0  # the last lifetime
    max_ttl: int = 0
    renewable: bool = False
    internal_data: dict[str, Any] | None = None
    group_aliases: list[GroupAlias | None] | None = None


class StoredLease(Struct, frozen=True):
    """A record below `LEASES`. The lease of a token has `auth`, and that of a secret has `secret`."""

    lease_id: str
    client_token: str = ""
    path: str = ""
    data: dict[str, Any] | None = None
    secret: Terms | None = None
    auth: Terms | None = None
    issue_time: str = ""
    expire_time: str = ""
    last_renewal_time: str = ""
    login_role: str = ""
    revoke_error: str = msgspec.field(default="", name="revokeErr")


decode_token: Final = msgspec.json.Decoder(StoredToken).decode
decode_lease: Final = msgspec.json.Decoder(StoredLease).decode


def stored_name(namespace: NamespaceImport, token_id: str) -> str:
    """Return the name of a token's record in the source.

    The name is a salted hash of the token. It is "h" and an HMAC-SHA256 for a token with a dot, such as "hvs.…", and for
    every token outside the root namespace. For other tokens, it is a SHA-1.
    """
    salt = namespace.source.get("sys/token/salt") or b""
    if "." in token_id or namespace.view.namespace.id:
        return "h" + hmac.new(salt, token_id.encode(), "sha256").hexdigest()
    return hashlib.sha1(salt + token_id.encode(), usedforsecurity=False).hexdigest()


def lease_of(namespace: NamespaceImport, name: str, token: StoredToken) -> StoredLease | None:
    """Return the lease of a token, if it has one. `name` is the token's `stored_name`."""
    lease_id = qualified(posixpath.normpath(f"{token.path}/{name}"), namespace.view.namespace.id)
    value = namespace.source.get(LEASES + lease_id)
    return None if value is None else decode_lease(value)
