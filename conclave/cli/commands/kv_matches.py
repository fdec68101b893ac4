"""Tells why a kv command finds or changes nothing: a misspelt name, a folder, a version that is gone.

The API reports success even for the deletion of a secret that does not exist. So the command sends *probes*: further requests
for metadata and listings, never for values. A *target* is the secret, or one of the versions in -versions. A change *misses*
a target that does not exist, or is destroyed.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from conclave.cli.command import Call
from conclave.cli.commands.kv_trees import check_folder
from conclave.cli.hints.absence import may_probe
from conclave.cli.hints.probes import Probe
from conclave.cli.kv_paths import KvPath
from conclave.client.errors import CommandError, Rejected, ServerError
from conclave.client.spelling import did_you_mean, nearest


class _Misses(NamedTuple):
    """A sentence for each target that a change misses, and whether those are all its targets."""

    sentences: Sequence[str]
    are_all: bool


_NO_MISSES: Final = _Misses((), are_all=False)


@contextmanager
def matching(call: Call, place: KvPath, family: str, numbers: Sequence[str] = ()) -> Iterator[None]:
    """Report the targets that the change in the `with` block misses.

    Only an undeletion that misses all its targets fails. A deletion just warns, because it must be repeatable.

    Args:
        family: "delete", "undelete", "destroy", or "metadata" for the removal of a secret.
        numbers: the versions to change; none means the newest.

    Raises:
        UsageError: the argument can only mean a folder.
        ServerError: nothing is undeleted.
    """
    # Each probe spends a use of a token with a use limit, and could leave none for the change. So the limit decides:
    #
    #   the token's use limit           `has_unlimited_uses`   the probes run
    #   none                            True                   before the change
    #   set                             False                  never
    #   unknown, at a terminal          None                   before the change
    #   unknown, in a script            None                   after the change (`is_changed`)
    #
    # Vault and OpenBao do not tell whether there is a limit. Without a key, the argument is a mount, which must be checked
    # before the change in any case.
    probes_before = may_probe(call, has_unlimited_uses=place.has_unlimited_uses) or not place.key
    probes_after = not probes_before and place.has_unlimited_uses is None
    misses = _NO_MISSES
    if probes_before:
        # This catches a forgotten -recursive. It raises if the argument can only mean a folder, and otherwise at most warns.
        check_folder(call, place, tolerates_folder=True)
        misses = _find_misses(call, place, family, numbers, is_changed=False)
    yield
    if probes_after:
        check_folder(call, place, tolerates_folder=True, is_changed=True)
        # If the change removes all traces of a secret, a probe cannot tell afterwards whether the secret has existed.
        leaves_metadata = place.is_versioned and family != "metadata"
        if leaves_metadata:
            misses = _find_misses(call, place, family, numbers, is_changed=True)
    _report(call, family, misses)


def _report(call: Call, family: str, misses: _Misses) -> None:
    if not misses.sentences:
        return
    text = " ".join(["Nothing matched." if misses.are_all else "Warning:", *misses.sentences])
    if misses.are_all and family == "undelete":
        raise ServerError(text)
    call.warn(text)


def _find_misses(call: Call, place: KvPath, family: str, numbers: Sequence[str], *, is_changed: bool) -> _Misses:
    """Probe for the targets that the change misses. There are none if the token cannot find out.

    `is_changed` tells whether the change has already run, so that the metadata shows its effect.
    """
    # Scripts compare the messages with Vault's. So the misses of a deletion are reported only at a terminal, or with
    # CONCLAVE_ADVICE (`wants_advice`).
    is_reported = call.wants_advice or family in ("destroy", "undelete")
    if not (place.key and place.is_kv and is_reported):
        return _NO_MISSES
    probe = Probe(call.client.settings)
    try:
        metadata = _metadata(probe, place)
    except CommandError:
        if family == "destroy":
            call.warn(f"Warning: these versions may not exist; the check needs to read {place.api_path('metadata')}.")
        return _NO_MISSES
    if metadata is None:
        return _Misses([f"There is no secret {place.shown}.{_nearest_path(probe, place)}"], are_all=True)
    is_only_name_known = not metadata
    if is_only_name_known or family == "metadata":
        return _NO_MISSES
    targets = numbers or [str(metadata.get("current_version"))]
    sentences = []
    for number in targets:
        sentence = _version_problem(call, place, family, metadata, number, is_changed=is_changed)
        if sentence:
            sentences.append(sentence)
    return _Misses(sentences, are_all=len(sentences) == len(targets))


def _version_problem(
    call: Call, place: KvPath, family: str, metadata: dict[str, Any], number: str, *, is_changed: bool
) -> str:
    """Return a sentence if the change misses a version, or else "". Warn if the version needs no change."""
    newest = metadata.get("current_version")
    about = (metadata.get("versions") or {}).get(number.lstrip("0"))  # The user may have typed "03" for version "3".
    is_pruned = not about and 0 < float(number) < (newest or 0)  # It is older than the newest, and not listed.
    is_gone = about.get("destroyed") if about else is_pruned
    if is_gone and family == "destroy":  # That is what the user wants, so a repetition succeeds.
        if not is_changed:
            call.warn(f"Warning: version {number} is already destroyed.")
        return ""
    if is_gone:
        return f"Version {number} is destroyed."
    if about is None:
        return f"{place.shown} has no version {number}; the newest is {newest}."
    # After an undeletion, no target is deleted. So only a probe before the change can tell that it was needless.
    if family == "undelete" and not (is_changed or about.get("deletion_time")):
        call.warn(f"Warning: version {number} is not deleted.")
    return ""


def _metadata(probe: Probe, place: KvPath) -> dict[str, Any] | None:
    """Return the metadata of a secret: empty if only its name is known, None if it does not exist."""
    if place.is_versioned:
        with suppress(Rejected):
            found = probe.client.read(place.api_path("metadata"))
            return found.data if found else None
    # The engine has no metadata, or the read was rejected. The listing of the folder can still show the name.
    folder, _, name = place.key.rpartition("/")
    names = _names(probe, place, folder)
    if name in names:
        return {}
    # A policy can limit the length of a listing. If names follow the last listed one, the secret may be among them.
    more = probe.client.list_names(place._replace(key=folder).api_path("metadata"), {"after": max(names, default="")})
    if not more:
        return None
    further_names = set((more.data or {}).get("keys") or ()).difference(names)
    return {} if further_names else None


def missing_advice(place: KvPath, version: int, probe: Probe) -> str:
    """Return a further line for "No value found", or "". `version` is the requested one, or 0 for the newest."""
    with suppress(Rejected):
        if _names(probe, place, place.key) and not version:
            return "\nThis is a folder; `conclave kv list` shows its names."
    if version and (metadata := _metadata(probe, place)):
        return f"\nIt has no version {version}; the newest is {metadata.get('current_version')}."
    return _nearest_path(probe, place)


def _nearest_path(probe: Probe, place: KvPath) -> str:
    """Suggest a path that differs in one name, or return "". That name is in the deepest folder of the path that exists.

    For `shop/prdo/db`, the folder `shop/prdo` is empty, but `shop` has `prod/`. So the suggestion is `shop/prod/db`.
    """
    segments = place.key.split("/")
    with suppress(CommandError):
        for depth in reversed(range(len(segments))):
            folder = "/".join(segments[:depth])
            names = [name.rstrip("/") for name in _names(probe, place, folder)]
            if not names:
                continue
            if segments[depth] in names:
                break
            near = nearest(segments[depth], names)
            if not near:
                break
            segments[depth] = near
            return did_you_mean(place.shown, ["/".join([place.mount, *segments])])
    return ""


def _names(probe: Probe, place: KvPath, folder: str) -> list[str]:
    return probe.names(place._replace(key=folder).api_path("metadata"))
