"""Trees of secrets on one server: copy, move, delete and undelete. The work is in `copying/kv/`.

A `Folder` is the place that an argument names, even if that is a single secret. Each command first lists the paths of its
secrets, relative to that place; the path "" is the secret at the place itself. One name can be both a secret and a folder,
as with `shop` and `shop/db`. The command then asks for confirmation if needed, and gets one `Outcome` for each path.

An outcome's `result` is empty if its secret was left out. The `Report` collects the reasons for that (`skipped`), and notes
about single secrets (`changed`). A `Remote` is the connection to the server.
"""

import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import chain
from typing import Final, Literal

from conclave.cli.command import FORMAT, YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.kv_paths import MOUNT, KvPath, kv_folder, nothing_at, require_versions
from conclave.cli.output import show_document
from conclave.cli.settings import bulk_settings
from conclave.client.errors import EXIT_OK, EXIT_SERVER, Rejected, ServerError, UsageError
from conclave.client.settings import Settings
from conclave.formats.text import printable
lazy from conclave.copying.kv.copying import Transfer
lazy from conclave.copying.kv.model import Folder
lazy from conclave.copying.kv.trees import RECENT_SECONDS, delete, exists, find_deleted, undelete, walk
lazy from conclave.copying.outcome import Outcome, Report
lazy from conclave.copying.remote import Remote
lazy from conclave.formats.timestamps import parse_moment
lazy from conclave.migration.progress import Progress

type _Found = Literal["yes", "no", "unknown"]
"""Whether a folder or a secret exists."""

NAMED_MAX: Final = 10
"""The number of paths that a prompt for confirmation lists."""
RECURSIVE: Final = Flag("recursive", "Include all secrets below the path.", Kind.BOOLEAN, aliases=("r",))
TREE_FLAGS: Final = (
    Flag("dry-run", "Change nothing; list what would be done.", Kind.BOOLEAN),
    YES._replace(aliases=("force", "f")),
    RECURSIVE,
)
_EARLIER: Final = 'For earlier deletions, use a flag such as -since="2 days ago".'
_CURRENT_ONLY: Final = Flag(
    "current-only", "Transfer only the current data; `kv move` then discards older versions and metadata.", Kind.BOOLEAN
)


@command("kv copy [options] SOURCE TARGET", FORMAT, MOUNT, _CURRENT_ONLY, *TREE_FLAGS, arguments=(2, 2))
def copy(call: Call) -> int:
    """Copy a secret or a tree, with versions and metadata, also to another mount.

    TARGET is the new path; if it ends in a slash, a single secret keeps its name in that folder. If another secret exists
    at the target, the command names the keys and metadata that it would lose, and asks. It then adds the source's current
    data as a new version, and replaces the metadata. The exit code is 2 if a secret was not copied.

        $ conclave kv copy secret/shop/db secret/shop/db-replica
        $ conclave kv copy -recursive -dry-run staging/shop production/shop
    """
    with connected(call, "Error copying") as (remote, report):
        return _transfer(call, remote, report, is_move=False)


@command("kv move [options] SOURCE TARGET", FORMAT, MOUNT, _CURRENT_ONLY, *TREE_FLAGS, arguments=(2, 2))
def move(call: Call) -> int:
    """Move or rename a secret or a tree, with versions and metadata, also to another mount.

    Versions keep their times and authors, and deleted ones stay deleted. After an interruption, run the same command
    again. It asks before it moves a tree, or adds versions to an existing secret, and names the keys and metadata that this
    secret would lose. On Vault and OpenBao, times and authors are new, and a secret with deleted versions is left out. The
    exit code is 2 if a secret was not moved.

        $ conclave kv move secret/shop/db secret/billing/
        $ conclave kv move -recursive secret/shop apps/shop
    """
    with connected(call, "Error moving") as (remote, report):
        return _transfer(call, remote, report, is_move=True)


def _transfer(call: Call, remote: Remote, report: Report, *, is_move: bool) -> int:
    is_recursive = call.flags.boolean("recursive")
    is_dry_run = call.flags.boolean("dry-run")
    is_confirmed = call.flags.boolean("yes")
    source, target = _source_and_target(call, is_move=is_move)
    options = {"is_move": is_move, "is_recursive": is_recursive, "is_current_only": call.flags.boolean("current-only")}
    transfer = partial(Transfer, remote, source, target, **options)
    main_transfer = transfer(overwrites=is_confirmed or is_dry_run, is_dry_run=is_dry_run)
    paths = _paths(call, remote, source, report)
    if not (paths or report.skipped):
        if is_move and _has_secrets(remote, target, is_recursive=is_recursive):
            raise _maybe_moved(source, target)
        raise nothing_at(source.shown(""))
    confirmed = []
    if not (is_confirmed or is_dry_run):
        conflicts = _conflicts(call, transfer(overwrites=True, is_dry_run=True), paths)
        confirmed = list(conflicts)
        moved = _effect("moves", source, paths) if is_move and is_recursive else []
        call.confirm(moved + _overwriting(target, conflicts))
    # Without -yes, the main transfer overwrites nothing, and a second one overwrites only the paths that the user has
    # confirmed. So a secret that appears on the target after the prompt is not overwritten.
    others = sorted(set(paths).difference(confirmed))
    outcomes = main_transfer.run(others)
    if confirmed:
        outcomes = chain(outcomes, transfer(overwrites=True).run(confirmed))
    done = list(with_progress(call, "Moving" if is_move else "Copying", outcomes, len(paths)))
    if is_move and is_recursive and not is_dry_run:
        _report_new(call, remote, source, done, report)
    targets = [target.shown(path) for path in others + confirmed]  # in the order of `done`
    return _show(call, "moved" if is_move else "copied", done, report, targets)


def _source_and_target(call: Call, *, is_move: bool) -> tuple[Folder, Folder]:
    """Resolve both arguments. A single secret keeps its name if the target is a folder or a mount."""
    source = _exact_folder(call, 0, is_change=is_move)
    target = _exact_folder(call, 1)
    is_into_folder = call.argument(1).endswith("/") or not target.key
    if is_into_folder and not call.flags.boolean("recursive"):
        name = source.key.rpartition("/")[2]
        target = target._replace(key=f"{target.key}/{name}".strip("/"))
    return source, target


def _maybe_moved(source: Folder, target: Folder) -> ServerError:
    """Return the error for a move of which only the target exists. A misspelt source looks like a complete move."""
    advice = "If this repeats an interrupted move, that move is complete; otherwise check the source's path."
    error = nothing_at(source.shown(""))
    error.args = (f"{error}, but {printable(target.shown(''))} exists. {advice}",)
    return error


def _conflicts(call: Call, dry_run: Transfer, paths: list[str]) -> dict[str, Outcome]:
    """Return the paths whose transfer would overwrite a different secret."""
    checked = with_progress(call, "Checking", dry_run.conflicts(paths), len(paths))
    return {path: outcome for path, outcome in zip(paths, checked, strict=True) if outcome}


def _overwriting(target: Folder, conflicts: dict[str, Outcome]) -> list[str]:
    """Return the lines that name every secret that is overwritten, with what it loses."""
    if not conflicts:
        return []
    lines = [f"This {'overwrites' if target.is_versioned else 'permanently overwrites'} {_secrets(len(conflicts))}:"]
    for path, outcome in conflicts.items():
        lines.append(f"  {target.shown(path)}")
        lines += [f"    {sentence}" for sentence in outcome.losses]
    return lines


def _has_secrets(remote: Remote, folder: Folder, *, is_recursive: bool) -> bool:
    if is_recursive:
        return next(walk(remote, folder, Report()), None) is not None
    return bool(exists(remote, folder))


def is_tree_deletion(call: Call) -> bool:
    """Tell whether a command that deletes must call `delete_tree`."""
    return call.flags.boolean("recursive") or call.flags.boolean("dry-run")


def delete_tree(call: Call, *, is_permanent: bool) -> int:
    """Delete the secrets at and below the argument; without `is_permanent`, only their newest versions if they have any."""
    if call.flags.is_given("versions") or call.flags.is_given("field"):
        raise UsageError("-versions and -field cannot be used with -recursive or -dry-run")
    with connected(call, "Error deleting") as (remote, report):
        folder = _exact_folder(call, 0)
        is_dry_run = call.flags.boolean("dry-run")
        if is_permanent:
            require_versions(folder)
        if not folder.is_versioned:  # Without versions, no deletion can be undone.
            is_permanent = True
        paths = _paths(call, remote, folder, report, is_deletion=True)
        if not (paths or report.skipped):
            raise nothing_at(folder.shown(""))
        if not (is_dry_run or call.flags.boolean("yes")):
            verb = "permanently deletes" if is_permanent else "deletes the newest version of"
            call.confirm(_effect(verb, folder, paths))
        outcomes = delete(remote, folder, paths, is_permanent=is_permanent, is_dry_run=is_dry_run)
        done = list(with_progress(call, "Deleting", outcomes, len(paths)))
    if paths and not is_permanent:
        report.notices.append("They stay listed, and can be undeleted. `kv metadata delete -recursive` removes them.")
        if not is_dry_run:
            call.warn("`conclave kv undelete -recursive` undoes this.")
    return _show(call, "deleted", done, report)


def undelete_tree(call: Call) -> int:
    """Undelete the newest versions at and below the argument that were deleted recently."""
    if call.flags.is_given("versions"):
        raise UsageError("-versions cannot be used with -recursive, -since or -dry-run")
    since_seconds = _since_seconds(call)
    needs_confirmation = call.flags.boolean("recursive") and not call.flags.boolean("yes")
    with connected(call, "Error undeleting") as (remote, report):
        folder = _exact_folder(call, 0)
        is_dry_run = call.flags.boolean("dry-run")
        require_versions(folder)
        paths = _paths(call, remote, folder, report)
        if not (paths or report.skipped):
            raise nothing_at(folder.shown(""))
        checked = with_progress(call, "Checking", paths, len(paths))
        found = list(find_deleted(remote, folder, checked, report, since_seconds=since_seconds))
        if not (found or report.skipped):
            list_findings(call, report)
            raise ServerError(f"Nothing matched. No secret there was deleted recently. {_EARLIER}")
        if needs_confirmation and not is_dry_run:
            call.confirm(_effect("undeletes the newest version of", folder, [each.path for each in found]))
        outcomes = undelete(remote, folder, found, is_dry_run=is_dry_run)
        done = list(with_progress(call, "Undeleting", outcomes, len(found)))
    # `find_deleted` notes in `changed` each secret whose newest version was deleted earlier, or is destroyed.
    if report.changed:
        report.notices.append(_EARLIER)
    return _show(call, "undeleted", done, report)


def _since_seconds(call: Call) -> float:
    """Return the time of the earliest deletion to undo, in seconds since 1970; 0 undoes a deletion of any age."""
    if not call.flags.is_given("since"):
        return time.time() - RECENT_SECONDS if call.flags.boolean("recursive") else 0
    for text in (call.flags.text("since"), call.flags.text("since") + " ago"):
        with suppress(ValueError):
            return parse_moment(text, time.time_ns()) // 1000 / 1e6  # Times of deletion are cut to microseconds, too.
    raise UsageError('-since must look like 10m, "2 days ago" or 2027-03-01T14:30:00Z')


def check_folder(call: Call, place: KvPath, *, tolerates_folder: bool, is_changed: bool = False) -> None:
    """Catch a forgotten -recursive: raise if the first argument means a folder, and warn if it may also mean a secret.

    Args:
        tolerates_folder: whether a folder without a secret of the same name is only a warning, unless the argument ends in a
            slash. A deletion needs that to be repeatable: once the secret `shop` is removed, only the folder `shop/` is left.
        is_changed: whether the change has already run. It may have removed the secret, so the secret is not looked up.

    Raises:
        UsageError: the argument means the folder.
    """
    if call.client.settings.show:  # The command only prints its request, as with -output-curl-string.
        return
    client = call.client.replaced(wrap_ttl="").without_approvals()
    has_slash = not place.key or call.argument(0).endswith("/")
    found_folder: _Found
    try:
        listing = client.list_names(place.api_path("metadata"), {"limit": "1"})
        found_folder = "yes" if listing and listing.data and listing.data.get("keys") else "no"
    except Rejected:  # The token may not list it.
        found_folder = "unknown"
    if found_folder == "no" or (found_folder == "unknown" and not has_slash):
        return

    folder = Folder(place.mount, place.key, place.is_versioned)
    name = printable(folder.shown(""))
    found_namesake: _Found = "unknown" if is_changed else _look_for_namesake(client.settings, folder)
    advice = "name a secret in it" if call.flags.is_given("versions") else "use -recursive for the secrets in it"
    if _is_folder_meant(found_folder, found_namesake, has_slash=has_slash, tolerates_folder=tolerates_folder):
        raise UsageError(f"{name}/ is a folder, so nothing is changed; {advice}")
    if found_folder == "yes":
        what = "also a folder" if found_namesake == "yes" else "a folder"
        call.warn(f"{name}/ is {what}, whose secrets are not affected; {advice}.")


def _look_for_namesake(settings: Settings, folder: Folder) -> _Found:
    """Look for the folder's *namesake*: the secret that has the same name."""
    with closing(Remote(settings)) as remote:
        try:
            is_secret = exists(remote, folder)
        except Rejected:  # The listing may have been the token's last use.
            return "unknown"
    if is_secret is None:
        return "unknown"
    return "yes" if is_secret else "no"


def _is_folder_meant(folder: _Found, namesake: _Found, *, has_slash: bool, tolerates_folder: bool) -> bool:
    """Tell whether an argument means the folder, and not its namesake.

    The caller has ruled out the other cases: either the folder exists, or that is unknown and the argument has a slash.
    """
    #     the namesake   the folder is meant                     with `tolerates_folder`
    #     is missing     always                                  with a slash
    #     is unknown     with a slash                            never
    #     exists         with a slash, if the folder is found    never
    if tolerates_folder:
        return has_slash and namesake == "no"
    if namesake == "no":
        return True
    if namesake == "unknown":
        return has_slash
    return has_slash and folder == "yes"


@contextmanager
def connected(call: Call, action: str) -> Iterator[tuple[Remote, Report]]:
    """Yield the server for many requests, and an empty report."""
    if call.format in ("raw", "pretty"):
        raise UsageError("-format must be table, json or yaml")
    settings = tree_settings(call)
    with doing(action), closing(Remote(settings, is_read_only=call.flags.boolean("dry-run"))) as remote:
        yield remote, Report()


def tree_settings(call: Call) -> Settings:
    """Return the client's settings, after rejecting the flags that only make sense for one secret."""
    if call.flags.boolean("wait-for-approval"):
        raise UsageError("This command cannot wait for approvals; use kv get, put or delete for such a secret")
    return bulk_settings(call.client.settings)


def with_progress[T](call: Call, label: str, items: Iterable[T], total: int = 0) -> Iterator[T]:
    """Yield the items, and show their count on stderr meanwhile. `total` is 0 if their number is unknown."""
    with closing(Progress(call.stderr)) as progress:
        for count, item in enumerate(items, 1):
            progress.show(label, count, total)
            yield item


def list_findings(call: Call, report: Report) -> None:
    """Print a report's skipped paths and notes as warnings."""
    for label, findings in (("Left out", report.skipped), ("Note", report.changed)):
        for each in findings:
            call.warn(printable(f"{label}: {each.path}: {each.reason.removesuffix('.')}. {each.remedy}".rstrip()))
    if report.unlisted_count:
        call.warn(f"{report.unlisted_count} more are not listed.")


def _paths(call: Call, remote: Remote, folder: Folder, report: Report, *, is_deletion: bool = False) -> list[str]:
    """Return the secrets that the first argument means. With -recursive, a slash at its end leaves only the folder.

    So `shop` then includes the secret `shop`, and `shop/` does not.
    """
    if not call.flags.boolean("recursive"):
        check_folder(call, KvPath(*folder), tolerates_folder=is_deletion)
        is_known_to_be_missing = exists(remote, folder) is False  # None: the token cannot find out
        return [] if is_known_to_be_missing else [""]
    found = walk(remote, folder, report, with_itself=not call.argument(0).endswith("/"))
    return list(with_progress(call, "Listing", found))


def _report_new(call: Call, remote: Remote, source: Folder, done: list[Outcome], report: Report) -> None:
    """Report the secrets that have appeared in the source during a move. Skipped secrets are already in the report."""
    left_out = {each.path for each in done if not each.result}
    for path in map(source.shown, _paths(call, remote, source, Report())):
        if path not in left_out:
            report.skip(path, "It was written during the move.", "Run the command again.")


def _effect(verb: str, folder: Folder, paths: list[str]) -> list[str]:
    """Return the lines of a prompt that say what the command will do, and to which secrets."""
    if not paths:
        return []
    lines = [f"This {verb} {_secrets(len(paths))}:"]
    lines += [f"  {folder.shown(path)}" for path in paths[:NAMED_MAX]]
    if len(paths) > NAMED_MAX:
        lines.append(f"  and {len(paths) - NAMED_MAX} more; -dry-run lists all")
    return lines


def _show(call: Call, verb: str, outcomes: list[Outcome], report: Report, targets: list[str] | None = None) -> int:
    """Print the result, and return the exit code. A copy or a move has `targets`, one for each outcome."""
    is_dry_run = call.flags.boolean("dry-run")
    rows = []
    for index, each in enumerate(outcomes):
        if each.result and each.is_conflict:
            each.result = "overwritten"
        each.add_to(report, "secrets")
        if each.result:
            row = {"path": each.path, "result": each.result}
            if targets:
                row["target"] = targets[index]
            rows.append(row)
    if not show_document(call, report.describe() | {"dry_run": is_dry_run, "secrets": rows}):
        is_single_transfer = bool(targets) and len(rows) == 1
        if is_dry_run or is_single_transfer:
            for row in rows:
                call.out(printable(f"{row['path']} -> {row['target']} ({row['result']})" if targets else row["path"]))
        list_findings(call, report)
        call.out(_summary(verb, len(rows), report, is_dry_run=is_dry_run, has_counts=bool(targets)))
    return EXIT_SERVER if report.skipped else EXIT_OK


def _summary(verb: str, total: int, report: Report, *, is_dry_run: bool, has_counts: bool) -> str:
    summary = f"Dry run: {_secrets(total)} would be {verb}" if is_dry_run else f"{_secrets(total)} {verb}"
    counts = ", ".join(f"{count} {kind.removeprefix('secrets_')}" for kind, count in sorted(report.counts.items()))
    if has_counts and counts:
        summary += f" ({counts})"
    if report.skipped:
        summary += f"; paths left out: {len(report.skipped)}"
    return " ".join([f"{summary}.", *report.notices])


def _secrets(count: int) -> str:
    return "1 secret" if count == 1 else f"{count} secrets"


def _exact_folder(call: Call, position: int, *, is_change: bool = True) -> Folder:
    """Like `kv_folder`, but never trim the argument: "shop " and "shop" can be two trees."""
    if (typed := call.argument(position)) != typed.strip():
        raise UsageError(
            f"The path {typed!r} starts or ends with white space. Remove that, or write ./NAME/. if the name has it."
        )
    # A path may be spelt as in a policy, with `data/`. If only the path without that part exists, a read uses it and warns.
    # With `is_change`, that is an error, and so is any "..", which could widen the change.
    return kv_folder(call, position, is_change=is_change)
