"""Finds, deletes and undeletes the secrets of a *tree*: a path in a kv mount (a `Folder`), and everything below it.

The command line and the web interface both use this module, as they do `copying.py` and `differences.py`. All calls go
through the API (`Remote`). A secret's `path` is relative to the folder, and "" is the secret at the folder's own path.
"""

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from conclave.copying.kv.model import Folder, Version
from conclave.copying.kv.reading import MAY_EXIST, TRY_AGAIN, paths_below, read_current, read_state, read_version
from conclave.copying.outcome import Outcome, Report
from conclave.copying.remote import Refused, Remote, concurrently
from conclave.formats.typed_json import Raw

RECENT_SECONDS: Final = 3600
"""By default, a tree's undeletion goes back this far. Older deletions were probably meant."""
CLOCK_SKEW_SECONDS_MAX: Final = 900
"""A deletion that is further in the future is only scheduled, whatever the server's clock says."""


class Deleted(NamedTuple):
    """A secret whose newest version can be undeleted."""

    path: str
    newest: Version


def walk(
    remote: Remote, folder: Folder, report: Report, *, with_itself: bool = True, after: str | None = None
) -> Iterator[str]:
    """Yield the sorted paths of a tree's secrets that follow `after`; "" is the one at the folder's own path."""
    if with_itself and after is None:
        is_secret = exists(remote, folder)
        if is_secret:
            yield ""
        elif is_secret is None:
            report.note(folder.shown(""), MAY_EXIST)
    yield from paths_below(remote, folder, report, after=after or "")


def exists(remote: Remote, folder: Folder, path: str = "") -> bool | None:
    """Tell whether there is a secret at a path; None if the token cannot find out."""
    if not (folder.key or path):  # The mount's own path cannot hold a secret.
        return False
    # A token may have only one of three rights: to read the metadata, to list, or to read the data. So try each.
    with suppress(Refused):
        return remote.read(folder.api_path("metadata", path), Raw) is not None
    with suppress(Refused):
        return remote.is_listed(folder.api_path("metadata", path))
    with suppress(Refused):
        return read_current(remote, folder, path) is not None
    return None


def delete(
    remote: Remote, folder: Folder, paths: Iterable[str], *, is_permanent: bool = False, is_dry_run: bool = False
) -> Iterator[Outcome]:
    """Delete the newest version of each secret, or remove the secrets; a mount without versions always removes them."""

    def delete_one(path: str) -> Outcome:
        outcome = Outcome(folder.shown(path), "deleted")
        try:
            if not is_dry_run:
                remote.delete(folder.api_path("metadata" if is_permanent else "data", path))
        except Refused as error:
            outcome.fail(str(error), error.remedy(TRY_AGAIN))
        return outcome

    return concurrently(delete_one, paths, remote)


def find_deleted(
    remote: Remote, folder: Folder, paths: Iterable[str], report: Report, *, since_seconds: float
) -> Iterator[Deleted]:
    """Yield the secrets whose newest version was deleted at or after a time since 1970. The report notes earlier ones."""

    def look(path: str) -> tuple[str, Version | Refused | None]:
        try:
            return path, _deleted_version(remote, folder, path)
        except Refused as error:
            return path, error

    for path, found in concurrently(look, paths, remote):
        if isinstance(found, Refused):
            report.skip(folder.shown(path), str(found), found.remedy(TRY_AGAIN))
        elif found and found.destroyed:
            report.note(folder.shown(path), "Its newest version is destroyed.")
        elif found and found.deletion_seconds < since_seconds:
            report.note(folder.shown(path), f"It was deleted earlier, at {found.deletion_time}, and stays deleted.")
        elif found:
            yield Deleted(path, found)


def _deleted_version(remote: Remote, folder: Folder, path: str) -> Version | None:
    """Return the newest version if it is deleted or destroyed."""
    state = read_state(remote, folder, path)
    if state is None:
        return None
    about = (state.versions or {}).get(state.current_version)
    if about is None:
        return None
    newest = Version(state.current_version, about.created_time, about.deletion_time, about.destroyed)
    left_seconds = newest.deletion_seconds - time.time()  # infinite without a deletion time
    if newest.destroyed or left_seconds <= 0:
        return newest
    # By this machine's clock, the deletion is only scheduled. But the server's clock may be ahead. So if the time is near,
    # ask the server: it returns no data for a deleted version.
    is_live = left_seconds > CLOCK_SKEW_SECONDS_MAX or read_version(remote, folder, path, newest.version)
    return None if is_live else newest


def undelete(
    remote: Remote, folder: Folder, secrets: Iterable[Deleted], *, is_dry_run: bool = False
) -> Iterator[Outcome]:
    """Undelete the versions that `find_deleted` has found."""

    def undelete_one(secret: Deleted) -> Outcome:
        outcome = Outcome(folder.shown(secret.path), "undeleted")
        try:
            if not is_dry_run:
                remote.write(folder.api_path("undelete", secret.path), {"versions": [secret.newest.version]})
        except Refused as error:
            outcome.fail(str(error), error.remedy(TRY_AGAIN))
        return outcome

    return concurrently(undelete_one, secrets, remote)
