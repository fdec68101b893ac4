"""The transit engine, assembled from its groups of operations.

A *guard* is a rule of a policy that restricts: a `deny`, a rule for parameters, or a control group. Most of this file makes
guards hold at every route to a key version. For example, a `deny` on `export/encryption-key/orders/3` would be useless if the
client could get version 3 by exporting the whole key, by asking for `latest`, or through a backup or `byok-export`. So
`Transit.same_routes` links these routes, and `Transit.other_names` lists the versions that a request reveals. The core then
checks the guards at the path of each one. A *folder* is such a path without its version: `export/encryption-key/orders/`.

`sdk/engine/base.py` explains the class attributes of `Transit`.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, override

from msgspec import structs

from conclave.engines.transit.agreement import AgreementOperations
from conclave.engines.transit.backups import Backup, BackupOperations, name_in_backup
from conclave.engines.transit.certificates import CertificateOperations
from conclave.engines.transit.crypt import CryptOperations
from conclave.engines.transit.exports import ExportOperations
from conclave.engines.transit.external import references
from conclave.engines.transit.imports import ImportOperations
from conclave.engines.transit.keys import KeyOperations
from conclave.engines.transit.keyset import GRANTABLE, Key, KeyVersion, find
from conclave.engines.transit.rotation import RotationOperations
from conclave.engines.transit.sign import Hmac, Sign, SignOperations
from conclave.sdk import Context, MountContext, Spelling, Storage
from conclave.sdk.engine import Match
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import decode_fields

RULED_VERSIONS_MAX: Final = 200
"""The most versions of a key that the client's policies may treat differently, in a request for the whole key.

The path of each is matched against the policies, and no other request runs meanwhile.
"""
_EXPORTS: Final = ("export/{_kind}/{name}", "export/{_kind}/{name}/{version}")
"""The routes of an export. The `_` marks a placeholder that does not name the key; a backup or `byok-export` has no kind."""


def _secret_of(version: KeyVersion) -> bytes:
    """Return the secret that is lost if a restore removes this version.

    An external key stays in an HSM or another server, so a restore cannot lose it. But the version's `hmac_key` is passed to
    `ExternalKey.encrypt` as the `owner`, and a plaintext with the form of an unseal key decrypts only with the same owner.
    """
    return version.hmac_key if version.external_ref else version.key


def _version_in_path(text: str) -> str:
    """Return a version without its "v" and its leading zeros."""
    found = re.fullmatch(r"v?0*([0-9]{1,9}|latest)", text)
    return found[1] if found else text


def _judged_versions(ctx: MountContext, key: Key, folder: str) -> list[str]:
    """Return one of each set of versions that the rules for a folder treat alike; a key may have thousands."""
    ruled = ctx.names_in_rules(folder)
    named = set(map(_version_in_path, ruled))
    prefixes = {_version_in_path(each.removesuffix("*")) for each in ruled if each.endswith("*")}
    # A version that a rule names is a set of its own. The others are alike if the same wildcards match them: with
    # rules for "12" and "1*", the sets are {12}, {1, 10, 11, 13, ...} and {2, 3, ...}.
    version_by_rules: dict[str | tuple[str, ...], str] = {}
    for version in map(str, key.usable_versions()):
        if version in named:
            version_by_rules[version] = version
        else:
            starts = (version[:end] for end in range(1, len(version) + 1))
            matching_prefixes = tuple(start for start in starts if start in prefixes)
            version_by_rules[matching_prefixes] = version
    if len(version_by_rules) > RULED_VERSIONS_MAX:
        raise InvalidRequest(
            f"the policies tell more than {RULED_VERSIONS_MAX} versions of this key apart; export one version at a time"
        )
    return ["latest", *version_by_rules.values()]


def _version_folders(key: Key, name: str, path: str, values: Mapping[str, str]) -> list[tuple[dict[str, str], str]]:
    """Return the folders of the key versions that a request reveals, as pairs of (values of placeholders, folder)."""
    if "kind" in values:
        kinds = [values["kind"]]
    else:  # A backup or a `byok-export` names no kind, so it counts as an export of each kind that the key has.
        has_kind = {"encryption-key": key.kind.encrypts, "signing-key": key.kind.signs, "hmac-key": True}
        kinds = [kind for kind in has_kind if has_kind[kind]]
    folders = []
    for kind in kinds:
        # The patterns of `same_routes` have two names each for the key and for the kind.
        placeholders = {"name": name, "source": name, "kind": kind, "_kind": kind}
        folders.append((placeholders, f"export/{kind}/{name}/"))
    is_byok_export = "source" in values
    if is_byok_export:
        folders.append((dict(values), f"{path}/"))
    return folders


def _revealed_versions(ctx: MountContext, key: Key, folder: str, requested: str | None) -> Sequence[str]:
    """Return the versions by which the rules for a folder judge a request; `requested` is None for the whole key."""
    if requested is None:
        return _judged_versions(ctx, key, folder)
    names_of_latest = ("latest", str(key.latest_version))
    if requested in names_of_latest:
        return names_of_latest
    return [requested]


def _replaced_key(ctx: Context) -> Key | None:
    """Return the key that a request to `restore` would replace. It must not change while the request waits for approval."""
    body, _ = decode_fields(Backup, ctx.request)
    name = body.name or name_in_backup(ctx.request)
    return find(ctx, name) if name and "/" not in name else None


def _settings_of(ctx: Context, name: str) -> object:
    """Return the state of a key that must not change while a write to it waits for approval.

    A rotation in the meantime is harmless, so the newer versions are left out. The oldest version is included, because it
    tells the key from one that was deleted and created again under the same name.
    """
    key = find(ctx, name)
    if key is None:
        return None
    return (structs.replace(key, versions={}, latest_version=0), key.versions[min(key.versions)])


class Transit(
    KeyOperations,
    RotationOperations,
    ImportOperations,
    AgreementOperations,
    ExportOperations,
    BackupOperations,
    CertificateOperations,
    CryptOperations,
    SignOperations,
):
    """Encryption, signatures and hashes with keys that never leave the server."""

    type = "transit"
    grantable = (GRANTABLE,)
    using_routes = (
        *((f"{verb}/{{name}}", f"{verb}/{{name}}/{{algorithm}}") for verb in ("sign", "verify", "hmac")),
        ("hash", "hash/{algorithm}"),
    )
    same_routes = (
        *using_routes,
        ("restore", "restore/{name}"),
        # A path belongs to the first group that matches it. So the guards of `export` hold for `backup` and `byok-export`,
        # but their guards do not hold for an export.
        ("export/{kind}/{name}", "export/{kind}/{name}/{version}"),
        ("backup/{name}", *_EXPORTS),
        ("byok-export/{destination}/{source}", "byok-export/{destination}/{source}/{version}", *_EXPORTS),
    )
    subjects = (
        Subject("restore", _replaced_key),
        Subject("restore/{name}", find),
        *(
            Subject(f"keys/{{name}}/{verb}", _settings_of)
            for verb in ("config", "rotate", "trim", "soft-delete", "csr")
        ),
    )
    spellings = tuple(
        Spelling(f"{start}/{{version}}", _version_in_path, keeps_typed=True)
        for start in ("export/{kind}/{name}", "byok-export/{destination}/{source}")
    )
    # A restore of the cluster's backup reports the key versions that it removes, and the retired ones that work again.
    compared = (
        Compared(
            Loss.KEY_VERSIONS,
            "key/",
            Key,
            values=lambda key: [_secret_of(version) for version in key.versions.values()],
            name=lambda name, _: f"keys/{name}",
        ),
        Compared(
            Loss.RETIRED_KEYS,
            "key/",
            Key,
            values=lambda key: [
                _secret_of(version)
                for number, version in key.versions.items()
                if number >= key.min_decryption_version and not key.is_soft_deleted
            ],
            name=lambda name, _: f"keys/{name}",
        ),
    )
    snapshot_reads = ("config/*", "keys*")
    unlisted = ("restore/",)
    importer = "conclave.engines.transit.importing:TransitImporter"

    @override
    def unused_fields(self, ctx: Context, route: Match, body: Any) -> Iterable[str]:
        # `batch_input` is undecoded JSON. Its items replace the request's own fields, but `sign` and `hmac` still use the
        # request's `key_version`.
        is_batch = bytes(getattr(body, "batch_input", b"")) not in (b"", b"null")
        if is_batch:
            yield from ("plaintext", "ciphertext", "input", "signature", "hmac", "context", "associated_data")
            if not isinstance(body, Sign | Hmac):
                yield "key_version"

    @override
    def external_keys(self, storage: Storage) -> Iterable[str]:
        return references(storage)

    @override
    def other_names(self, ctx: MountContext, path: str, values: Mapping[str, str]) -> Iterable[Mapping[str, str]]:
        """Return the values of placeholders for the further paths whose guards must hold for a request.

        For a restore without a name, that is the name in its backup. For an export or a backup, it is each revealed version.
        """
        if path == "restore" and "name" not in values:
            return [{"name": name_in_backup(ctx.request)}]
        if not path.startswith(("export/", "byok-export/", "backup/")):
            return ()
        name = values.get("source") or values.get("name", "")
        key = find(ctx, name)
        if key is None:
            return ()
        return [
            {**placeholders, "version": version}
            for placeholders, folder in _version_folders(key, name, path, values)
            for version in _revealed_versions(ctx, key, folder, values.get("version"))
        ]


__all__ = ["Transit"]
