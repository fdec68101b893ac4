"""Paths of a key/value engine: users write `secret/app`, a versioned engine stores it at `secret/data/app`.

The server knows the mount of a path, and whether it is versioned; it denies this query to tokens without permissions
there.

Policies have `secret/data/app`, so people type that, too. Such a path has two meanings, which the code calls `literal` (the
key `data/app`) and `other` (the key `app`). The literal meaning applies, as in Vault, unless only `app` exists. Then a read
takes `app`, and a change stops. With -mount, a key is always literal.

A *place* is a `KvPath`. A *tree* is a folder with all the secrets below it. The *family* of an API path is its segment after
the mount, such as `data` or `metadata`.
"""

import posixpath
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple

from conclave.cli.command import Call
from conclave.cli.flags import Flag
from conclave.client.errors import NEEDS_APPROVAL, NO_NAMESPACE, Intercepted, Missing, Rejected, ServerError, UsageError
from conclave.client.responses import json_object, mount_in
from conclave.formats.text import printable
lazy from conclave.client.api import Client
lazy from conclave.copying.kv.model import Folder
lazy from conclave.copying.kv.trees import exists
lazy from conclave.copying.remote import Refused, Remote

_FAMILIES: Final = frozenset({"data", "metadata", "delete", "undelete", "destroy", "subkeys"})
_KV_TYPES: Final = frozenset({"kv", "generic", "cubbyhole", "ns_cubbyhole"})
MOUNT: Final = Flag("mount", "Mount path of the engine; the argument is then only the key.")


class KvPath(NamedTuple):
    """A key of an engine.

    Attributes:
        mount: without a trailing slash; it starts with the namespace if the typed path does.
        key: below the mount, may be "".
        is_versioned: whether the engine has versions.
        engine_type: the type of the mount.
        has_unlimited_uses: whether the token has no use limit; None if unknown. Only Conclave tells that, on request.
        is_conclave: whether the server is Conclave, and not Vault or OpenBao.
    """

    mount: str
    key: str
    is_versioned: bool
    engine_type: str = "kv"
    has_unlimited_uses: bool | None = None
    is_conclave: bool = False

    @property
    def is_kv(self) -> bool:
        """Whether the engine stores what clients write; a cubbyhole does, too."""
        return self.engine_type in _KV_TYPES

    @property
    def shown(self) -> str:
        """The path as users write it, for messages."""
        return printable(f"{self.mount}/{self.key}")

    def api_path(self, family: str = "data") -> str:
        """Return the API path. Versioned engines have several families of paths: "data", "metadata", "delete"..."""
        parts = (self.mount, family, self.key) if self.is_versioned else (self.mount, self.key)
        return "/".join(part for part in parts if part)


def resolve(
    client: Client,
    typed: str,
    warn: Callable[[str], None],
    *,
    mount: str = "",
    is_change: bool = False,
    is_tree: bool = False,
    with_uses: bool = False,
) -> KvPath:
    """Return the place that a typed path means, in any engine.

    With `is_tree`, the place may be a folder. With `is_change`, the caller is about to write or delete there. With
    `with_uses`, the server is also asked for `KvPath.has_unlimited_uses`.

    Raises:
        Rejected: the token has no permissions there, or there is no such mount.
        UsageError: the path is invalid, or a change would probably miss its secret.
    """
    literal = _locate(client, _clean(typed, is_strict=is_change and is_tree), mount, warn, with_uses=with_uses)
    other = None if mount else _as_in_policy(literal, is_tree=is_tree)
    if other is None:
        return literal
    # Each is None if the token cannot find out, or has a use limit.
    #
    #   has_literal     has_other       result
    #   False or None   True            `other`, with a note; a change stops
    #   True            False           `literal`
    #   any other pair                  `literal`, with a warning
    has_literal = _exists(client, literal, is_tree=is_tree)
    has_other = _exists(client, other, is_tree=is_tree)
    if has_other and not has_literal:
        if is_change:
            raise UsageError(
                f"Nothing is changed: {literal.shown} is spelt as in a policy. {_spellings(literal, other)}"
            )
        warn(_other_note(literal, other))
        return other
    is_unambiguous = has_literal and has_other is False
    if not is_unambiguous:
        warn(_literal_warning(literal, other))
    return literal


def read_resolved[T](
    client: Client,
    typed: str,
    warn: Callable[[str], None],
    read: Callable[[KvPath], T],
    *,
    mount: str = "",
    version: int = 0,
) -> T:
    """Return the result of `read(resolve(…))`, where possible without the requests with which `resolve` checks what exists.

    Those requests may need a further capability or approval, and spend uses of a token with a use limit. Instead, this reads
    the literal key, and if that is missing or denied, the key that a policy would mean.

    `read` must raise the `Rejected` or `Missing` of its request, which is for this `version`.
    """
    # These reads do not tell whether the key exists: only the version may be missing, `show` prints the request instead of
    # sending it, and `wrap_ttl` hides the response.
    if version or client.settings.show or client.settings.wrap_ttl:
        return read(resolve(client, typed, warn, mount=mount))
    literal = _locate(client, _clean(typed), mount, warn)
    other = None if mount else _as_in_policy(literal)
    if other is None:
        return read(literal)
    try:
        result = read(literal)
    except Rejected as error:
        if not _may_be_absent(error):
            raise
        try:
            result = read(other)
        except Rejected as second:
            if _may_be_absent(second) and error.status == second.status:
                raise error from None  # Both spellings fail alike, so the error names the typed one.
            raise second from None
        warn(_other_note(literal, other))
    else:
        # The check for the other key needs requests, so it is only made with a token that is known to have no use limit.
        is_unambiguous = literal.has_unlimited_uses and _exists(client, other) is False
        if not is_unambiguous:
            warn(_literal_warning(literal, other))
    return result


def _clean(path: str, *, is_strict: bool = False) -> str:
    """Remove empty and dot segments, as the server's redirect would.

    `is_strict` is for the change of a tree. It rejects "." and every "..", which would widen the change: `a/b/..` is `a`.
    """
    inner = path.strip().strip("/")
    if not inner:
        return ""
    cleaned = posixpath.normpath(inner)
    leaves_root = ".." in cleaned.split("/")
    may_widen = ".." in inner.split("/") or cleaned == "."
    if leaves_root or (is_strict and may_widen):
        raise UsageError('A path cannot be "." or contain ".."; write it in full')
    return "" if cleaned == "." else cleaned


def _locate(client: Client, named: str, mount: str, warn: Callable[[str], None], *, with_uses: bool = False) -> KvPath:
    """Query the server for the mount, and take the key literally. `named` is the cleaned argument, `mount` the flag."""
    mount = _clean(mount)
    path = mount or named
    # The server names the mount of `path`. With -mount, `path` must be just that mount, so `rest` below must be empty.
    about = _mount_description(client, path, with_uses=with_uses)
    mount_path = mount_in(path, str(about.get("path") or "")).strip("/")
    if not mount_path:  # The server has not named the mount.
        mount_path = mount or path.partition("/")[0]
    # The path may start with a namespace: "team/secret/app" has the parts "/team", "/secret/" and "app/".
    namespace, found, rest = f"/{path}/".partition(f"/{mount_path}/")
    options = about.get("options") or {}
    place = KvPath(
        mount=(namespace + found).strip("/"),
        key=named if mount else rest.strip("/"),
        is_versioned=str(options.get("version")) == "2",
        engine_type=str(about.get("type") or "kv"),
        has_unlimited_uses=about.get("conclave_unlimited_uses"),
        is_conclave="conclave" in str(about.get("running_plugin_version")),
    )
    if mount and rest:
        raise UsageError(f"-mount must be {place.mount}, without a folder; start the key with {rest}")
    if mount and named.startswith(f"{mount}/"):
        warn(f"Warning: this is {place.shown}, because the key repeats the mount. For {named}, leave out -mount.")
    return place


def _mount_description(client: Client, path: str, *, with_uses: bool) -> dict[str, Any]:
    """Return what the server tells about the mount of a path; nothing if it has no endpoint for that."""
    # A path with a segment such as "data" may have two meanings. `_exists` then needs to know of a use limit.
    params = {"uses": "true"} if with_uses or _FAMILIES.intersection(path.split("/")) else None
    try:
        response = client.replaced(show="", wrap_ttl="").fetch("GET", f"sys/internal/ui/mounts/{path}", params=params)
    except Missing as error:
        if NO_NAMESPACE in error.cause:
            raise ServerError(str(error)) from error
        return {}  # A server without this endpoint has only unversioned engines.
    except Intercepted as error:
        if error.received_status != 404 or not _works_unversioned(client, path):
            raise
        return {}  # A proxy hides this endpoint.
    return response.get("data") or {}


def _works_unversioned(client: Client, path: str) -> bool:
    """Tell whether a path can be used as that of an unversioned engine, by listing it.

    The response must come from the server and not from a proxy, whose errors have a status of 500 or more (`Intercepted`).
    And it must lack the warning that a versioned engine gives for a path without a family.
    """
    try:
        listed = client.without_approvals().replaced(show="", wrap_ttl="").list_names(path)
    except Rejected as error:
        return error.status < 500
    return not (listed and listed.warnings)


def _as_in_policy(literal: KvPath, *, is_tree: bool = False) -> KvPath | None:
    """Return the place that a policy would mean, such as `app` for the key `data/app`; None if there is none."""
    family, _, key = literal.key.partition("/")
    if not literal.is_versioned or family not in _FAMILIES:
        return None
    if not key and not is_tree:  # Only a tree can be the whole mount.
        return None
    return literal._replace(key=key)


def _exists(client: Client, place: KvPath, *, is_tree: bool = False) -> bool | None:
    """Tell whether there is a secret, or with `is_tree` a folder; None if the token cannot find out, or has a use limit."""
    if place.has_unlimited_uses is False:  # The requests would spend its uses. With None, they are sent.
        return None
    with closing(Remote(client.settings._replace(show="", wrap_ttl=""), is_read_only=True)) as remote:
        with suppress(Refused):
            if is_tree and remote.names(place.api_path("metadata") + "/"):
                return True
        return exists(remote, Folder(place.mount, place.key, place.is_versioned))


def _may_be_absent(error: Rejected) -> bool:
    """Tell whether a failed read leaves open that the key does not exist, so that the other meaning is worth a try."""
    if isinstance(error, Missing):
        return not json_object(error.body).get("data")  # A deleted version has its metadata there.
    return error.status == 403 and NEEDS_APPROVAL not in error.cause


def _other_note(literal: KvPath, other: KvPath) -> str:
    return f"Note: using {other.shown}; only policies and the API spell it {literal.shown}."


def _literal_warning(literal: KvPath, other: KvPath) -> str:
    return f"Warning: {literal.shown} is taken literally, not as in a policy. {_spellings(literal, other)}"


def _spellings(literal: KvPath, other: KvPath) -> str:
    return printable(
        f'Write {other.shown}, or for a folder named "{literal.key.partition("/")[0]}": -mount={literal.mount} {literal.key}'
    )


# -- the arguments of kv commands --


def kv_path(
    call: Call, position: int = 0, *, is_change: bool = False, is_tree: bool = False, with_uses: bool = False
) -> KvPath:
    """Resolve an argument, with the flag -mount."""
    typed = call.argument(position)
    mount = call.flags.text("mount")
    place = resolve(
        call.client, typed, call.warn, mount=mount, is_change=is_change, is_tree=is_tree, with_uses=with_uses
    )
    check_engine(call, place)
    return place


def check_engine(call: Call, place: KvPath) -> None:
    """Warn of an engine of another type, and raise `UsageError` for a flag that the engine would ignore."""
    if not place.is_kv:
        call.warn(f"Warning: {_not_kv(place)}; its commands are read, write, list and delete.")
    flags = call.flags
    # A negative -cas means no check, and the only version of an unversioned secret passes for -version=1.
    asked = {
        "cas": flags.is_given("cas") and flags.integer("cas") >= 0,
        "version": flags.integer("version") > 1,
        "versions": flags.is_given("versions"),
    }
    if place.is_versioned:
        return
    for name, is_asked in asked.items():
        if is_asked:
            raise UsageError(f"-{name} needs a versioned key/value engine (version 2); {place.mount}/ has no versions")


def kv_folder(call: Call, position: int = 0, *, is_change: bool = False) -> Folder:
    """Like `kv_path`, for commands on trees.

    Raises:
        UsageError: the argument is no path in a key/value engine.
    """
    mount = call.flags.text("mount").strip("/ ")
    if not call.path_argument(position) and not mount:
        raise UsageError("Name a path, or a mount with -mount")
    place = resolve(call.client, call.argument(position), call.warn, mount=mount, is_change=is_change, is_tree=True)
    if not place.is_kv:
        raise UsageError(_not_kv(place))
    return Folder(place.mount, place.key, place.is_versioned)


def _not_kv(place: KvPath) -> str:
    return f"{place.mount}/ is not a key/value engine, but of type {place.engine_type}"


def versioned(call: Call, *, is_change: bool = False, with_uses: bool = False) -> KvPath:
    """Like `kv_path`, for commands that need versions."""
    place = kv_path(call, is_change=is_change, with_uses=with_uses)
    require_versions(place)
    return place


def require_versions(place: KvPath | Folder) -> None:
    if not place.is_versioned:
        raise UsageError("This command needs a versioned key/value engine (version 2)")


def version_numbers(call: Call) -> list[str]:
    """Return the version numbers of -versions.

    Raises:
        UsageError: the flag is empty, or one is not a number.
    """
    parts = ",".join(call.flags.strings("versions")).split(",")
    numbers = [part.strip() for part in parts if part.strip()]
    if call.flags.is_given("versions") and not numbers:  # `-versions=$UNSET` must not mean the newest
        raise UsageError("No versions provided: -versions is empty")
    for number in numbers:
        if not (number.isascii() and number.isdigit()):
            raise UsageError(f'"{number}" in -versions is not a version number')
    return numbers


def nothing_at(path: str) -> ServerError:
    """Return the error for a path without data."""
    return ServerError(f"No value found at {path}")
