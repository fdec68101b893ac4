"""The login with the identity of a service account or an instance of Google Cloud.

The client proves its identity with a signed token (a JWT). There are two types of login:

    gce   the metadata server gives a token that Google has signed
    iam   a service account's own key signs the token; for another account, or without a key, Google's API signs it

`GCE_METADATA_HOST` and `CLOUDSDK_API_ENDPOINT_OVERRIDES_IAMCREDENTIALS` replace the addresses, as in Google's own tools.

Source: Google's pages "Verify VM identity" and "Service Account Credentials API"; Vault's page "Auto-auth method: GCP".
"""

import json
import logging
import time
from collections.abc import Mapping
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, ClassVar, Final, NamedTuple, Self, cast, override
from urllib.parse import quote, urlencode

lazy import google.auth.transport.requests
lazy import google.oauth2.service_account

from conclave.client.cloud_logins import CloudLogin, NoIdentity, check_keys
from conclave.client.errors import UsageError
from conclave.crypto.google_keys import CLOUD_SCOPE, Credentials, NotAKey, read_key_file
from conclave.formats.client_tls import adapt_urllib3
from conclave.formats.durations import parse_seconds
from conclave.formats.text import TextError, clean_value, decode_text, read_file

METADATA_HOST: Final = "metadata.google.internal"
SIGNING_ADDRESS: Final = "https://iamcredentials.googleapis.com"
TIMEOUT_SECONDS: Final = 10
JWT_SECONDS: Final = 900
TEXT_BYTES_MAX: Final = 64 * 1024
"""Limit of a key file and of a token."""
_NO_KEY: Final = "credentials must be the JSON key of a service account"
_SCOPES: Final = (CLOUD_SCOPE,)


class _KeyFile(NamedTuple):
    key: Credentials
    text: str  # Google's library reads further fields.


class GcpLogin(CloudLogin, frozen=True):
    """The agent's `config` block for the method gcp. `conclave login` gets a `_CommandLogin` from `from_pairs` instead.

    `credentials` is the content of a key file. `jwt_exp` is in minutes; as in Vault, `project` has no effect.
    """

    extra: ClassVar[str] = "gcp"

    type: str
    role: str
    credentials: str = ""
    service_account: str = ""
    project: str = ""
    jwt_exp: int = 0

    @classmethod
    @override
    def from_pairs(cls, pairs: Mapping[str, str]) -> Self:
        check_keys(pairs, ("role", "credentials", "service_account", "jwt", "jwt_exp"))
        try:
            seconds = parse_seconds(pairs.get("jwt_exp", "0"))
        except ValueError:
            raise UsageError("jwt_exp must be a duration, such as 10m") from None
        login = _CommandLogin(
            type="",
            role=pairs.get("role", ""),
            credentials=pairs.get("credentials", ""),
            service_account=pairs.get("service_account", ""),
            jwt=pairs.get("jwt", ""),
            lifetime_seconds=seconds,
        )
        return cast("Self", login)

    @override
    def fault(self) -> str:
        if self.type not in ("gce", "iam"):
            return "type must be gce or iam"
        return "" if self.role else "role is required"

    @override
    def body(self, environment: Mapping[str, str]) -> dict[str, Any]:
        return {"role": self.role, "jwt": self._token(environment, self.jwt_exp * 60 or JWT_SECONDS)}

    def _token(self, environment: Mapping[str, str], lifetime_seconds: int) -> str:
        audience = f"http://vault/{self.role}"
        file = None if self.type == "gce" else _key_file(self.credentials, environment)
        # A `_CommandLogin` has no type. If it has no key and no account either, the instance logs in.
        defaults_to_instance = not self.type and not file and not self.service_account
        if self.type == "gce" or defaults_to_instance:
            return _identity(environment, self.service_account or "default", audience)
        account = self.service_account
        if file and not account:
            account = file.key.client_email
        if not account:
            raise NoIdentity("without the key of a service account, service_account must name the one to log in as")
        claims = {"aud": audience, "sub": account, "exp": int(time.time()) + lifetime_seconds}
        if file and account == file.key.client_email:
            return file.key.signed(claims)
        return _signed_by_google(environment, json.loads(file.text) if file else None, claims)


class _CommandLogin(GcpLogin, frozen=True):
    """The settings of `conclave login`. They have no type: without a key and a service account, the instance logs in."""

    jwt: str = ""  # a token that is already signed; it is sent as it is
    lifetime_seconds: int = 0

    @override
    def fault(self) -> str:
        return "" if self.role else "role is required"

    @override
    def body(self, environment: Mapping[str, str]) -> dict[str, Any]:
        return {"role": self.role, "jwt": self.jwt or self._token(environment, self.lifetime_seconds or JWT_SECONDS)}


def _key_file(given: str, environment: Mapping[str, str]) -> _KeyFile | None:
    """Return the service account's key that is given or in the environment; None if there is none."""
    text = given or environment.get("GOOGLE_CREDENTIALS") or environment.get("GOOGLE_CLOUD_KEYFILE_JSON")
    name = "" if text else environment.get("GOOGLE_APPLICATION_CREDENTIALS")
    try:
        if name:
            text = decode_text(read_file(Path(name), TEXT_BYTES_MAX), name)
        return _KeyFile(read_key_file(text), clean_value(text)) if text else None
    except OSError, TextError:
        raise NoIdentity("the file in GOOGLE_APPLICATION_CREDENTIALS cannot be read") from None
    except NotAKey:
        if name:  # The file has credentials of another type. Google's library finds it as its default credentials.
            return None
        raise NoIdentity(f"{_NO_KEY}; other types can name files, programs and URLs") from None
    except ValueError as error:
        raise NoIdentity(f"{_NO_KEY}: {error}") from None


def _identity(environment: Mapping[str, str], account: str, audience: str) -> str:
    """Return the instance's token from the metadata server. Through a proxy, it would be that of another instance."""
    host = environment.get("GCE_METADATA_HOST") or METADATA_HOST
    query = urlencode({"audience": audience, "format": "full"})
    path = f"/computeMetadata/v1/instance/service-accounts/{quote(account, safe='@')}/identity?{query}"
    try:
        connection = HTTPConnection(host, timeout=TIMEOUT_SECONDS)
        try:
            connection.request("GET", path, headers={"Metadata-Flavor": "Google"})
            reply = connection.getresponse()
            token = reply.read(TEXT_BYTES_MAX).decode("ascii", "replace").strip()
        finally:
            connection.close()
    except OSError, HTTPException, UnicodeError:
        raise NoIdentity(
            f"the metadata server {host} does not respond; outside Google Cloud, set credentials"
        ) from None
    if reply.status != 200 or token.count(".") != 2:
        raise NoIdentity(f"the metadata server responds with {reply.status} and no token for the account {account}")
    return token


def _signed_by_google(environment: Mapping[str, str], key: Mapping[str, Any] | None, claims: dict[str, Any]) -> str:
    """Have Google's API sign the claims as the account `sub`. Authenticate with `key`, or else the default credentials."""
    for name in ("google", "urllib3"):
        logging.getLogger(name).setLevel(logging.WARNING)  # Their debug lines have requests and responses.

    adapt_urllib3()
    library: Any = google
    send = partial(library.auth.transport.requests.Request(), timeout=TIMEOUT_SECONDS)
    address = (environment.get("CLOUDSDK_API_ENDPOINT_OVERRIDES_IAMCREDENTIALS") or SIGNING_ADDRESS).rstrip("/")
    try:
        if key:
            credentials = library.oauth2.service_account.Credentials.from_service_account_info(key, scopes=_SCOPES)
        else:
            credentials, _ = library.auth.default(scopes=_SCOPES, request=send)
        credentials.refresh(send)
        headers = {"Content-Type": "application/json"}
        credentials.apply(headers)
        url = f"{address}/v1/projects/-/serviceAccounts/{quote(claims['sub'], safe='@')}:signJwt"
        reply = send(url, "POST", json.dumps({"payload": json.dumps(claims)}), headers)
        token = json.loads(reply.data)["signedJwt"] if reply.status == 200 else None
    except (library.auth.exceptions.GoogleAuthError, KeyError, TypeError, ValueError) as error:
        # Only the error's type is shown, because its message may quote a token.
        raise NoIdentity(f"Google's credentials or API do not work: {type(error).__name__}") from None
    if not isinstance(token, str):
        raise NoIdentity(
            f"Google responds with {reply.status} and no token for {claims['sub']}; "
            "signing needs the role Service Account Token Creator on that account"
        )
    return token
