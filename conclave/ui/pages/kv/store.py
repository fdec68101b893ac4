"""How the pages of secrets call the API: `Store` is a mount, and `Secret` one secret in it. They hide the engine's kind.

Version 2 of kv puts an area such as `data/` or `metadata/` before each name, has versions, and can check and set. Version 1
and the cubbyhole have one path for each secret. A name is a path below the mount; that of a folder is empty or ends in "/".

A token may have the right to a secret's values, only to its keys (the area `subkeys/`), or only to its metadata. So a page
shows as much as the token may know. A *masked* read is one whose values the page does not show.
"""

import datetime as dt
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.bodies import merge_patch
from conclave.ui.client import ApiClient, Denied, Guarded, Permissions, Reply
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount
from conclave.ui.navigation import LOADED_SNAPSHOTS, RECOVERY_PATH
from conclave.ui.pages.kv.values import UNKNOWN, canonical, patch_between
from conclave.ui.routing import Handler, action, page

VERSIONED: Final = "kv-v2"
_PATTERNS: Final = {VERSIONED: "data/{name...}", "kv": "{name...}", "cubbyhole": "{name...}"}
KINDS: Final = frozenset(_PATTERNS)


def secret_page[H: Handler](view: str = "") -> Callable[[H], H]:
    """Declare a page at the path of a secret's data, in each of the engines."""
    return _for_each_engine(lambda engine, pattern: page(pattern, view=view, engine=engine))


def secret_action[H: Handler](name: str) -> Callable[[H], H]:
    """Declare an action like `secret_page`."""
    return _for_each_engine(lambda engine, pattern: action(pattern, name, engine=engine))


def _for_each_engine[H: Handler](declaration: Callable[[str, str], Callable[[H], H]]) -> Callable[[H], H]:
    def declare(handler: H) -> H:
        for engine, pattern in _PATTERNS.items():
            declaration(engine, pattern)(handler)
        return handler

    return declare


class Rights(NamedTuple):
    """The operations that the token may perform on one secret."""

    read: bool = False
    create: bool = False
    update: bool = False
    remove: bool = False  # for good, with all versions
    patch: bool = False
    subkeys: bool = False
    read_metadata: bool = False
    update_metadata: bool = False
    patch_metadata: bool = False
    delete_newest: bool = False
    delete: bool = False  # any version, by its number; `undelete` reverses it
    undelete: bool = False
    destroy: bool = False


_UNVERSIONED_RIGHTS: Final = {
    "read": ("data", "read"),
    "create": ("data", "create"),
    "update": ("data", "update"),
    "remove": ("metadata", "delete"),
}
"""The area and the capability that each right needs."""
_VERSIONED_RIGHTS: Final = _UNVERSIONED_RIGHTS | {
    "patch": ("data", "patch"),
    "subkeys": ("subkeys", "read"),
    "read_metadata": ("metadata", "read"),
    "update_metadata": ("metadata", "update"),
    "patch_metadata": ("metadata", "patch"),
    "delete_newest": ("data", "delete"),
    "delete": ("delete", "update"),
    "undelete": ("undelete", "update"),
    "destroy": ("destroy", "update"),
}


class Snapshot(NamedTuple):
    """One version of a secret, as far as the token may know it.

    Attributes:
        state: "live", "deleted", "destroyed" or "missing"; "unknown" if the token may not find out.
        data: empty unless it is live; a value that the token may not read is UNKNOWN.
        version: 0 if it is missing; None if it is unknown, or the engine has no versions.
        about: the API's metadata of the version.
    """

    state: str
    data: Mapping[str, Any] = {}
    version: int | None = None
    about: Mapping[str, Any] = {}


class Outdated(InvalidRequest):
    """A write has failed because the secret has another version than expected."""


class Store:
    """The paths and addresses of a mount, by default the page's."""

    def __init__(self, ctx: PageContext, mount: Mount | None = None) -> None:
        self.ctx = ctx
        self.mount = mount or ctx.mount
        self.is_versioned = self.mount.kind == VERSIONED
        # A client collects the reads that need an approval in `withheld`, and the page's layout names them. `probe` is a copy
        # for calls that a page can do without. It has its own `withheld`, so the page offers no approval for them.
        self.probe = ctx.api.using()
        self.probe.withheld = {}
        self._needs = _VERSIONED_RIGHTS if self.is_versioned else _UNVERSIONED_RIGHTS

    def path(self, area: str, name: str) -> str:
        """Return an API path; folders are listed in the area "metadata"."""
        return f"{self.mount.path}{area}/{name}" if self.is_versioned else self.mount.path + name

    def url(self, name: str, /, **query: str | int | None) -> str:
        """Return the address of a folder or a secret."""
        area = "metadata" if is_folder(name) else "data"
        return self.ctx.url(self.path(area, name) if name else self.mount.path, **query)

    async def recovery_url(self, name: str) -> str:
        """Return the address of the recovery page for a folder or secret; empty if the token may not open it."""
        ctx = self.ctx
        # Loaded snapshots belong to the root namespace, "", so the token must be from there.
        if self.mount.kind == "cubbyhole" or not (ctx.session and ctx.session.reaches("")):
            return ""
        if not ctx.namespace and all(entry.path != RECOVERY_PATH for entry in ctx.sidebar["System"]):
            return ""  # The sidebar already shows that the token lacks the right. This saves most people a call.
        permissions = await ctx.api.using(namespace="").permissions([LOADED_SNAPSHOTS])
        may_open = permissions.allows_with_sudo(LOADED_SNAPSHOTS, "list")
        return ctx.url(RECOVERY_PATH, path=self.mount.path + name) if may_open else ""

    def follow(self, name: str) -> None:
        """Have the open page updated when a secret changes, or any secret below a folder."""
        if self.mount.kind != "cubbyhole":
            self.ctx.follow(self.path("+", f"{name}*" if is_folder(name) else name))  # "+" matches any area.

    def note_write(self) -> None:
        """Have the sign-out ask first after a write to the cubbyhole, which is deleted with its token."""
        if self.mount.kind == "cubbyhole":
            self.ctx.note_dependent("Your cubbyhole")

    def paths_of(self, name: str) -> list[str]:
        """Return the paths that decide on the rights at a name."""
        return list(dict.fromkeys(self.path(area, name) for area, _ in self._needs.values()))

    def paths_above(self, name: str) -> list[str]:
        """Return the paths that decide on the breadcrumbs of a name."""
        return [self.path("metadata", folder) for folder in folders_above(name)]

    def rights(self, permissions: Permissions, name: str) -> Rights:
        needs = self._needs.items()
        return Rights(**{right: permissions.allows(self.path(area, name), need) for right, (area, need) in needs})

    def may_list(self, permissions: Permissions, folder: str) -> bool:
        return permissions.allows(self.path("metadata", folder), "list")

    def crumbs(self, permissions: Permissions, name: str) -> list[tuple[str, str]]:
        """Return the labels and addresses above a name. The root folder has a page for every token."""
        folders = filter(None, folders_above(name))
        linked = [(last_part(each), self.url(each) if self.may_list(permissions, each) else "") for each in folders]
        return [*self.ctx.mount_trail(), *linked]

    async def crumbs_below(self, name: str) -> list[tuple[str, str]]:
        """Return the breadcrumbs of a page that is below that of a secret or folder."""
        above = self.crumbs(await self.ctx.api.permissions(self.paths_above(name)), name)
        return [*above, (last_part(name), self.url(name))] if name else above

    async def read(self, api: ApiClient, area: str, name: str, version: int = 0) -> Snapshot:
        """Return a version from the area "data", or its keys from "subkeys"."""
        found = await _get(api, self.path(area, name), version)
        if self.is_versioned:
            return _snapshot(found.get("metadata"), found.get(area), are_values_known=area == "data")
        return Snapshot("live", found) if found else Snapshot("missing")

    async def glance(self, name: str) -> Snapshot:
        """Return as much of the newest version as the token may read without an approval. This counts as no use."""
        for area in ("data", "subkeys") if self.is_versioned else ("data",):
            with suppress(PermissionDenied):
                return await self.read(self.probe.masked(), area, name)
        return Snapshot("unknown")

    async def secret(self, name: str, *more_paths: str) -> Secret:
        """Return a secret; its `permissions` also cover `more_paths`."""
        paths = [*self.paths_of(name), *self.paths_above(name), self.path("metadata", f"{name}/"), *more_paths]
        return Secret(self, name, await self.ctx.api.permissions(paths))


class Secret:
    """A secret, which need not exist, with the token's rights at it.

    Its reads differ in what they try, and in which order:

        read          the values; raises if the token may not read them
        look          the values, the keys, the metadata
        outline       the keys, and then as `look`
        comparable    as `look`, but raises if the token may read neither values nor keys

    A *use* is a read that the reports of unused secrets count; a masked read is none.

    `may` starts with the rights that the token's capabilities promise. If a path is denied anyway, as when it needs an
    approval, `look`, `outline` and `metadata` clear its right in `may`.
    """

    def __init__(self, store: Store, name: str, permissions: Permissions) -> None:
        self.store = store
        self.name = name
        self.title = last_part(name)
        self.folder = folder_of(name)
        self.full_name = store.mount.path + name  # as the command line takes it
        self.permissions = permissions
        self.may = store.rights(permissions, name)
        self.crumbs = store.crumbs(permissions, name)
        self.back_url = store.url(self.folder if store.may_list(permissions, self.folder) else "")
        self._api = store.ctx.api

    def path(self, area: str = "data") -> str:
        return self.store.path(area, self.name)

    def url(self, area: str = "data", /, **query: str | int | None) -> str:
        return self.store.ctx.url(self.path(area), **query)

    @property
    def is_patched(self) -> bool:
        """Whether changes are sent as a patch: the token may not write, or a write would drop keys that it cannot read."""
        return self.may.patch and not (self.may.read and self.may.update)

    async def outline(self, version: int = 0) -> Snapshot:
        """Return a version like `look`, but read its values only if that is the token's one way to its keys."""
        return await self._subkeys(version) or await self.look(version)

    async def comparable(self, version: int = 0) -> Snapshot:
        """Return a version with its values, or else its keys. A denial names the missing rule."""
        found = await self.look(version)
        # `look` must come first, because it clears the rights that turn out to be denied.
        if self.may.read or self.may.subkeys:
            return found
        return await self.read(version, is_masked=True)  # This is sent for its denial.

    async def look(self, version: int = 0) -> Snapshot:
        """Return a version, by default the newest, through the path that shows the token most. This counts as no use.

        A path that needs an approval is taken out of `may`.
        """
        if self.may.read:
            # `Guarded` is the denial of a call that needs an approval. Any other denial is raised.
            with suppress(Guarded):
                return await self.read(version, is_masked=True)
            self.may = self.may._replace(read=False)
        if keys := await self._subkeys(version):
            return keys
        metadata = await self.metadata()
        # `metadata` is empty both for a missing secret and after a denial. A denial has just cleared this right.
        if not self.may.read_metadata:
            return Snapshot("unknown")
        number = version or metadata.get("current_version", 0)
        about = metadata.get("versions", {}).get(str(number))
        return Snapshot(state_of(about), {}, number, about) if about else Snapshot("missing", version=0)

    async def read(self, version: int = 0, *, is_masked: bool = False) -> Snapshot:
        """Return a version with its values; unless they stay masked, reports count that as a use.

        Raises:
            PermissionDenied: the token may not read them.
        """
        return await self.store.read(self._api.masked() if is_masked else self._api, "data", self.name, version)

    async def _subkeys(self, version: int) -> Snapshot | None:
        if self.may.subkeys:
            with suppress(Denied):  # an approval is needed, or the token may not query its capabilities
                return await self.store.read(self.store.probe, "subkeys", self.name, version)
            self.may = self.may._replace(subkeys=False)
        return None

    async def metadata(self) -> dict[str, Any]:
        """Return the metadata; empty if there is none, or the token may not read it."""
        if self.may.read_metadata:
            with suppress(Denied):
                return await _get(self.store.probe, self.path("metadata"))
            self.may = self.may._replace(read_metadata=False)
        return {}

    async def is_listed(self) -> bool | None:
        """Whether its folder has this name; None if the token may not list that."""
        names = await self._first_name(self.folder, just_before(self.title))
        return None if names is None else names == [self.title]

    async def is_also_folder(self) -> bool:
        """Whether the token can list a folder with the same name."""
        return bool(await self._first_name(f"{self.name}/"))

    async def _first_name(self, folder: str, after: str = "") -> list[str] | None:
        # Returns a list with at most one name; None if the token may not list the folder.
        if not self.store.may_list(self.permissions, folder):
            return None
        try:
            return (await self.store.probe.listing(self.store.path("metadata", folder), after, 1)).names
        except Denied:  # a token that may not query its capabilities
            return None

    async def change(self, before: Snapshot, data: Mapping[str, Any]) -> Reply:
        """Save `data` in place of the version `before`, as a write or a patch; raises like `write`."""
        # A patch cannot create a secret, so a missing one is written whole if the token may create it.
        if not self.is_patched or (before.state == "missing" and self.may.create):
            return await self.write(data, before.version)
        patch = patch_between(before.data, data)
        # In a patch, null deletes a key. So the patch is tried here, to see whether it really leads to `data`.
        if self.may.read and merge_patch(canonical(before.data), canonical(patch)) != canonical(data):
            raise InvalidRequest("your token may only patch this secret, and a patch cannot store null")
        return await self.write(patch, before.version, "PATCH")

    async def write(self, data: Mapping[str, Any], version: int | None, method: str = "POST") -> Reply:
        """Replace or patch the data; with versions, only if `version` is the newest (0: there is none; None: any).

        Raises:
            Outdated: another version is the newest.
        """
        if not self.store.is_versioned:
            reply = await self._api.write(self.path(), data)
            self.store.note_write()
            return reply
        options = {} if version is None else {"options": {"cas": version}}
        try:
            reply = await self._api.call(method, self.path(), {"data": data, **options})
        except InvalidRequest as error:
            if any("did not match the current version" in message for message in error.messages):
                raise Outdated("somebody else has changed this secret meanwhile; reload the page") from None
            raise
        # Only a patch gets this status.
        if reply.status == 404:
            raise InvalidRequest("your token may only patch this secret, and it is deleted or does not exist")
        return reply


async def open_secret(ctx: PageContext, name: str) -> Secret:
    """Return the secret of a page or action.

    Raises:
        NotFound: this is the name of a folder.
    """
    if is_folder(name):
        raise NotFound("this is the path of a folder, not of a secret")
    return await Store(ctx).secret(name)


async def _get(api: ApiClient, path: str, version: int = 0) -> dict[str, Any]:
    try:
        return await api.read(path, version=version or "")
    except NotFound:
        return {}


def _snapshot(about: dict[str, Any] | None, data: dict[str, Any] | None, *, are_values_known: bool) -> Snapshot:
    if about is None:
        return Snapshot("missing", version=0)
    if data is None:
        # Unlike `state_of`, this does not compare `deletion_time` with the clock, which may be behind on this node. By
        # sending no data, the API has already decided that the deletion is due.
        if about["destroyed"]:
            state = "destroyed"
        elif about["deletion_time"]:
            state = "deleted"
        else:
            state = "live"
        return Snapshot(state, {}, about["version"], about)
    return Snapshot("live", data if are_values_known else dict.fromkeys(data, UNKNOWN), about["version"], about)


def state_of(about: Mapping[str, Any]) -> str:
    """Return the state of a version from its metadata. A time of deletion may be in the future."""
    if about["destroyed"]:
        return "destroyed"
    deletion = about["deletion_time"]
    if deletion and dt.datetime.fromisoformat(deletion) <= dt.datetime.now(dt.UTC):
        return "deleted"
    return "live"


def version_in(fields: Mapping[str, str], name: str = "version") -> int:
    """Return the number of a version in a query or form; 0 if there is none."""
    text = fields.get(name) or "0"
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise InvalidRequest("a version is a whole number, such as 3")
    return int(text)


def is_folder(name: str) -> bool:
    return not name or name.endswith("/")


def just_before(name: str) -> str:
    r"""Return the `after` of a listing that begins with a name.

    A listing starts behind `after`, so this is a text that sorts just before the name: "da\U0010ffff" for "db".
    """
    # UTF-8 has nothing between U+D7FF and U+E000.
    preceding_character = "\ud7ff" if name[-1] == "\ue000" else chr(ord(name[-1]) - 1)
    return name[:-1] + preceding_character + "\U0010ffff"


def last_part(name: str) -> str:
    """Return "c" for "a/b/c", and "b/" for "a/b/"."""
    return name[name.rfind("/", 0, -1) + 1 :]


def folder_of(name: str) -> str:
    """Return "a/b/" for "a/b/c", and for "a/b/" itself."""
    return name[: name.rfind("/") + 1]


def folders_above(name: str) -> list[str]:
    """Return "", "a/" and "a/b/" for "a/b/c" and for "a/b/c/"."""
    if not name:
        return []
    folders = [""]
    for segment in name.removesuffix("/").split("/")[:-1]:
        folders.append(f"{folders[-1]}{segment}/")
    return folders
