"""Tokens in Nomad, which chooses their ids itself.

So each token gets a unique name, which its lease has before the token exists. The accessor is stored with the response.
If that never happens, the token is found by its name.
"""

from collections.abc import Callable
from typing import Final
from urllib.parse import quote, urlencode

from msgspec import Struct

from conclave.providers.acl_client import AclClient, Id
from conclave.sdk.crypto import new_base62

NAME_BYTES_MAX: Final = 256
"""Nomad's limit."""
UNIQUE_CHARACTERS: Final = 10
"""The end of a name, which has only letters and digits. In a shortened name, they are 59 random bits."""


class Token(Struct, frozen=True, array_like=True):
    """The data of a lease.

    Attributes:
        accessor: only in imported leases, which have no name.
    """

    name: str
    is_global: bool = False
    accessor: str = ""


class Created(Struct):
    """Nomad's response to a creation."""

    AccessorID: Id
    SecretID: Id


class _Listed(Struct):
    AccessorID: Id
    Name: str


def token_name(role: str, client: str, now_ns: int, random: Callable[[int], bytes], bytes_max: int) -> str:
    """Return a unique name in Vault's form. A long one is shortened in front of its unique end."""
    name = f"vault-{role}-{client}-{now_ns}{int.from_bytes(random(8)) % 10**6:06}".encode()
    if len(name) <= bytes_max:
        return name.decode()
    return name[: bytes_max - UNIQUE_CHARACTERS].decode(errors="ignore") + new_base62(random, UNIQUE_CHARACTERS)


async def accessors_named(client: AclClient, name: str) -> list[str]:
    """Return the accessors of the tokens with a name.

    The filter has no text of a client. Nomad before 1.3 ignores it, and lists all tokens.
    """
    reply = await client.call("GET", "tokens?" + urlencode({"filter": f'Name contains "{name[-UNIQUE_CHARACTERS:]}"'}))
    client.check_revocation(reply)
    return [each.AccessorID for each in reply.read(list[_Listed]) if each.Name == name]


async def delete(client: AclClient, accessor: str) -> bool:
    """Delete a token; return False if the server does not know it."""
    reply = await client.call("DELETE", f"token/{quote(accessor, safe='')}")
    if b"Cannot delete nonexistent tokens" in reply.body:
        return False
    client.check_revocation(reply)
    return True
