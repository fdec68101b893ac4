"""The special cases of an import from a running server, the *source*, into the *target*.

The import reads each object through the source's API, and writes it to the target. `kinds.py` derives from an engine's
declarations how to do that for each *kind* of object, such as roles. This file adds what the declarations cannot tell:

* `LEFTOVERS`: objects that cannot be copied, and so stay behind. The report names each, with a reason and a remedy.
* `_ADJUSTMENTS`: kinds that need more than a plain read and write. A `_read_…` function returns an object of either server
  in the form of a write. A `_prepare_…` function changes the source's object in place, or adds to its report (`outcome`).
"""

import json
import secrets
from typing import Any, Final, NamedTuple

from msgspec import structs

from conclave.copying.outcome import Outcome
from conclave.copying.remote import Remote
from conclave.formats.durations import NANOSECONDS
from conclave.methods.jwt.public_issuers import binds_owner
from conclave.methods.jwt.roles import Role
from conclave.migration.live import databases
from conclave.migration.live.kinds import Fields, Kind, declared_kinds
from conclave.sdk.engine import Engine
from conclave.sdk.fields.root_rotation import SCHEDULE_FIELDS


class Leftover(NamedTuple):
    """Objects that are only reported. Their `path` is a folder if it ends in a slash."""

    path: str
    reason: str
    remedy: str


OR_SNAPSHOT: Final = "or import a snapshot instead."
_NO_KEY: Final = "The API does not return private keys."
_ROTATES: Final = "Creating it would change the account's password while the source still manages it."
_AFTER_SWITCH: Final = f"Create it after the source has stopped, {OR_SNAPSHOT}"
_NO_TOKEN: Final = Leftover("config/access", "The API does not return its token.", f"Write it again, {OR_SNAPSHOT}")
_NO_CEL: Final = ("Conclave has no CEL roles.", "Write an ordinary role with the same restrictions.")  # reason, remedy
LEFTOVERS: Final = {
    "aws": [
        Leftover("config/root", "The API does not return the secret key.", f"Write it again, {OR_SNAPSHOT}"),
        Leftover("static-roles/", "Creating it would replace a key that the source still manages.", _AFTER_SWITCH),
    ],
    "azure": [
        Leftover(
            "roles/",
            "Writing it needs the mount's client secret, and persist_app would create a second application.",
            f"Write it after client_secret, {OR_SNAPSHOT}",
        )
    ],
    "cert": [Leftover("crls/", "The API does not return a CRL itself.", "Write it, and run the command again.")],
    "consul": [_NO_TOKEN],
    "database": [Leftover("static-roles/", _ROTATES, _AFTER_SWITCH)],
    "gcp": [
        Leftover(folder, "Writing it needs the credentials, and may change Google's accounts.", _AFTER_SWITCH)
        for folder in ("roleset/", "static-account/", "impersonated-account/")
    ],
    "jwt": [Leftover("cel/role/", *_NO_CEL)],
    "oidc": [Leftover("cel/role/", *_NO_CEL)],
    "kubernetes-signer": [
        Leftover("config", _NO_KEY, "Write it again for a new key, and add the source's public keys as external ones."),
        Leftover("external-keys/", "A copy would start their ttl again.", "Write those that are still needed."),
    ],
    "ldap": [Leftover("static-role/", _ROTATES, _AFTER_SWITCH), Leftover("library/", _ROTATES, _AFTER_SWITCH)],
    "nomad": [_NO_TOKEN],
    "pki": [
        Leftover(
            "issuers/",
            f"{_NO_KEY} The mount's keys, certificates, revocations and ACME accounts stay behind with it.",
            f"Import the CA from your own copy or create a new one, {OR_SNAPSHOT}",
        ),
        Leftover("cel/roles/", *_NO_CEL),
    ],
    "rabbitmq": [Leftover("config/connection", "The API does not return the connection.", "Write it again.")],
    "ssh": [Leftover("config/ca", _NO_KEY, f"Write the CA from your own copy or trust a new one, {OR_SNAPSHOT}")],
    "totp": [Leftover("keys/", "The API does not return the key.", f"Enrol it again, {OR_SNAPSHOT}")],
    "transit": [
        Leftover(
            "keys/",
            "Keys are not copied, so the target cannot decrypt the source's ciphertexts.",
            f"Use backup/ and restore/ if the key allows it, or encrypt the data again, {OR_SNAPSHOT}",
        )
    ],
}
"""By the type of the engine or method."""

_NOT_COPIED: Final = {
    "pki": ("config/issuers", "config/keys", "acme/mgmt/account/keyid"),
    "ssh": ("config/issuers",),
    "transit": ("cache-config",),
}
"""Paths that are neither copied nor reported: they only name objects that stay behind, or have no effect."""
_ACCOUNTED_FOR: Final = {"identity": ("mfa/method",), "token": ("accessors",)}
"""Other steps copy or report the objects in these listings."""
_WITH_LEFTOVERS: Final = {"pki": ("certs", "keys"), "ssh": ("issuers",)}
"""Listings that need no entry of their own if the report says that the mount's CA stays behind."""
# Omitting a field of these is safe, because leaving out the whole object would be no more restrictive.
_DIVISIBLE: Final = frozenset(
    {
        *((engine, "config") for engine in ("cert", "kv")),
        *((engine, "config/lease") for engine in ("aws", "nomad", "rabbitmq")),
        *(("pki", f"config/{name}") for name in ("cluster", "crl", "urls")),
        ("transit", "config/keys"),
    }
)
"""Settings that may be copied without some of their fields, as pairs of a type and a path; see `Kind.is_divisible`."""


RESTRICTED_BY_SETTINGS: Final = frozenset({"aws"})
"""Auth methods whose roles work without the mount's settings, but then admit more. The settings are copied first."""


def kinds_of(engine: type[Engine]) -> dict[str, Kind]:
    """Return the kinds of objects that are copied from a mount, by their paths."""
    not_copied = {
        *_NOT_COPIED.get(engine.type, ()),
        *(each.path.rstrip("/") for each in LEFTOVERS.get(engine.type, ())),
    }
    kinds = {}
    for path, kind in declared_kinds(engine).items():
        if path not in not_copied:
            adjustments = _ADJUSTMENTS.get((engine.type, path), {})
            kinds[path] = structs.replace(kind, is_divisible=(engine.type, path) in _DIVISIBLE, **adjustments)
    return kinds


def known_paths(engine: type[Engine], *, has_leftovers: bool = False) -> list[str]:
    """Return the paths of a mount whose objects are copied or reported, or have no effect.

    The caller reports objects at other paths as unknown. `has_leftovers` tells whether it has reported any `LEFTOVERS` here.
    """
    tables = (_NOT_COPIED, _ACCOUNTED_FOR, _WITH_LEFTOVERS if has_leftovers else {})
    leftovers = [each.path for each in LEFTOVERS.get(engine.type, ())]
    return [*declared_kinds(engine), *leftovers, *(path for table in tables for path in table.get(engine.type, ()))]


def _read_approle(remote: Remote, path: str) -> Fields | None:
    role = remote.fields(path)
    if not role:
        return role
    return role | (remote.fields(f"{path}/role-id") or {})


def _prepare_approle(role: Fields, outcome: Outcome) -> None:
    if role.get("bind_secret_id"):
        outcome.skip("The API does not return its secret ids.", f"Give its clients new ones, {OR_SNAPSHOT}")


def _prepare_aws_client(config: Fields, outcome: Outcome) -> None:
    """Leave out what cannot be written, so that the server's id is copied in any case."""
    if config.pop("access_key", ""):
        remedy = "Write access_key and secret_key to the target, and run the command again."
        outcome.skip("It is copied without its access key, whose secret the API does not return.", remedy)
    unsupported = ("role_arn", "identity_token_audience", "identity_token_ttl", *SCHEDULE_FIELDS)
    dropped = [name for name in unsupported if config.get(name)]
    for name in unsupported:
        config.pop(name, None)
    if dropped:
        outcome.note(f"These settings are not copied: {', '.join(dropped)}.")


def _prepare_aws_role(_role: Fields, outcome: Outcome) -> None:
    remedy = f"If iam_alias is role_id, give the entity's alias that name, {OR_SNAPSHOT}"
    outcome.note("It gets a new role_id.", remedy)


def _read_azure_config(remote: Remote, path: str) -> Fields | None:
    config = remote.fields(path)
    if not config:
        return config
    delays = ("retry_delay", "max_retry_delay")  # They are read in nanoseconds, and written in seconds.
    return config | {name: config[name] // NANOSECONDS for name in delays if config.get(name)}


def _read_rabbitmq_role(remote: Remote, path: str) -> Fields | None:
    role = remote.fields(path)
    if not role:
        return role
    return {name: _as_json_text(each) if isinstance(each, dict) else each for name, each in role.items()}


def _as_json_text(value: Fields) -> str:
    return json.dumps(value, sort_keys=True) if value else ""


def _read_github_map(remote: Remote, path: str) -> Fields | None:
    return remote.fields(path) or None  # A missing one has the status 200.


def _read_gcp_role(remote: Remote, path: str) -> Fields | None:
    role = remote.fields(path)
    if role and role.get("bound_labels"):
        role["bound_labels"] = sorted(f"{key}:{value}" for key, value in role["bound_labels"].items())
    return role


def _prepare_gcp_role(role: Fields, outcome: Outcome) -> None:
    names_accounts = role.get("bound_service_accounts") not in (None, [], ["*"])
    # Conclave accepts a gce role without projects and accounts only with `allow_strangers`. With it, the role admits the same
    # logins as on the source, and `conclave report` lists it.
    if role.get("type") == "gce" and not role.get("bound_projects") and not names_accounts:
        role["allow_strangers"] = True
    outcome.note("It gets a new role_id.", "Rename the entity alias that has the old one, if there is any.")


def _read_provider(remote: Remote, path: str) -> Fields | None:
    provider = remote.fields(path)
    if not provider:
        return provider
    return provider | {"issuer": None}  # A read does not show whether the issuer is the default one.


def _prepare_provider(_provider: Fields, outcome: Outcome) -> None:
    if not outcome.path.endswith("/default"):
        outcome.note("Its issuer has the target's address.", "Set `issuer` if its clients expect another.")


def _prepare_client(_client: Fields, outcome: Outcome) -> None:
    remedy = "Give both to the application, and update allowed_client_ids of its key and provider."
    outcome.note("It gets a new client_id and client_secret.", remedy)


def _prepare_jwt_role(role: Fields, _outcome: Outcome) -> None:
    if role.get("callback_mode") == "client":  # OpenBao's default, and what Conclave does
        del role["callback_mode"]
    # Conclave has two safeguards that the source lacks. They are turned off where they could apply, so that the role admits
    # the same logins as on the source. `conclave report` lists the role if that is unsafe.
    bound = role.get("bound_claims") or {}
    if role.get("user_claim") != "sub" or any(name.endswith("email") for name in bound):
        role["allow_unverified_email"] = True
    bindings = Role(
        bound_subject=role.get("bound_subject") or "",
        bound_claims=bound,
        bound_claims_type=role.get("bound_claims_type") or "string",
    )
    if not binds_owner(bindings):
        role["allow_strangers"] = True


def _prepare_radius_config(config: Fields, _outcome: Outcome) -> None:
    config.setdefault("require_message_authenticator", False)  # Vault has no such setting.


def _prepare_certificate_role(role: Fields, outcome: Outcome) -> None:
    if role.get("signature_bits") == 0:  # the default, which Conclave shows as a number
        del role["signature_bits"]
    if (issuer := role.get("issuer_ref")) not in (None, "", "default"):
        outcome.note(f"It needs the issuer {issuer}, which stays behind.", "Create it, or change issuer_ref.")


def _prepare_pki_role(role: Fields, outcome: Outcome) -> None:
    role["not_after_bound"] = role.get("not_after_bound") or "permit"  # Vault has no such setting.
    _prepare_certificate_role(role, outcome)


_JWT: Final[dict[str, dict[str, Any]]] = {
    "config": {"described": frozenset({"status"})},
    "role": {"prepare": _prepare_jwt_role},
}
# By the type of the engine or method, and the path of the kind: the attributes of `Kind` that are replaced. Besides `read`
# and `prepare`, these are:
#
#   described      names in a read that only describe the object; they are neither written nor compared
#   derived        names in a read that the server computes during a write; the target must arrive at the source's values
#   options        returns further fields for the write; it gets the target's object, or None
#   consequence    what the report says if the object is left out
_ADJUSTMENTS: Final[dict[tuple[str, str], dict[str, Any]]] = {
    ("approle", "role"): {"read": _read_approle, "prepare": _prepare_approle},
    ("aws", "config/client"): {"prepare": _prepare_aws_client},
    # A write resolves the names of the bound IAM principals to ids. These are `derived`, and so must come out as on the
    # source: with other ids, the same names would admit other users and roles.
    ("aws", "role"): {
        "prepare": _prepare_aws_role,
        "described": frozenset({"role_id"}),
        "derived": ("bound_iam_principal_id",),
    },
    ("azure", "config"): {"read": _read_azure_config, "described": frozenset({"root_password_expiration_date"})},
    # The API does not return a connection's password, so the target cannot verify the connection yet.
    ("database", "config"): {
        "read": databases.read_connection,
        "prepare": databases.prepare_connection,
        "options": lambda _: {"verify_connection": False},
    },
    ("database", "roles"): {"read": databases.read_role},
    **{
        ("github", path): {"read": _read_github_map, "described": frozenset({"key"})}
        for path in ("map/teams", "map/users")
    },
    ("gcp", "config"): {"described": frozenset({"client_email", "client_id", "private_key_id", "project_id"})},
    ("gcp", "role"): {"read": _read_gcp_role, "prepare": _prepare_gcp_role, "described": frozenset({"role_id"})},
    ("identity", "oidc/client"): {"prepare": _prepare_client, "described": frozenset({"client_id", "client_secret"})},
    ("identity", "oidc/provider"): {"read": _read_provider, "prepare": _prepare_provider},
    **{(method, path): changes for method in ("jwt", "oidc") for path, changes in _JWT.items()},
    ("kv", "config"): {
        "consequence": "With the defaults, a write needs no cas, and removes all but 10 versions of its secret.",
    },
    ("ldap", "config"): {"described": frozenset({"last_bind_password_rotation"})},
    ("pki", "roles"): {"prepare": _prepare_pki_role},
    ("rabbitmq", "roles"): {"read": _read_rabbitmq_role},
    ("ssh", "roles"): {"prepare": _prepare_certificate_role},
    # The API does not return these two secrets, so they get random values that nobody knows. The other settings are kept,
    # but no login succeeds yet.
    ("radius", "config"): {
        "prepare": _prepare_radius_config,
        "options": lambda _: {"secret": secrets.token_urlsafe(32)},
    },
    ("userpass", "users"): {"options": lambda _: {"password": secrets.token_urlsafe(32)}},
}
