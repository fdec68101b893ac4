"""Decides where a moved secret's versions go in the target's history, and whether they have arrived. Pure.

A server without `sys/move-secret` cannot move a secret itself, so the client writes the versions one by one, and may be
interrupted. This needs a source without deleted versions.

The versions keep their numbers if the target is empty or has their beginning. Otherwise they follow the target's versions,
so that neither secret loses one: if the target has two versions of its own, the source's 1 to 3 become 3 to 5.

Here, `secret` is the source's secret, `found` is the target's, and `wanted` is the history that the target must have in the
end. `comparison.py` explains the *mark* of an interrupted import, and the *placeholders* of versions without data.
"""

from dataclasses import replace

from conclave.copying.kv import comparison
from conclave.copying.kv.comparison import MARK, Relation, first_marked_version
from conclave.copying.kv.model import Metadata, Secret


def marked(found: Secret, first: int) -> Secret:
    """Return `found` with the mark of an import that began at version `first`, so that a `Writer` continues its history."""
    return replace(found, metadata=Metadata(custom_metadata={MARK: str(first)}))


def continued(secret: Secret, found: Secret) -> Secret | None:
    """Return the wanted history, if the target already has its beginning or all of it; otherwise None."""
    # An earlier run may have kept the numbers, or appended the versions. If it was interrupted, the mark tells where it
    # began to append. If it has finished, they are the target's newest versions. A start below 1 rules its case out.
    start_if_interrupted = first_marked_version(found)
    start_if_finished = found.current_version + 1 - len(_carried(secret).versions)
    starts = (start_if_interrupted, start_if_finished)
    candidates = (secret, *(appended(secret, found, start) for start in starts if start > 0))
    return next((each for each in candidates if _begins(each, found)), None)


def appended(secret: Secret, found: Secret, start: int) -> Secret:
    """Return the target's versions below `start`, followed by the secret's."""
    added = [replace(each, version=number) for number, each in enumerate(_carried(secret).versions, start)]
    # The writer leaves the target's own versions alone. The deleted ones count as destroyed here, because the writer
    # must not report them as lost.
    own = [replace(each, destroyed=not each.data) for each in found.versions if each.version < start]
    return replace(secret, versions=[*own, *added])


def is_complete(wanted: Secret, found: Secret) -> bool:
    """Tell whether the target has all versions, in the same states, and the metadata."""
    is_finished = found.current_version == wanted.current_version and comparison.has_same_metadata(wanted, found)
    return is_finished and _begins(wanted, found)


def _carried(secret: Secret) -> Secret:
    """Return the secret with the versions that are appended: the newest one, and the older ones that have data."""
    # A destroyed older version would be written as a placeholder, which applications that read the target would get.
    older = [each for each in secret.versions[:-1] if each.data]
    return replace(secret, versions=[*older, *secret.versions[-1:]])


def _begins(wanted: Secret, found: Secret) -> bool:
    """Tell whether the target's versions are the beginning of the wanted history, or all of it, whatever its metadata."""
    # A mark makes `relation` ignore the metadata. A new one points past the newest version, so none counts as a placeholder.
    first = first_marked_version(found) or found.current_version + 1
    # This time is before all times of deletion, so each wanted version with data must have that data on the target.
    now_seconds = float("-inf")
    relation = comparison.relation(wanted, marked(found, first), now_seconds, comparison.is_same_data)
    return relation is not Relation.DIFFERENT
