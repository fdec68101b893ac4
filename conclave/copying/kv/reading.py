"""Reads kv secrets with their versions from a server. Everything that the token may not read is reported.

A `Folder` is a place in a kv mount, and each `path` here is relative to it. A secret can have the same name as a folder, as
`app` beside `app/db`. The empty path stands for that secret.

`report.skip` names something that is left out, with a reason and a remedy. `report.note` only adds a remark.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from conclave.copying.kv.model import NO_DATA, Folder, Metadata, Secret, Version, is_addressable
from conclave.copying.remote import ONLY_LISTED, Refused, Remote, concurrently
from conclave.formats.typed_json import Raw
from conclave.importing.report import Report

DATA_BYTES_MAX: Final = 128 << 20
"""Of all versions of one secret, which are in memory together."""
TRY_AGAIN: Final = "Check the path on that server, and try again."
TOO_LARGE: Final = (f"Its versions have more than {DATA_BYTES_MAX >> 20} MiB.", "Destroy some of its old versions.")
MAY_EXIST: Final = "The token may not read a secret at this very path, if there is one."


@dataclass
class _VersionState:
    created_time: str = ""
    deletion_time: str = ""
    destroyed: bool = False


@dataclass
class State:
    """The response of `metadata/`."""

    current_version: int
    versions: dict[int, _VersionState] | None = None
    max_versions: int = 0
    cas_required: bool = False
    delete_version_after: str = "0s"
    custom_metadata: dict[str, str] | None = None
    metadata_cas_required: bool = False
    current_metadata_version: int | None = None  # Vault lacks this field and the following ones.
    owner: str | None = None
    expire_time: str | None = None
    rotation_period: str | None = None
    generate: dict[str, str] | None = None

    @property
    def written_time(self) -> str:
        """When the newest version was written; empty if there is none."""
        return (self.versions or {}).get(self.current_version, _VersionState()).created_time

    @property
    def metadata(self) -> Metadata:
        """The settings of the secret."""
        return Metadata(
            max_versions=self.max_versions,
            cas_required=self.cas_required,
            delete_version_after=self.delete_version_after,
            metadata_cas_required=self.metadata_cas_required,
            custom_metadata=self.custom_metadata or {},
            owner=self.owner,
            expire_time=self.expire_time,
            rotation_period=self.rotation_period,
            generate=self.generate,
        )


@dataclass
class _Content:
    data: Raw = NO_DATA


@dataclass
class _Newest:
    metadata: Version
    data: Raw | None = None


class TooLarge(Exception):
    """The versions of a secret have more than `DATA_BYTES_MAX`."""


class _OnlyListed:
    """The result of reading a secret that its folder lists, but that a read does not find."""


def read_tree(remote: Remote, folder: Folder, report: Report, *, with_itself: bool = False) -> Iterator[Secret]:
    """Yield the secrets below a folder, sorted; `with_itself` adds the one that has the folder's own path."""
    # A token may have rights for only the secret or only the folder, and then cannot know whether the other exists. So if
    # the secret was read, a denied listing of the folder is only a remark.
    itself = list(read_paths(remote, folder, [""], report)) if with_itself else []
    yield from itself
    yield from read_paths(remote, folder, paths_below(remote, folder, report, is_optional=bool(itself)), report)


def read_paths(remote: Remote, folder: Folder, paths: Iterable[str], report: Report) -> Iterator[Secret]:
    """Yield the secrets at these paths, reading several at once."""

    def read(path: str) -> tuple[str, Secret | Refused | TooLarge | _OnlyListed | None]:
        try:
            secret = read_secret(remote, folder, path)
            # A secret that was deleted since the listing is left out silently. So its folder is listed again, and only a name
            # that is still there is reported. The empty path comes from no listing.
            if secret is None and path and remote.is_listed(folder.api_path("metadata", path)):
                return path, _OnlyListed()
        except (Refused, TooLarge) as error:
            return path, error
        return path, secret

    for path, result in concurrently(read, paths, remote):
        if isinstance(result, Secret):
            yield result
        elif isinstance(result, TooLarge):
            report.skip(folder.shown(path), *TOO_LARGE)
        elif isinstance(result, _OnlyListed):
            report.skip(folder.shown(path), ONLY_LISTED, TRY_AGAIN)
        elif isinstance(result, Refused):
            _report_refused_read(folder, path, result, report)


def _report_refused_read(folder: Folder, path: str, error: Refused, report: Report) -> None:
    # No listing has named the folder's own path, so there may be no secret at it.
    is_folder_path = not path
    if is_folder_path and error.is_denied and not error.needs_approval:
        report.note(folder.shown(""), MAY_EXIST)
    else:
        report.skip(folder.shown(path), str(error), error.remedy(TRY_AGAIN))


def paths_below(
    remote: Remote, folder: Folder, report: Report, *, is_optional: bool = False, after: str = ""
) -> Iterator[str]:
    """Yield the sorted paths below a folder that follow `after`.

    With `is_optional`, the folder may not exist. If the token may not list it, that is then a remark, and no omission.
    """

    def listed(path: str) -> list[str]:
        """Return the paths in one subfolder, in descending order; "" is the folder itself."""
        try:
            names = remote.names(folder.api_path("metadata", path.removesuffix("/")) + "/")
        except Refused as error:
            if is_optional and not path and error.is_denied:
                report.note(folder.shown("") + "/", "The token may not list this folder, if there is one.")
            else:
                reason = f"{str(error).removesuffix('.')}. All secrets below it are left out."
                report.skip(folder.shown(path.removesuffix("/")) + "/", reason, error.remedy(TRY_AGAIN))
            return []
        if path and not names:
            report.note(
                folder.shown(path), "This folder is listed, but shows no names. Any secrets in it are left out."
            )
        paths = (path + name for name in reversed(names))
        return [each for each in paths if _reaches_past(each, after)]

    pending = listed("")  # a stack, with the lowest path on top
    while pending:
        path = pending.pop()
        if not is_addressable(path.removesuffix("/")):
            report.skip(folder.shown(path), "No request can name this path.", "Import a snapshot instead.")
        elif path.endswith("/"):
            pending += listed(path)
        else:
            yield path


def _reaches_past(path: str, after: str) -> bool:
    """Tell whether a path follows `after`, or is a folder that contains `after`, and so may contain later paths."""
    if path > after:
        return True
    return path.endswith("/") and after.startswith(path)


def read_secret(remote: Remote, folder: Folder, path: str) -> Secret | None:
    """Return a secret with the data of all readable versions; None if it does not exist.

    Raises:
        Refused, TooLarge: see their classes.
    """
    if not folder.is_versioned:
        return read_current(remote, folder, path)
    state = read_state(remote, folder, path)
    return None if state is None else read_versions(remote, folder, path, state)


def read_current(remote: Remote, folder: Folder, path: str) -> Secret | None:
    """Return a secret without its history, which needs no right to its metadata; None if it has no current data."""
    data = read_version(remote, folder, path) if folder.is_versioned else remote.read(folder.api_path("", path), Raw)
    return Secret(path, data) if data else None


def read_newest(remote: Remote, folder: Folder, path: str) -> Secret | None:
    """Like `read_current`, but with the number that check-and-set needs, also if that version is deleted."""
    if not folder.is_versioned:
        return read_current(remote, folder, path)
    found = remote.read(folder.api_path("data", path), _Newest, with_deleted=True)
    if found is None:
        return None
    # The response has null as the data of a deleted or destroyed version. In any other version, a null is the real data.
    absent = NO_DATA if found.metadata.destroyed or found.metadata.deletion_time else b"null"
    return Secret(path, versions=[replace(found.metadata, data=found.data or absent)])


def read_version(remote: Remote, folder: Folder, path: str, number: int = 0) -> Raw:
    """Return the data of a version, by default of the newest; empty if it cannot be read."""
    content = remote.read(folder.api_path("data", path), _Content, {"version": str(number)} if number else None)
    return NO_DATA if content is None else content.data


def read_versions(remote: Remote, folder: Folder, path: str, state: State) -> Secret:
    """Return the versioned secret that has this metadata, like `read_secret`."""
    versions: list[Version] = []
    size_bytes = 0
    for number, about in sorted((state.versions or {}).items()):
        # A version with a `deletion_time` is read, too. That time may be in the future, and only the server's clock can tell.
        data = NO_DATA if about.destroyed else read_version(remote, folder, path, number)
        # A version that was removed after the read of the metadata counts as destroyed.
        is_destroyed = about.destroyed or not (data or about.deletion_time)
        versions.append(Version(number, about.created_time, about.deletion_time, is_destroyed, data))
        size_bytes += len(data)
        if size_bytes > DATA_BYTES_MAX:
            raise TooLarge
    return Secret(path, metadata=state.metadata, versions=versions)


def read_state(remote: Remote, folder: Folder, path: str) -> State | None:
    """Return the metadata of a versioned secret; None if it does not exist."""
    return remote.read(folder.api_path("metadata", path), State)
