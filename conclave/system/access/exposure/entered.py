"""Finds the credentials that a leaving person has entered outside kv: other users' logins, and the accounts of mounts. Pure.

For example, somebody who has configured a database mount knows its password without ever reading it. No read returns such a
value, so nothing shows whether it has been replaced. `mounts.py` calls this for the person's requests in the audit logs, each
of which is a `Row`. In the advice, "they" is that person.
"""

import re
from typing import Final, NamedTuple

from conclave.audit_logs.search.fingerprints import fingerprints
from conclave.audit_logs.search.query import Row


class Entry(NamedTuple):
    """A kind of write that sets a credential if it has one of the `fields`.

    `path` is a regular expression for the path within a mount of one of the `engines`. Its paths must also match `SETTINGS`
    in `audit_logs/search/fingerprints.py`, so that the search notes which fields such a write has.
    """

    engines: tuple[str, ...]
    path: str
    fields: tuple[str, ...]
    advice: str


_ACCOUNT: Final = "they entered the credentials of an account; replace those where they are accepted, and here"
_ENTRIES: Final = (
    Entry(
        ("userpass",),
        r"users/[^/]+(?:/password)?",
        ("password", "password_hash"),
        "they set this user's password; reset it, or delete the user",
    ),
    Entry(
        ("cert",),
        r"certs/.+",
        ("certificate",),
        "they trusted this certificate; if they may have its key, replace it",
    ),
    Entry(
        ("jwt", "oidc"),
        r"config",
        ("jwt_validation_pubkeys",),
        "they trusted these public keys; if they may have a private key, replace it",
    ),
    Entry(("aws",), r"config/(?:root|client)", ("secret_key",), _ACCOUNT),
    Entry(("azure",), r"config", ("client_secret",), _ACCOUNT),
    Entry(("consul", "nomad"), r"config/access", ("token", "client_key"), _ACCOUNT),
    Entry(
        ("database",),
        r"config/.+",
        ("password", "connection_url", "private_key", "tls_certificate_key"),
        _ACCOUNT,
    ),
    Entry(("gcp",), r"config", ("credentials",), _ACCOUNT),
    Entry(("identity",), r"mfa/method/(?:duo|okta)(?:/.+)?", ("secret_key", "api_token"), _ACCOUNT),
    Entry(("jwt", "oidc"), r"config", ("oidc_client_secret", "provider_config"), _ACCOUNT),
    Entry(("kubernetes",), r"config", ("service_account_jwt", "token_reviewer_jwt"), _ACCOUNT),
    Entry(("ldap",), r"config", ("bindpass", "client_tls_key"), _ACCOUNT),
    Entry(("okta",), r"config", ("api_token", "token"), _ACCOUNT),
    Entry(("rabbitmq",), r"config/connection", ("password",), _ACCOUNT),
    Entry(("radius",), r"config", ("secret",), _ACCOUNT),
    Entry(("system",), r"storage/raft/snapshot-auto/config/.+", ("aws_secret_access_key",), _ACCOUNT),
)


def entered(engine: str, row: Row, path: str) -> list[str]:
    """Return the advice for each credential that a request may have set; `path` is within the mount."""
    if row.operation == "read":
        return []
    return [
        each.advice
        for each in _ENTRIES
        if engine in each.engines and re.fullmatch(each.path, path) and _may_have(row, each.fields)
    ]


def role_of_id(engine: str, row: Row, path: str) -> str:
    """Return the path of the AppRole whose role id a request has read or may have set; "" if there is none."""
    if engine != "approle":
        return ""
    if re.fullmatch(r"role/[^/]+/role-id", path):
        return path.removesuffix("/role-id")
    if row.operation != "read" and re.fullmatch(r"role/[^/]+", path) and _may_have(row, ("role_id",)):
        return path
    return ""


def user_of(engine: str, path: str) -> str:
    """Return the name of the user with a password that a path within a mount is about; "" for any other path."""
    folder, _, rest = path.partition("/")
    if engine == "userpass" and folder == "users":
        return rest.partition("/")[0].lower()
    return ""


def _may_have(row: Row, fields: tuple[str, ...]) -> bool:
    if not row.fingerprints:  # The log does not show the request's fields.
        return True
    # A row has a *fingerprint*, a short digest, for each key and value of its request. A dict without values gives those of
    # its keys alone.
    of_field_names = fingerprints(dict.fromkeys(fields))
    return not set(row.fingerprints).isdisjoint(of_field_names)
