"""The key file of a service account of Google Cloud, for the server and the client.

Only the type `service_account` is read. The other types name files, programs and addresses, which a client of the API must
not choose. No message quotes the file.

Source: Google's page "Using OAuth 2.0 for server to server applications".
"""

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec import Struct
lazy import jwt

from conclave.formats.text import clean_value

CLOUD_SCOPE: Final = "https://www.googleapis.com/auth/cloud-platform"
TOKEN_ADDRESS: Final = "https://oauth2.googleapis.com/token"  # noqa: S105  (an address)
KEY_FILE_CHARACTERS_MAX: Final = 16 * 1024
"""Google's key files have about 2,400."""
ACCOUNT_ID: Final = re.compile(r"[A-Za-z0-9][\w.+-]{0,99}@[A-Za-z0-9][\w.-]{0,199}|\d{1,32}", re.ASCII)
"""The email address or the unique id of a service account."""
KEY_ID: Final = re.compile(r"[\w-]{1,128}", re.ASCII)
PROJECT_ID: Final = re.compile(r"(?:([a-z0-9][a-z0-9.-]{0,99}):)?([a-z][a-z0-9-]{0,62})")
"""Old projects have a domain before a colon."""


class NotAKey(ValueError):
    """The file has credentials of another type than `service_account`."""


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
        # `read_key_file` validates a key when it is read.
        key: Any = load_pem_private_key(self.private_key.encode(), None, unsafe_skip_rsa_key_validation=True)
        headers = {"kid": self.private_key_id} if self.private_key_id else {}
        return jwt.encode(dict(claims), jwt.Key.load(key, "RS256"), headers=headers)


class KeyMissing(ValueError):
    """The file lacks a usable key. `rest` has its account and ids if those are valid, and is otherwise empty."""

    def __init__(self, message: str, rest: Credentials) -> None:
        super().__init__(message)
        self.rest = rest


def account_name(project: str, email_or_id: str) -> str:
    """Return the resource name of a service account.

    Without a project, the name has Google's wildcard "-". Google then reports an account that does not exist with 403.
    """
    return f"projects/{project or '-'}/serviceAccounts/{email_or_id}"


def read_key_file(text: str, *, needs_id: bool = True) -> Credentials:
    """Parse and check a key file. It must not run on the event loop.

    Args:
        needs_id: whether `private_key_id` is required; False for a key that only requests access tokens.

    Raises:
        ValueError: it is not the key of a service account.
    """
    if len(text) > KEY_FILE_CHARACTERS_MAX:
        raise ValueError(f"it has more than {KEY_FILE_CHARACTERS_MAX} characters")
    try:
        file = msgspec.json.decode(clean_value(text), type=dict[str, Any])
    except msgspec.DecodeError, RecursionError:
        raise ValueError("a JSON object is expected; give the content of the key file, not its name") from None
    if file.get("type", "service_account") != "service_account":
        raise NotAKey("only the type service_account is accepted, because others can name files, programs and URLs")
    values = {name: file.get(name) or "" for name in Credentials.__struct_fields__}
    required = ("client_email", "private_key_id") if needs_id else ("client_email",)
    for name, pattern in (("client_email", ACCOUNT_ID), ("private_key_id", KEY_ID), ("project_id", PROJECT_ID)):
        if (values[name] or name in required) and not pattern.fullmatch(str(values[name])):
            empty = Credentials(client_email="", private_key="", private_key_id="")
            raise KeyMissing(f"{name} is missing or malformed", rest=empty)
    if not all(isinstance(each, str) for each in values.values()):
        raise ValueError("its values must be strings")
    if not _can_sign(values["private_key"]):
        raise KeyMissing(
            "private_key must be an RSA key, as PEM", Credentials(**values | {"private_key": "", "token_uri": ""})
        )
    if values["token_uri"]:
        values["token_uri"] = values["token_uri"].strip().rstrip("/")
        if not re.fullmatch(r"(?i)https?://\S+", values["token_uri"]):
            raise ValueError("token_uri must be an address like https://host:port")
    return Credentials(**values)


def _can_sign(pem: str) -> bool:
    try:
        key = load_pem_private_key(pem.encode(), None)
    except TypeError, UnsupportedAlgorithm, ValueError:
        return False
    return isinstance(key, rsa.RSAPrivateKey) and key.key_size >= 1024  # Google still issues this size.
