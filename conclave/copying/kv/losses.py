"""Names what a secret loses when an import, copy or move overwrites it: keys and metadata, but never a value. Pure.

The *target* is the secret that is overwritten. Its *upkeep* is the part of its metadata that only Conclave has: `owner`,
`expire_time`, `rotation_period` and `generate`.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from conclave.copying.kv.comparison import MARK
from conclave.copying.kv.differences import Difference, values_of
from conclave.copying.kv.model import Metadata, Secret
from conclave.formats.durations import parse_seconds
from conclave.formats.typed_json import Raw

_DELETING: Final = ("max_versions", "delete_version_after")
"""The settings that make a server delete versions. So a target can lose something by getting one of them."""


def losses(found: Secret, data: Raw, metadata: Metadata | None, *, keeps_upkeep: bool = True) -> list[str]:
    """Return a sentence for each kind of loss.

    Args:
        found: the target.
        data: its new current data; empty if the new version is deleted or destroyed.
        metadata: its new metadata; None if it keeps its own.
        keeps_upkeep: whether the target keeps each field of its upkeep that `metadata` does not set.
    """
    keys = Difference(path="", left=values_of(found.current_data), right=values_of(data)).keys()
    removed_keys = [f'"{key}"' for key, change in keys if change == "removed"]
    changed_keys = [f'"{key}"' for key, change in keys if change == "changed"]
    sentences = [*_named("loses these keys", removed_keys), *_named("gets other values for these keys", changed_keys)]
    if found.metadata is None or metadata is None:
        return sentences
    before = _entries(found.metadata)
    after = _entries(metadata)
    if keeps_upkeep:
        after = found.metadata.upkeep() | after
    removed = [name for name in before if name not in after]
    changed = [name for name in before if name in after and after[name] != before[name]]
    added_deleting = [name for name in _DELETING if name in after and name not in before]
    return [
        *sentences,
        *_named("loses this metadata", removed),
        *_named("gets other values for this metadata", changed),
        *_named("gets these settings, which delete its versions", added_deleting),
    ]


def metadata_names(metadata: Metadata) -> list[str]:
    """Return the name of each piece of metadata that is set."""
    return list(_entries(metadata))


def _entries(metadata: Metadata) -> dict[str, Any]:
    """Return each piece of metadata that is set, by its name in messages."""
    settings = {
        "max_versions": metadata.max_versions,
        "cas_required": metadata.cas_required,
        "delete_version_after": parse_seconds(metadata.delete_version_after),
        "metadata_cas_required": metadata.metadata_cas_required,
    }
    # `MARK` is not the user's: an unfinished import has left it (see `comparison.py`).
    custom = {f'custom_metadata "{name}"': value for name, value in metadata.custom_metadata.items() if name != MARK}
    return {name: value for name, value in settings.items() if value} | metadata.upkeep() | custom


def _named(effect: str, names: Sequence[str]) -> Iterator[str]:
    if names:
        yield f"The target {effect}: {', '.join(names)}."
