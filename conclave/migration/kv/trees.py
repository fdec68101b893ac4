"""Finds the secrets of a tree, and deletes them. Commands and pages share this, `copying.py` and `differences.py`."""

from collections.abc import Iterable, Iterator
from contextlib import suppress

from msgspec import Raw

from conclave.migration.kv.model import Folder
from conclave.migration.kv.reading import MAY_EXIST, TRY_AGAIN, paths_below, read_current
from conclave.migration.outcome import Outcome, Report
from conclave.migration.remote import Refused, Remote, concurrently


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
    if not (folder.key or path):
        return False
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
