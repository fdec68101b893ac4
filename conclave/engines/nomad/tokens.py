"""Names, finds and deletes tokens in Nomad.

A lease is stored before its token exists, and must be able to delete the token even if Nomad's response is lost. But a token
is deleted by its *accessor*, an id that Nomad chooses itself. So each token gets a unique name, and the lease has that name.
`engine.py` stores the accessor when the response arrives. If it never does, the accessor is looked up by the name.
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
"""The length of the end of a name, by which it is looked up. The end has only letters and digits; in a shortened name, these
are 59 random bits."""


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
    """Return a unique name in Vault's form, where `client` is the display name of the requesting token.

    A name of more than `bytes_max` is cut off. That removes the time and the digits that make it unique, so it gets a random
    end instead.
    """
    random_digits = int.from_bytes(random(8)) % 10**6
    name = f"vault-{role}-{client}-{now_ns}{random_digits:06}".encode()
    if len(name) <= bytes_max:
        return name.decode()
    return name[: bytes_max - UNIQUE_CHARACTERS].decode(errors="ignore") + new_base62(random, UNIQUE_CHARACTERS)


async def accessors_named(client: AclClient, name: str) -> list[str]:
    """Return the accessors of the tokens with a name.

    The filter has only the end of the name, so no text that a client has chosen gets into its expression. Nomad before 1.3
    ignores the filter, and lists all tokens. For both reasons, the whole names are compared here.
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
