"""Finds the kv secret or folder that a person means by a typed path. That is a *place*.

People paste a path in the spelling that they have at hand:

    secret/shop/db                                      of the command line
    secret/data/shop/*                                  of a policy; it means the folder
    https://vault.example.com/v1/secret/data/shop/db    a whole address

In a versioned mount, the API and policies put an *area* such as `data/` or `metadata/` before the name. It is removed, but
where a folder really has that name, the literal reading wins. The name of a folder ends with a slash.
"""

import re
from typing import Final, NamedTuple
from urllib.parse import parse_qs, unquote

from conclave.copying.kv.model import Folder, is_addressable
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest
from conclave.ui.context import PageContext
from conclave.ui.pages.kv.store import KINDS, Store, folder_of, is_folder

# An address of the API or of a page, with or without its host. The groups are the path and the query.
_ADDRESS: Final = re.compile(r"(?:https?://[^/]+)?/?(?:v1|ui)/([^?#]*)(?:\?([^#]*))?(?:#.*)?")
_AREAS: Final = ("data", "metadata", "subkeys")


class Place(NamedTuple):
    """A secret or folder in any mount of the namespace. It need not exist."""

    store: Store  # the mount, as the page's token can use it
    name: str  # below the mount; "" for its root folder

    @property
    def full_name(self) -> str:
        return self.store.mount.path + self.name

    @property
    def tree(self) -> Folder:
        return Folder(self.store.mount.path.removesuffix("/"), self.name.removesuffix("/"), self.store.is_versioned)

    def like(self, other: Place) -> Place:
        """Return this as the counterpart of another place, as for a copy: both are folders, or both are secrets.

        For the folder "dev/", "prod" becomes "prod/". For the secret "dev/db", "prod/" becomes "prod/db".
        """
        if is_folder(self.name) == is_folder(other.name):
            return self
        if is_folder(other.name):
            return Place(self.store, self.name + "/")
        _, _, secret_name = other.name.rpartition("/")
        return Place(self.store, self.name + secret_name)

    async def exists(self) -> bool:
        """Whether the token can tell that there is a secret or a folder with this name."""
        if not self.name:
            return True
        secret = await self.store.secret(self.name.removesuffix("/"))
        if await secret.is_also_folder() or await secret.is_listed():
            return True
        return secret.permissions.is_known and (await secret.outline()).state not in ("missing", "unknown")


async def place_at(ctx: PageContext, typed: str, *, is_literal: bool = False) -> Place:
    """Return the place of a path that begins with its mount.

    With `is_literal`, the path is a `Place.full_name`, so it is neither cleaned nor checked, and no area is removed.

    Raises:
        InvalidRequest: it is no such path.
    """
    place = await _in_mount(ctx, typed if is_literal else _cleaned(typed))
    if place is None:
        raise InvalidRequest(f"begin with a key/value mount that your token can use, such as {ctx.mount.path}")
    if is_literal:
        return place
    if place.name:
        await _check_name(place)
    return await _without_area(place)


async def _check_name(place: Place) -> None:
    """Reject a name that a new secret could not have, unless a secret or folder already has it."""
    name = place.name.removesuffix("/")
    problem = name_problem(name)
    if not problem:
        return
    is_in_use = is_addressable(name) and await place.exists()
    if not is_in_use:
        raise InvalidRequest(problem)


async def place_from(store: Store, folder: str, typed: str) -> Place:
    """Return the place of a path that may also begin in a folder, or in the root of its mount.

    The path "a/b", typed in the folder "shop/", may mean "shop/a/b", "a/b" in this mount, or "b" in a mount "a". A meaning
    that exists wins. If none exists, the path is relative to the folder, unless it starts with a mount or an area such as
    `data/`. A leading slash or a whole address is never relative.
    """
    path = _cleaned(typed)
    from_mount_root = Place(store, path.lstrip("/"))
    with_mount = await _in_mount(store.ctx, path)
    if path.startswith("/") or "://" in path:
        return await _without_area(with_mount or from_mount_root)
    relative = Place(store, folder + path)
    if not path.startswith(store.mount.path) and await relative.exists():
        return relative
    absolute = await _without_area(with_mount or from_mount_root)
    if await absolute.exists():
        return absolute
    names_mount_or_area = absolute != from_mount_root
    if names_mount_or_area and not await relative.exists():
        return absolute
    return relative


def name_problem(name: str) -> str:
    """Return why a typed name cannot be that of a secret; empty if it can."""
    if is_folder(name):
        return "add a name for the secret; a folder exists as soon as a secret is in it"
    if not is_addressable(name):
        return 'a path cannot have an empty part, "." or ".."'
    if not name.isprintable() or any(each != each.strip() for each in name.split("/")):
        return "this path has an invisible character, or a space beside a slash"
    return ""


def _cleaned(typed: str) -> str:
    path = _printable(clean_value(typed))
    return path.removesuffix("*") if path.endswith("/*") else path


def _printable(path: str) -> str:
    if not path.isprintable():
        raise InvalidRequest("this path has an invisible character")
    return path


async def _in_mount(ctx: PageContext, path: str) -> Place | None:
    # Up to three readings are tried: the path as it is, the path within an address, and the last of these without the
    # namespace in front. The first one that starts with a kv mount wins; without any, the result is None.
    readings = [path.lstrip("/")]
    if address := _ADDRESS.fullmatch(path):
        address_path, query = address.groups(default="")
        namespaces = parse_qs(query).get("namespace", [ctx.namespace])
        if namespaces[0].strip("/") != ctx.namespace:
            raise InvalidRequest("this address is in another namespace")
        readings.append(_printable(unquote(address_path)))
    readings.append(readings[-1].removeprefix(f"{ctx.namespace}/"))
    for each in readings:
        if (mount := await ctx.mounts.at(each)) and mount.kind in KINDS:
            return Place(Store(ctx, mount), each[len(mount.path) :])
    return None


async def _without_area(place: Place) -> Place:
    """Read "data/shop/db" as "shop/db", unless the mount really has a folder "data" that is meant."""
    area, slash, name = place.name.partition("/")
    if not (place.store.is_versioned and slash and area in _AREAS):
        return place
    # For "data/shop/db", these are "data/", "data/shop/" and the name itself.
    literal_names = dict.fromkeys((f"{area}/", folder_of(place.name), place.name))
    exists = {each: await Place(place.store, each).exists() for each in literal_names}
    if exists[place.name]:
        return place
    shorter = Place(place.store, name)
    has_literal_folder = any(exists.values())
    if has_literal_folder and not await shorter.exists():
        return place
    return shorter
