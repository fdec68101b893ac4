"""Credentials for Google: the key of a service account, or the node's default credentials.

The *default credentials* are those that the optional library google-auth finds on the node, such as the account of the
instance on which it runs. A key needs no further library.

`crypto/google_keys.py` parses key files. This module passes its names on to engines and auth methods, and turns its errors
into request errors.

Source: Google's page "Application Default Credentials".
"""

import importlib
import logging
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from conclave.crypto.google_keys import (
    ACCOUNT_ID,
    CLOUD_SCOPE,
    KEY_FILE_CHARACTERS_MAX,
    KEY_ID,
    PROJECT_ID,
    TOKEN_ADDRESS,
    Credentials,
    KeyMissing,
    account_name,
    read_key_file,
)
from conclave.extras import install_advice
from conclave.formats.client_tls import adapt_urllib3
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.errors import InvalidRequest, Unavailable

__all__ = [
    "ACCOUNT_ID",
    "CLOUD_SCOPE",
    "KEY_FILE_CHARACTERS_MAX",
    "KEY_ID",
    "PROJECT_ID",
    "TOKEN_ADDRESS",
    "Credentials",
    "account_name",
    "default_login",
    "default_token",
    "library",
    "read_credentials",
    "read_leniently",
]

LIBRARY_SECONDS_MAX: Final = 5
"""How long google-auth may take to open a connection."""


def read_credentials(text: str, *, needs_id: bool = True) -> Credentials:
    """Parse the JSON of a service account's key file, like `read_key_file`; raise `InvalidRequest` if it is invalid."""
    try:
        return read_key_file(text, needs_id=needs_id)
    except ValueError as error:
        raise InvalidRequest(f"invalid credentials JSON file: {error}") from None


def read_leniently(text: str) -> tuple[Credentials, str]:
    """Like `read_credentials`, but accept a file without a usable private key.

    Returns:
        The credentials and "". Without a usable key: only the file's public values, and a message that says why.
    """
    try:
        return read_key_file(text), ""
    except KeyMissing as error:
        return error.rest, f"invalid credentials JSON file: {error}"
    except ValueError as error:
        raise InvalidRequest(f"invalid credentials JSON file: {error}") from None


def default_token(google_auth: Any, scopes: Sequence[str]) -> str:
    """Do the same as `default_login`, but return only the token."""
    token, _account = default_login(google_auth, scopes)
    return token


def default_login(google_auth: Any, scopes: Sequence[str]) -> tuple[str, str]:
    """Return an access token of the node's default credentials, and their service account if they have one. It blocks.

    Args:
        google_auth: the result of `library`.

    Raises:
        Unavailable: there are none, or Google rejects them.
    """
    read_seconds = max(1, seconds_left())  # until the deadline of the current request or task
    request = partial(google_auth.transport.requests.Request(), timeout=(LIBRARY_SECONDS_MAX, read_seconds))
    try:
        credentials, _ = google_auth.default(scopes=scopes, request=request)
        credentials.refresh(request)
    except google_auth.exceptions.GoogleAuthError as error:  # Its text may quote a response with a token.
        raise Unavailable(f"the node's default credentials for Google do not work: {type(error).__name__}") from None
    return str(credentials.token), getattr(credentials, "service_account_email", None) or ""


def library(field: str, extra: str) -> Any:
    """Import `google.auth`. It must not run on the event loop.

    Args:
        field: the configuration's field for a key, with which the library is not needed.
        extra: the optional dependency of Conclave's package that installs the library.

    Raises:
        InvalidRequest: the library is missing. The message names `field` and `extra`.
    """
    for name in ("google", "urllib3"):
        logging.getLogger(name).setLevel(logging.WARNING)  # Their debug lines have requests and responses.
    try:
        importlib.import_module("google.auth.transport.requests")
    except ImportError:
        raise InvalidRequest(f"without {field}, the library 'google-auth' is needed; {install_advice(extra)}") from None
    adapt_urllib3()
    return importlib.import_module("google.auth")
