"""The setbacks of a restore, a failback or a promotion, as data and as warnings. Pure.

A *setback* is a change that is undone, such as the revocation of a token. A report has names and numbers, but no secret
value. Its wording depends on what is known about the two states, so there are four tables of sentences:

    CERTAIN     the usual case: the snapshot is taken to be the older state
    DIVERGED    each state may have writes that the other lacks
    CONTINUED   the snapshot has every write of the live state
    POSSIBLE    after a promotion, which cannot see the lost writes (`risks.py`)
"""

import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

from conclave.formats.text import printable
from conclave.sdk.engine.restores import Loss

NAMES_MAX: Final = 1000
"""Names of one kind in a response, which must fit into a frame to a standby."""
KIND_CHARACTERS_MAX: Final = 128_000
"""Their total length."""
NAME_CHARACTERS_MAX: Final = 256
WARNED_NAMES_MAX: Final = 20
"""Names in one warning."""
OTHER: Final = "other"
"""Stands for records without a known path, and for the paths beyond a limit."""


class Kind(StrEnum):
    """The setbacks that the core finds itself. Engines and auth methods declare theirs with a `Loss`."""

    OWN_TOKEN = "own_token"  # noqa: S105  (a kind)
    SECRETS = "secrets"
    UNDATED_SECRETS = "undated_secrets"
    RETURNING_SECRETS = "returning_secrets"
    KEPT_CREDENTIALS = "kept_credentials"
    RETURNING_CREDENTIALS = "returning_credentials"
    DELETED_CREDENTIALS = "deleted_credentials"
    POLICIES = "policies"
    REVOKED_TOKENS = "revoked_tokens"
    BATCH_TOKENS = "batch_tokens"
    KEYS = "keys"
    MEMBERSHIPS = "memberships"
    AUTHENTICATORS = "authenticators"
    ENFORCEMENTS = "enforcements"
    ROLES = "roles"
    LOCKS = "locks"
    MOUNTS = "mounts"
    DISABLED_MOUNTS = "disabled_mounts"
    NAMESPACES = "namespaces"
    DELETED_NAMESPACES = "deleted_namespaces"
    SEALED_NAMESPACES = "sealed_namespaces"
    DROPPED_LEASES = "dropped_leases"
    UNREVOKED_LEASES = "unrevoked_leases"
    RENEWED_LEASES = "renewed_leases"
    RETURNING_LEASES = "returning_leases"
    AUDIT_DEVICES = "audit_devices"
    DISABLED_AUDIT_DEVICES = "disabled_audit_devices"
    ARCHIVES = "archives"
    NOT_COMPARED = "not_compared"


# A warning is one of these sentences, a colon, and the names. The audit log hashes the names that follow " accessors: ", so a
# sentence before a list of accessors must end with that word.
CERTAIN: Final[Mapping[Kind | Loss, str]] = {
    Kind.OWN_TOKEN: "Your token stops working, so you need a token or a login of the snapshot's time; its name",
    Kind.SECRETS: "Changes of these secrets are lost",
    Kind.UNDATED_SECRETS: "These secrets get the snapshot's value; they have no dates, so it may be older or newer",
    Kind.RETURNING_SECRETS: "These secrets, or newer versions of them, come back",
    Kind.REVOKED_TOKENS: "Revoked tokens become valid again; revoke them by these accessors",
    Kind.BATCH_TOKENS: "Revoked batch tokens work again, and their keys can forge more; repeat these requests",
    Kind.KEYS: "Replaced keys or key shares work again; repeat these commands on the primary",
    Loss.REVOKED_CERTIFICATES: "Revoked certificates become valid again until they expire; repeat their revocation",
    Loss.OLD_LOGINS: "Old passwords, roles or client certificates work again; change or delete them",
    Loss.DISABLED_ENTITIES: "Disabled or deleted entities work again; disable or delete them",
    Kind.MEMBERSHIPS: "Removed members return to these groups; remove them again",
    Kind.AUTHENTICATORS: "Removed MFA authenticators of these entities work again; destroy them",
    Kind.ENFORCEMENTS: "Newer or changed MFA enforcements are lost; write them again",
    Kind.ROLES: "Deleted or changed roles return with their old settings; delete or change them again",
    Kind.LOCKS: "Locked namespaces are unlocked; lock them again",
    Loss.USED_SECRET_IDS: "Used or destroyed secret ids work again; destroy them by these accessors",
    Loss.USED_PASSWORDS: "Used or revoked one-time passwords work again; revoke their leases",
    Loss.RETIRED_KEYS: "Retired key versions or deleted keys work again; retire or delete them",
    Kind.POLICIES: "Changes of these policies are lost",
    Loss.ROOT_CREDENTIALS: "Root credentials that were rotated or set after the snapshot are lost; configure valid ones",
    Loss.STATIC_CREDENTIALS: "Static credentials that were rotated after the snapshot are lost; rotate them again",
    Kind.KEPT_CREDENTIALS: "These accounts keep their present passwords or keys, which are newer than the snapshot's",
    Kind.RETURNING_CREDENTIALS: "These accounts get the snapshot's passwords or keys, which were rotated later",
    Kind.DELETED_CREDENTIALS: (
        "These accounts come back with the snapshot's passwords or keys, which fail if they were rotated later; "
        "test them, or restore a time just before their deletion"
    ),
    Loss.KEY_VERSIONS: "Newer key versions are lost; what they encrypted or signed cannot be decrypted or verified",
    Kind.MOUNTS: "Newer mounts are removed with their data",
    Kind.DISABLED_MOUNTS: "Disabled mounts come back with their data and credentials",
    Kind.NAMESPACES: "Newer namespaces are removed with their data",
    Kind.DELETED_NAMESPACES: "Deleted namespaces come back with their data and credentials",
    Kind.DROPPED_LEASES: "Newer leases are dropped, and revoked in their external systems",
    Kind.UNREVOKED_LEASES: "Newer leases are dropped without a revocation; their secrets may stay valid",
    Kind.RENEWED_LEASES: "Renewed leases get their earlier expiry back, and are revoked then",
    Kind.RETURNING_LEASES: "These leases come back, but accounts that were revoked meanwhile do not",
    Kind.AUDIT_DEVICES: "Newer audit devices stop recording; enable them again",
    Kind.DISABLED_AUDIT_DEVICES: "Disabled audit devices come back; check their files or collectors on each node",
    Kind.ARCHIVES: "The settings of archives become the snapshot's, so backups may stop; configure them again",
    Kind.NOT_COMPARED: (
        "These parts cannot be compared with the snapshot, and their newer leases may not be revoked, "
        "nor their rotated credentials kept"
    ),
}
_SECRETS: Final = (Kind.SECRETS, Kind.UNDATED_SECRETS, Kind.RETURNING_SECRETS)
# These kinds need no caveat that the snapshot may be the newer state.
_EITHER_WAY: Final = {*_SECRETS, Kind.KEPT_CREDENTIALS, Kind.RETURNING_CREDENTIALS, Kind.RETURNING_LEASES}
# The first line puts that caveat before each sentence of `CERTAIN`. The later lines override it for some kinds.
DIVERGED: Final[Mapping[Kind | Loss, str]] = {
    **{kind: f"Unless the snapshot is newer there: {text[0].lower()}{text[1:]}" for kind, text in CERTAIN.items()},
    **{kind: CERTAIN[kind] for kind in (*_EITHER_WAY, Kind.OWN_TOKEN, Kind.NOT_COMPARED)},
    Kind.SECRETS: "The snapshot has deleted these secrets, or lacks their last changes, which are then lost",
    Kind.REVOKED_TOKENS: "Newer, renewed or revoked tokens become valid; repeat only known revocations of these accessors",
}
"""For a cluster that lacks writes, and may have accepted others since."""
CONTINUED: Final[Mapping[Kind | Loss, str]] = {kind: CERTAIN[kind] for kind in (Kind.OWN_TOKEN, Kind.RETURNING_SECRETS)}
"""For a snapshot that has every write of the live state."""
POSSIBLE: Final[Mapping[Kind | Loss, str]] = {
    Loss.ROOT_CREDENTIALS: "Root credentials that were rotated since then no longer work; test these",
    Loss.STATIC_CREDENTIALS: "Static credentials that were rotated since then are outdated; rotate these",
    Loss.KEY_VERSIONS: (
        "Key versions that were created since then are missing, and a rotation may use their numbers again; "
        "fail back before you rotate these"
    ),
    Kind.SEALED_NAMESPACES: "These namespaces are sealed; unseal them with their own key shares",
    Kind.NOT_COMPARED: "These parts could not be examined",
}
MAY_BE_NEWER: Final = (
    "The snapshot may have writes that this cluster lacks. So a token, policy, role or mount that is listed as "
    "revoked, deleted or changed may just be newer in the snapshot; check before you repeat a change."
)
# Matches the path of `identity/`, and that of any auth mount except `auth/token/`, in any namespace.
_ACCESS_PATH: Final = re.compile(r"(^|/)(auth/(?!token/$)|identity/$)")
DIFFERING: Final = "Records that differ, and are set back"
CATCHING_UP: Final = "Nothing is lost: this cluster has accepted no write since it went back. Records that catch up"


class Setbacks:
    """The number of setbacks of each kind with the first names, and the number of differing records by path.

    Args:
        sentences: for each kind, in the order of the warnings. Other kinds are left out.
        advice: follows the warnings, if there are any.

    Attributes:
        record_count: of all differing records; None if they could not be counted.
        may_be_newer: whether the snapshot may have writes that the live state has never had, or has given up.
        kept_keys: the storage keys of records that the restore takes from the live state.
        superseded: the names of live credentials that are no loss, because the snapshot has newer ones.
    """

    def __init__(self, sentences: Mapping[Kind | Loss, str], advice: Sequence[str] = ()) -> None:
        self.counts: Counter[str] = Counter()
        self.record_count: int | None = None
        self.may_be_newer = False
        self.kept_keys: set[bytes] = set()
        self.superseded: set[str] = set()
        self._sentences = sentences
        self._advice = advice
        self._names: defaultdict[str, list[str]] = defaultdict(list)  # by kind; only those within the limits
        self._characters: Counter[str] = Counter()  # the total length of the names, by kind
        self._records: Counter[str] = Counter()  # the number of differing records, by path

    def add(self, kind: Kind | Loss, name: str) -> None:
        """Count one setback, and keep its name if the limits allow that.

        If the name is a path, it must start at the root namespace. Clients choose names, so control characters are escaped.
        """
        if kind not in self._sentences:
            return
        name = printable(name)[:NAME_CHARACTERS_MAX]
        self.counts[kind.value] += 1
        self._characters[kind] += len(name)
        if self.counts[kind] <= NAMES_MAX and self._characters[kind] <= KIND_CHARACTERS_MAX:
            self._names[kind].append(name)

    def attribute(self, path: str) -> None:
        """Attribute one of the differing records to a mount or an API path."""
        path = path[:NAME_CHARACTERS_MAX]
        if path in self._records or len(self._records) < NAMES_MAX:
            self._records[path] += 1

    def names(self, kind: Kind | Loss) -> list[str]:
        return sorted(self._names[kind])

    def describe(self) -> dict[str, Any]:
        """Return the data of a response."""
        found = [{"kind": kind.value, "count": self.counts[kind], "names": names} for kind, names in self._found()]
        differences = [{"path": path, "count": count} for path, count in self._differences(NAMES_MAX)]
        return {"setbacks": found, "differences": None if self.record_count is None else differences}

    def warnings(self, *, has_differences: bool = True) -> list[str]:
        """Return a sentence for each kind.

        Args:
            has_differences: include the changed secrets and the numbers of records, which nearly every restore has.
                The numbers are always included if auth mounts or identities differ, because any such record can grant access.
        """
        sentences = []
        for kind, names in self._found():
            if has_differences or kind not in _SECRETS:
                shown = names[:WARNED_NAMES_MAX]
                more = f" and {self.counts[kind] - len(shown)} more" if self.counts[kind] > len(shown) else ""
                sentences.append(f"{self._sentences[kind]}: {', '.join(shown)}{more}")
        has_counts = has_differences or any(map(_ACCESS_PATH.search, self._records))
        if has_counts and (differences := self._differences(WARNED_NAMES_MAX)):
            start = CATCHING_UP if self._sentences is CONTINUED else DIFFERING
            sentences.append(f"{start}: {', '.join(f'{path} ({count})' for path, count in differences)}")
        doubtful_kinds = self.counts.keys() - _EITHER_WAY
        if self.may_be_newer and doubtful_kinds:
            sentences.append(MAY_BE_NEWER)
        if sentences:
            sentences.extend(self._advice)
        return sentences

    def _found(self) -> list[tuple[Kind | Loss, list[str]]]:
        return [(kind, self.names(kind)) for kind in self._sentences if self.counts[kind]]

    def _differences(self, paths_max: int) -> list[tuple[str, int]]:
        """Return the paths with the most records, each with their number. `OTHER` has the rest of `record_count`."""
        listed = sorted(self._records.most_common(paths_max))
        rest = (self.record_count or 0) - sum(count for _, count in listed)
        return [*listed, (OTHER, rest)] if rest else listed
