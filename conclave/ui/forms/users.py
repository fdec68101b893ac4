"""Finds the users of all userpass methods, for the pages and forms that list people.

A user has no entity before its first login, so the lists of entities lack it.

Only calls that the token is known to allow are made, so the audit log gets no denials.
"""

from contextlib import suppress
from typing import Final, NamedTuple

from conclave.sdk.errors import RequestError
from conclave.sdk.names import table_path_of
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount

USERPASS: Final = "auth/userpass"
METHODS_MAX: Final = 20
"""The methods whose users one page lists; each needs a call."""
NAMES_MAX: Final = 5000
"""The users that are listed for one method. The method's own page has all of them."""


class User(NamedTuple):
    mount: Mount
    name: str

    @property
    def path(self) -> str:
        return folder_of(self.mount) + self.name

    @property
    def label(self) -> str:
        """The name that its entity gets at the first login: "bob (userpass)"."""
        return f"{self.name} ({table_path_of(self.mount.path).rstrip('/')})"


class Users(NamedTuple):
    found: list[User]  # sorted by their labels
    incomplete: list[Mount]  # the methods that may have further users, beyond `METHODS_MAX` or `NAMES_MAX`


def folder_of(mount: Mount) -> str:
    return f"{mount.path}users/"


async def methods_of(ctx: PageContext) -> list[Mount]:
    """Return the userpass methods that the token sees."""
    return [mount for mount in await ctx.mounts.all("auth") if mount.kind == USERPASS]


async def search(ctx: PageContext, text: str = "") -> Users:
    """Return the users that the token may list, and whose labels have all words of a text."""
    methods = await methods_of(ctx)
    permissions = await ctx.api.permissions(map(folder_of, methods))
    listable = []
    if permissions.is_known:
        listable = [each for each in methods if permissions.allows(folder_of(each), "list")]
    users = []
    incomplete = listable[METHODS_MAX:]
    for mount in listable[:METHODS_MAX]:
        with suppress(RequestError):  # If one list fails, the page still shows the users of the other methods.
            listing = await ctx.api.listing(folder_of(mount), limit=NAMES_MAX)
            users += [User(mount, name) for name in listing.names]
            if listing.next_after:
                incomplete.append(mount)
    words = text.casefold().split()
    found = [user for user in users if all(word in user.label.casefold() for word in words)]
    return Users(sorted(found, key=lambda user: user.label.casefold()), incomplete)
