"""The fields of the configurations and keys of `sys/external-keys`, and their checks. Pure.

An external key stays in its *holder*: an HSM (the plugin `pkcs11`), or the transit engine of another server (`transit`). A
*configuration* (`Settings`) says how to reach a holder, and `KeySettings` names one key there. Each type has the fields of
both plugins, so the checks reject those of the other plugin.

Source: OpenBao's API page "sys/external-keys".
"""

import re
from collections.abc import Collection
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import MULTILINE, NOT_SECRET, confidential, kept_while, one_of
from conclave.system.lifecycle.external_keys.calls import KeySettings
lazy from conclave.sdk.connectors.http_client import check_address

REDACTED: Final = "(redacted)"
SETTINGS_BYTES_MAX: Final = 256 * 1024
"""Enough for a bundle of CA certificates."""
_SECRETS: Final = ("token", "pin", "tls_client_key_bytes")
_RECEIVERS: Final = {
    "token": ("address", "tls_server_name", "tls_skip_verify", "tls_ca_cert_bytes"),
    "pin": ("lib", "slot", "serial", "token_label"),
}
"""For each secret that is sent to the holder, the fields that decide who receives it."""
# By plugin, the fields of a configuration; `_KEY_FIELDS` has those of a key.
_FIELDS: Final = {
    "transit": {
        "token",
        *_RECEIVERS["token"],
        "namespace",
        "mount_path",
        "tls_client_cert_bytes",
        "tls_client_key_bytes",
    },
    "pkcs11": {"pin", *_RECEIVERS["pin"], "disable_software_encryption"},
}
_KEY_FIELDS: Final = {
    "transit": {"name", "version", "disable_prehashing"},
    "pkcs11": {"label", "id", "mechanism", "rsa_oaep_hash"},
}
_OAEP_HASHES: Final = ("sha1", "sha224", "sha256", "sha384", "sha512")
_SLOT: Final = re.compile(r"0|[1-9][0-9]{0,18}|0[xX][0-9a-fA-F]{1,16}")


class Settings(Struct, frozen=True, omit_defaults=True):
    """How to reach a holder. Stored."""

    plugin: Annotated[str, Meta(description="Required. `pkcs11` or `transit`."), one_of(*_FIELDS)] = ""
    address: Annotated[str | None, Meta(description="transit: the server; `https://127.0.0.1:8200` by default.")] = None
    token: Annotated[
        str | None,
        Meta(description="transit: a token of that server; required."),
        confidential(set_if="token"),
        kept_while(*_RECEIVERS["token"]),
    ] = None
    namespace: Annotated[str | None, Meta(description="transit: the namespace of the engine.")] = None
    mount_path: Annotated[str | None, Meta(description="transit: the path of the engine; `transit` by default.")] = None
    tls_server_name: Annotated[str | None, Meta(description="transit: the name in the server's certificate.")] = None
    tls_skip_verify: Annotated[bool | None, Meta(description="transit: accept any certificate.")] = None
    tls_ca_cert_bytes: Annotated[str | None, Meta(description="transit: the trusted CAs, as PEM."), MULTILINE] = None
    tls_client_cert_bytes: Annotated[str | None, Meta(description="transit: a client certificate."), MULTILINE] = None
    tls_client_key_bytes: Annotated[
        str | None,
        Meta(description="transit: the client certificate's key."),
        confidential(set_if="tls_client_key_bytes"),
        kept_while("tls_client_cert_bytes"),
        MULTILINE,
    ] = None
    lib: Annotated[str | None, Meta(description="pkcs11: a name in the nodes' `pkcs11_aliases`; required.")] = None
    pin: Annotated[
        str | None,
        Meta(description="pkcs11: the user's PIN."),
        confidential(set_if="pin"),
        kept_while(*_RECEIVERS["pin"]),
    ] = None
    slot: Annotated[
        str | None,
        Meta(description="pkcs11: the number of the token's slot; required without `serial` or `token_label`."),
    ] = None
    serial: Annotated[str | None, Meta(description="pkcs11: the token's serial number.")] = None
    token_label: Annotated[str | None, Meta(description="pkcs11: the token's label."), NOT_SECRET] = None
    disable_software_encryption: Annotated[
        bool | None,
        Meta(description="pkcs11: let the HSM do RSA encryption, instead of Conclave with a copy of the public key."),
    ] = None

    def __repr__(self) -> str:
        return f"Settings({self.plugin!r})"


def shown(settings: Settings | KeySettings) -> dict[str, Any]:
    """Return the fields that are set, without secrets."""
    return {name: REDACTED if name in _SECRETS else value for name, value in msgspec.to_builtins(settings).items()}


def secrets_of(settings: Settings) -> dict[str, str | None]:
    """Return the fields that reads do not show."""
    return {name: getattr(settings, name) for name in _SECRETS}


def check_settings(settings: Settings) -> None:
    """Raise `InvalidRequest` unless the fields fit their plugin."""
    _require(settings, "plugin")
    if settings.plugin not in _FIELDS:
        raise InvalidRequest('plugin must be "pkcs11" or "transit"')
    _check_fields(settings, settings.plugin, {"plugin", *_FIELDS[settings.plugin]})
    for name in _SECRETS:
        if getattr(settings, name) == REDACTED:
            raise InvalidRequest(f'"{name}" is the placeholder of a read; send the secret, or patch the other fields')
    if settings.plugin == "pkcs11":
        _require(settings, "lib")
        _require(settings, "slot", "serial", "token_label")
        if settings.slot and not _SLOT.fullmatch(settings.slot):
            raise InvalidRequest("slot must be a number, such as 1 or 0x2f")
        return

    _require(settings, "token")
    if settings.address and re.search("[@?#]", check_address(settings.address, "address")):
        raise InvalidRequest("address must have no login, query or fragment")
    if {".", ".."} & set((settings.mount_path or "").split("/")):
        raise InvalidRequest("mount_path must be the path of a transit engine")
    if bool(settings.tls_client_cert_bytes) != bool(settings.tls_client_key_bytes):
        raise InvalidRequest("set both tls_client_cert_bytes and tls_client_key_bytes, or neither")


def check_kept_secrets(old: Settings, new: Settings, sent: Settings) -> None:
    """Reject a change that would send a stored secret to another receiver.

    Otherwise, a client that cannot read the token could point `address` at its own server, and receive the token there.

    Args:
        new: the settings after the write, with the secrets that it keeps from `old`.
        sent: only the fields that the client has sent.
    """
    for secret, names in _RECEIVERS.items():
        changed = changed_fields(old, new, names)
        keeps_stored_secret = getattr(new, secret) and not getattr(sent, secret)
        if changed and keeps_stored_secret:
            raise InvalidRequest(f'send "{secret}" again when "{changed[0]}" changes')


def changed_fields(old: Struct, new: Struct, names: Collection[str]) -> list[str]:
    """Return those of the named fields that differ. A missing, an empty and a false field count as equal."""
    return [name for name in names if (getattr(old, name, None) or None) != (getattr(new, name, None) or None)]


def check_key_settings(key: KeySettings, plugin: str) -> None:
    """Raise `InvalidRequest` unless the fields fit the plugin."""
    _check_fields(key, plugin, _KEY_FIELDS[plugin])
    if plugin == "transit":
        _require(key, "name")
        _require(key, "version")
        if not re.fullmatch(r"\w[^/]*", key.name or "") or (key.version or 0) < 1:
            raise InvalidRequest("name must be the name of a transit key, and version at least 1")
        return
    try:
        if not (key.id_bytes or key.label):
            raise InvalidRequest('missing required field "label" or "id"')
    except ValueError:  # from `id_bytes`, which decodes the field `id`
        raise InvalidRequest("id must be bytes in hex, such as 0x01ab") from None
    if key.mechanism and key.mechanism_number is None:
        raise InvalidRequest("mechanism must be AES_GCM, ECDSA, EDDSA, ML_DSA, RSA_PKCS, RSA_PKCS_OAEP or RSA_PKCS_PSS")
    if key.rsa_oaep_hash and key.rsa_oaep_hash.lower() not in _OAEP_HASHES:
        raise InvalidRequest(f"rsa_oaep_hash must be one of {', '.join(_OAEP_HASHES)}")


def _require(fields: Struct, *names: str) -> None:
    """Require at least one of the named fields."""
    if not any(getattr(fields, name) for name in names):
        raise InvalidRequest("missing required field " + " or ".join(f'"{name}"' for name in names))


def _check_fields(fields: Struct, plugin: str, known: Collection[str]) -> None:
    for name in fields.__struct_fields__:
        if getattr(fields, name) and name not in known:
            raise InvalidRequest(f'the plugin "{plugin}" has no field "{name}"')
    if len(msgspec.msgpack.encode(fields)) > SETTINGS_BYTES_MAX:
        raise InvalidRequest(f"the fields have at most {SETTINGS_BYTES_MAX >> 10} KiB together")
