"""Credentials for Google: the key of a service account, or the node's default credentials.

Only key files of the type `service_account` are read. The other types name files, programs and addresses, which a client of
the API must not choose. The library google-auth finds the default credentials; a key needs no further library.

Source: Google's pages "Using OAuth 2.0 for server to server applications" and "Application Default Credentials".
"""

import importlib
import logging
import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec import Struct

from conclave.sdk.connectors.http_client import check_address
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.sdk.formats import clean_value

CLOUD_SCOPE: Final = "https://www.googleapis.com/auth/cloud-platform"
KEY_FILE_CHARACTERS_MAX: Final = 16 * 1024
"""Google's key files have about 2,400."""
LIBRARY_SECONDS_MAX: Final = 5
ACCOUNT_ID: Final = re.compile(r"[A-Za-z0-9][\w.+-]{0,99}@[A-Za-z0-9][\w.-]{0,199}|\d{1,32}", re.ASCII)
"""The email address or the unique id of a service account."""
KEY_ID: Final = re.compile(r"[\w-]{1,128}", re.ASCII)
PROJECT_ID: Final = re.compile(r"(?:([a-z0-9][a-z0-9.-]{0,99}):)?([a-z][a-z0-9-]{0,62})")
"""Old projects have a domain before a colon."""


class Credentials(Struct, frozen=True, array_like=True):
    """The key of a service account, with the names of its file. New fields go last, with defaults."""

    client_email: str
    private_key: str
    private_key_id: str
    project_id: str = ""
    client_id: str = ""
    token_uri: str = ""

    def __repr__(self) -> str:
        return f"Credentials({self.client_email!r})"

    @property
    def account(self) -> str:
        """The resource name of its account."""
        return account_name(self.project_id, self.client_email)

    def signed(self, claims: Mapping[str, Any]) -> str:
        """Return a token with these claims. It must not run on the event loop."""
        import jwt  # noqa: PLC0415  # Only nodes with signed tokens load it.

        key: Any = load_pem_private_key(self.private_key.encode(), None, unsafe_skip_rsa_key_validation=True)
        return jwt.encode(dict(claims), key, "RS256", {"kid": self.private_key_id})


def account_name(project: str, email_or_id: str) -> str:
    """Return the resource name of a service account. Without the project, Google reports a missing one with 403."""
    return f"projects/{project or '-'}/serviceAccounts/{email_or_id}"


def read_credentials(text: str) -> Credentials:
    """Parse and check a key file. It must not run on the event loop.

    Raises:
        InvalidRequest: it is not the key of a service account. The message quotes nothing of it.
    """
    if len(text) > KEY_FILE_CHARACTERS_MAX:
        raise _invalid(f"it has more than {KEY_FILE_CHARACTERS_MAX} characters")
    try:
        file = msgspec.json.decode(clean_value(text), type=dict[str, Any])
    except (msgspec.DecodeError, RecursionError):
        raise _invalid("a JSON object is expected; give the content of the key file, not its name") from None
    if file.get("type", "service_account") != "service_account":
        raise _invalid("only the type service_account is accepted, because others can name files, programs and URLs")
    values = {name: file.get(name) or "" for name in Credentials.__struct_fields__}
    for name, pattern in (("client_email", ACCOUNT_ID), ("private_key_id", KEY_ID), ("project_id", PROJECT_ID)):
        if (values[name] or name != "project_id") and not pattern.fullmatch(str(values[name])):
            raise _invalid(f"{name} is missing or malformed")
    if not all(isinstance(each, str) for each in values.values()):
        raise _invalid("its values must be strings")
    if not _can_sign(values["private_key"]):
        raise _invalid("private_key must be an RSA key of at least 2048 bits, as PEM")
    if values["token_uri"]:
        values["token_uri"] = check_address(values["token_uri"], "the key's token_uri")
    return Credentials(**values)


def _can_sign(pem: str) -> bool:
    try:
        key = load_pem_private_key(pem.encode(), None)
    except (TypeError, UnsupportedAlgorithm, ValueError):
        return False
    return isinstance(key, rsa.RSAPrivateKey) and key.key_size >= 2048


def _invalid(reason: str) -> InvalidRequest:
    return InvalidRequest(f"invalid credentials JSON file: {reason}")


def default_token(google_auth: Any, scopes: Sequence[str]) -> str:
    """Return an access token of the node's default credentials. It blocks.

    Args:
        google_auth: the result of `library`.

    Raises:
        Unavailable: there are none, or Google rejects them.
    """
    request = partial(google_auth.transport.requests.Request(), timeout=LIBRARY_SECONDS_MAX)
    try:
        credentials, _ = google_auth.default(scopes=scopes, request=request)
        credentials.refresh(request)
    except google_auth.exceptions.GoogleAuthError as error:  # Its text may quote a response with a token.
        raise Unavailable(f"the node's default credentials for Google do not work: {type(error).__name__}") from None
    return str(credentials.token)


def library(field: str, extra: str) -> Any:
    """Import `google.auth`. It must not run on the event loop.

    Raises:
        InvalidRequest: it is missing. The message names the field that replaces it, and the extra that installs it.
    """
    for name in ("google", "urllib3"):
        logging.getLogger(name).setLevel(logging.WARNING)  # Their debug lines have requests and responses.
    try:
        importlib.import_module("google.auth.transport.requests")
    except ImportError:
        raise InvalidRequest(
            f"without {field}, the library 'google-auth' is needed: install Conclave with the extra '{extra}'"
        ) from None
    return importlib.import_module("google.auth")
