"""Reports the objects that an import from a running server, the *source*, does not copy to Conclave, the *target*.

* `report_leftovers` looks for the *leftovers*: kinds of objects that are known not to be copied (`special.py`).
* `report_unknown` goes through the routes in the source's path help, its OpenAPI description of a mount. So it also names the
  objects of features that Conclave does not know. It requests only listings and `config` paths, because another read may
  create credentials.
"""

import re
from collections.abc import Iterable
from typing import Final

from conclave.copying.remote import Refused, Remote
from conclave.importing.values import is_empty
from conclave.migration.live.kinds import Fields
from conclave.migration.live.objects import Copier
from conclave.migration.live.special import Leftover

_SETTING: Final = re.compile(r"config(?:/(?!rotate|reload)[\w-]+)*")
_REMEDY: Final = "Look at it on the source. Check that you do not rely on it, above all as a restriction."


def report_leftovers(copier: Copier, mount: str, leftovers: Iterable[Leftover]) -> bool:
    """Report what the source has and the target lacks; return whether there may be any."""
    skipped_before = len(copier.report.skipped)
    for path, reason, remedy in leftovers:
        if path.endswith("/"):
            found = [mount + path + name for name in copier.names(mount + path)]
        elif copier.may_exist(mount + path):
            found = [mount + path]
        else:
            found = []
        for each in found:
            if not _exists(copier.target, each):
                copier.report.skip(each, reason, remedy)
    return len(copier.report.skipped) > skipped_before


def report_unknown(copier: Copier, mount: str, known: Iterable[str]) -> None:
    """Report the collections and settings of a mount that are not at or below a known path, or its plural."""
    known_paths = {each.rstrip("/") + plural for each in known for plural in ("", "s")}
    # Each path below `config/` is a setting of its own, so a known `config` does not cover it.
    known_folders = tuple(f"{each}/" for each in known_paths if each != "config")
    try:
        routes = copier.source.routes(mount)
    except Refused as error:
        _note_refusal(copier, mount, error)
        return
    for path, operations in sorted(routes.items()):
        has_placeholder = "{" in path
        is_known = path in known_paths or path.startswith(known_folders)
        if has_placeholder or "get" not in operations or is_known:
            continue
        try:
            _report_contents(copier, mount, path, operations)
        except Refused as error:
            _note_refusal(copier, mount + path, error)


def _report_contents(copier: Copier, mount: str, path: str, operations: Fields) -> None:
    """Report an unknown route of the source if it is a listing with objects, or a writable setting with values."""
    parameters = operations["get"].get("parameters") or ()
    is_listing = any(each.get("name") == "list" for each in parameters)
    if is_listing:
        # Only the number is reported, because the names may be confidential.
        if count := len(copier.source.names(f"{mount}{path}/")):
            reason = (
                f"Objects of this kind are not copied, so they have no effect on the target. The source has {count}."
            )
            copier.report.skip(f"{mount}{path}/", reason, _REMEDY)
    elif "post" in operations and _SETTING.fullmatch(path):
        fields = copier.source.fields(mount + path) or {}
        names = ", ".join(sorted(name for name, value in fields.items() if not is_empty(value)))
        if names:
            reason = f"These settings are not copied, so they have no effect on the target: {names}."
            copier.report.skip(mount + path, reason, _REMEDY)


def _note_refusal(copier: Copier, path: str, error: Refused) -> None:
    if not error.is_unsupported:
        copier.report.note(path, f"It may have objects that are not copied. The source refuses {error}", _REMEDY)


def _exists(remote: Remote, path: str) -> bool:
    try:
        return remote.fields(path) is not None
    except Refused:
        return False
