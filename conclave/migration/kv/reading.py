"""Reads secrets with their versions from a server. Everything that the token may not read is reported."""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import UNSET, Raw, Struct, UnsetType

from conclave.core.importing.report import Report
from conclave.migration.kv.model import NO_DATA, Folder, Metadata, Secret, Version, is_addressable
from conclave.migration.remote import ONLY_LISTED, Refused, Remote, concurrently

DATA_BYTES_MAX: Final = 128 << 20
"""Of all versions of one secret, which are in memory together."""
_TRY_AGAIN: Final = "Check the path on that server, and run the command again."


class _VersionState(Struct):
    created_time: str = ""
    deletion_time: str = ""
    destroyed: bool = False


class State(Struct):
    """The response of `metadata/`."""

    current_version: int
    versions: dict[int, _VersionState] | None = None
    max_versions: int = 0
    cas_required: bool = False
    delete_version_after: str = "0s"
    custom_metadata: dict[str, str] | None = None
    metadata_cas_required: bool = False
    current_metadata_version: int | None = None  # Vault has none, nor the following
    owner: str | UnsetType = UNSET
    expire_time: str | UnsetType = UNSET
    rotation_period: str | UnsetType = UNSET


class _Content(Struct):
    data: Raw = NO_DATA


class TooLarge(Exception):
    """The versions of a secret have more than `DATA_BYTES_MAX`."""


def read_tree(remote: Remote, folder: Folder, report: Report, *, with_itself: bool = False) -> Iterator[Secret]:
    """Yield the secrets below a folder, sorted; `with_itself` adds the one that has the folder's own path."""
    # A token may have rights for only the secret or only the folder. Then it cannot know whether the other exists.
    itself = list(read_paths(remote, folder, [""], report)) if with_itself else []
    yield from itself
    yield from read_paths(remote, folder, paths_below(remote, folder, report, is_optional=bool(itself)), report)


def read_paths(remote: Remote, folder: Folder, paths: Iterable[str], report: Report) -> Iterator[Secret]:
    """Yield the secrets at these paths, reading several at once."""

    def read(path: str) -> tuple[str, Secret | Refused | TooLarge | str | None]:
        try:
            secret = read_secret(remote, folder, path)
            if secret is None and path and remote.is_listed(folder.api_path("metadata", path)):
                return path, ONLY_LISTED
        except (Refused, TooLarge) as error:
            return path, error
        return path, secret

    for path, result in concurrently(read, paths, remote):
        if isinstance(result, Secret):
            yield result
        elif isinstance(result, TooLarge):
            reason = f"Its versions have more than {DATA_BYTES_MAX >> 20} MiB."
            report.skip(folder.shown(path), reason, "Destroy some of its old versions.")
        elif isinstance(result, str):
            report.skip(folder.shown(path), result, _TRY_AGAIN)
        elif result is not None and result.is_denied and not path:
            report.note(folder.shown(""), "The token may not read a secret at this very path, if there is one.")
        elif result is not None:
            report.skip(folder.shown(path), str(result), result.remedy(_TRY_AGAIN))


def paths_below(remote: Remote, folder: Folder, report: Report, *, is_optional: bool = False) -> Iterator[str]:
    """Yield the paths of all secrets below a folder; if it `is_optional`, the token need not be allowed to list it."""

    def listed(path: str) -> list[str]:
        try:
            names = remote.names(folder.api_path("metadata", path.removesuffix("/")) + "/")
        except Refused as error:
            if is_optional and not path and error.is_denied:
                report.note(folder.shown("") + "/", "The token may not list this folder, if there is one.")
            else:
                reason = f"{str(error).removesuffix('.')}. All secrets below it are left out."
                report.skip(folder.shown(path.removesuffix("/")) + "/", reason, error.remedy(_TRY_AGAIN))
            return []
        if path and not names:
            report.note(
                folder.shown(path), "This folder is listed, but shows no names. Any secrets in it are left out."
            )
        return [path + name for name in reversed(names)]

    pending = listed("")
    while pending:
        path = pending.pop()
        if not is_addressable(path.removesuffix("/")):
            report.skip(folder.shown(path), "No request can name this path.", "Import a snapshot instead.")
        elif path.endswith("/"):
            pending += listed(path)
        else:
            yield path


def read_secret(remote: Remote, folder: Folder, path: str) -> Secret | None:
    """Return a secret with the data of all readable versions; None if it does not exist.

    Raises:
        Refused, TooLarge: see their classes.
    """
    if not folder.is_versioned:
        data = remote.read(folder.api_path("", path), Raw)
        return None if data is None else Secret(path, data)
    state = read_state(remote, folder, path)
    if state is None:
        return None
    versions: list[Version] = []
    size_bytes = 0
    for number, about in sorted((state.versions or {}).items()):
        content = None
        if not about.destroyed:  # Only the server's clock can tell whether it is deleted.
            content = remote.read(folder.api_path("data", path), _Content, {"version": str(number)})
        data = NO_DATA if content is None else content.data
        # A version that was removed after the read of the metadata counts as destroyed.
        is_destroyed = about.destroyed or not (data or about.deletion_time)
        versions.append(Version(number, about.created_time, about.deletion_time, is_destroyed, data))
        size_bytes += len(data)
        if size_bytes > DATA_BYTES_MAX:
            raise TooLarge
    metadata = Metadata(
        state.max_versions,
        state.cas_required,
        state.delete_version_after,
        state.metadata_cas_required,
        state.custom_metadata or {},
        state.owner,
        state.expire_time,
        state.rotation_period,
    )
    return Secret(path, metadata=metadata, versions=versions)


def read_state(remote: Remote, folder: Folder, path: str) -> State | None:
    """Return the metadata of a versioned secret; None if it does not exist."""
    return remote.read(folder.api_path("metadata", path), State)
