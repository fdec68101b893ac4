"""Describes this node's seal to a new machine that joins the cluster with an invitation (`setup/invitation.py`).

The new machine needs the same seal in its configuration. It is told where the seal's key is, but gets no credential that
would let it use that key. Of the secret settings it learns only the names, and the operator must supply their values.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from conclave.config.seals import PluginSeal, Seal, ShamirSeal, TransitSeal
from conclave.formats.pem import certificates
from conclave.formats.text import TextError, read_file

PUBLIC: Final = {
    "static": "current_key_id previous_key_id",
    "transit": "address mount_path key_name key_id_prefix namespace disable_renewal tls_server_name tls_skip_verify",
    "pkcs11": "lib slot token_label key_label key_id mechanism rsa_oaep_hash",
    "awskms": "kms_key_id region endpoint shared_creds_profile",
    "gcpckms": "project region key_ring crypto_key endpoint",
    "azurekeyvault": "vault_name key_name tenant_id client_id environment resource endpoint authority_host",
}
"""The settings that may be sent, by the type of the seal. All other settings count as secret, also those of plugins."""


def describe_seal(seals: Sequence[Seal]) -> dict[str, Any]:
    """Return the response's fields about the enabled seal. It may read a file.

    `seal_settings` has the public settings, `seal_files` the content of public files by setting, and `seal_secrets` the names
    of the settings that are left out.
    """
    seal = next((each for each in seals if not each.disabled), ShamirSeal())
    given = _given(seal)
    allowed = PUBLIC.get(seal.type, "").split()
    public = {name: value for name, value in given.items() if name in allowed and not _may_hold_login(value)}
    files = {}
    if isinstance(seal, TransitSeal) and seal.tls_ca_cert:
        with suppress(TextError):  # An unreadable file ends up in `secrets`, so the operator must supply it.
            files["tls_ca_cert"] = certificates(read_file(Path(seal.tls_ca_cert)), "tls_ca_cert")
    secrets = [name for name in given if name not in public and name not in files]
    return {"seal_type": seal.type, "seal_settings": public, "seal_files": files, "seal_secrets": secrets}


def _given(seal: Seal) -> dict[str, str]:
    """Return the settings that differ from their defaults, as text."""
    if isinstance(seal, PluginSeal):
        return dict(seal.settings)
    given: dict[str, str] = {}
    for field, value in zip(structs.fields(seal), structs.astuple(seal), strict=True):
        if field.name == "generate_key":  # A new member needs the existing key.
            continue
        if value != field.default:
            given[field.encode_name] = str(value).lower() if isinstance(value, bool) else value
    return given


def _may_hold_login(value: str) -> bool:
    """Tell whether a value looks like a URL with a password or a query."""
    return "@" in value or "?" in value
