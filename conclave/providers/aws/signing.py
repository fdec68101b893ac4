"""The two parts of the AWS client that use botocore: signing a request (Signature Version 4), and finding the node's key.

Without a configured `access_key`, calls use the node's own credentials. botocore's *credential chain* finds them, by trying
one source after another. That can block or fail, so `NodeCredentials` runs it in a thread, and keeps the last key.
"""

import asyncio
import logging
import os
import time
from typing import Any, Final

lazy import botocore.session
lazy from botocore.auth import SigV4Auth
lazy from botocore.awsrequest import AWSRequest
lazy from botocore.credentials import ReadOnlyCredentials

from conclave.extras import install_advice
from conclave.formats.client_tls import adapt_urllib3
from conclave.providers.aws.settings import KEY_TEXT, Endpoint, Key
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.errors import InvalidRequest, Unavailable

CHAIN_SECONDS_MAX: Final = 5.0
"""How long calls wait for the credential chain if they can use its previous result."""
CACHED_SECONDS: Final = 60
"""How long a key from the chain is used without a new lookup.

botocore refreshes a session at least ten minutes before it expires.
"""
STALE_SECONDS_MAX: Final = 480
"""How long after its lookup a key is still used while the chain fails or hangs."""


def load_botocore() -> None:
    """Import the library. That takes a while: not on the event loop.

    Raises:
        InvalidRequest: it is not installed.
    """
    try:
        import botocore.auth  # noqa: PLC0415
        import botocore.awsrequest  # noqa: PLC0415
        import botocore.credentials  # noqa: F401, PLC0415
    except ImportError:
        raise InvalidRequest(f"the library 'botocore' is not installed on this node; {install_advice('aws')}") from None
    for name in ("botocore", "urllib3"):  # They would log requests with their session tokens.
        logging.getLogger(name).setLevel(logging.CRITICAL)


def signed_headers(key: Key, service: str, endpoint: Endpoint, body: bytes) -> dict[str, str]:
    """Return the headers of a form that is posted to an endpoint; call `load_botocore` first."""
    headers = {"Content-Type": "application/x-www-form-urlencoded; charset=utf-8"}
    request = AWSRequest("POST", f"{endpoint.address}/", headers, body)
    credentials = ReadOnlyCredentials(key.access_key, key.secret_key, key.token or None)
    SigV4Auth(credentials, service, endpoint.region).add_auth(request)
    return dict(request.headers)


class NodeCredentials:
    """The credentials of this node: from its environment, its files, a web identity, its container or its instance.

    Args:
        region: of the STS that takes a web identity or a profile's role, if the node has no region of its own.
    """

    def __init__(self, region: str = "") -> None:
        self._region = region
        self._credentials: Any = None  # botocore's object, which refreshes itself
        self._lookup: asyncio.Future[Key | str] | None = None  # the latest run of `_look_up`
        self._begun = 0.0  # when that run began
        self._known: Key | None = None  # the last key that was found, for use while later lookups fail
        self._known_until = 0.0

    async def key(self) -> Key:
        """Return the current key. All calls share one lookup, so a source that hangs takes one thread.

        Raises:
            Unavailable: there is none.
        """
        lookup = self._lookup
        if lookup is None or (lookup.done() and not self._is_usable(lookup.result())):
            lookup = self._lookup = asyncio.get_running_loop().run_in_executor(None, self._look_up)
            self._begun = time.monotonic()
        begun = self._begun
        now = time.monotonic()
        known = self._known if now < self._known_until else None
        if known:  # There is a key to fall back on, so leave at least half of the request's time for the call to AWS.
            seconds = min(seconds_left() / 2, begun + CHAIN_SECONDS_MAX - now)
        else:
            seconds = seconds_left()
        await asyncio.wait([lookup], timeout=seconds)
        found = lookup.result() if lookup.done() else "their source does not respond"
        if isinstance(found, Key):
            self._known = found
            self._known_until = begun + STALE_SECONDS_MAX
            return found
        if known is None:
            raise Unavailable(f"no access_key is configured, and the node has no AWS credentials: {found}")
        return known

    def _is_usable(self, found: Key | str) -> bool:
        return isinstance(found, Key) and time.monotonic() < self._begun + CACHED_SECONDS

    def _look_up(self) -> Key | str:
        """Return the key, or the reason why there is none."""
        try:
            self._credentials = self._credentials or self._session().get_credentials()
            if self._credentials is None:
                return "none were found"
            found = self._credentials.get_frozen_credentials()
            key = Key(found.access_key, found.secret_key, found.token or "")
            parts = (key.access_key, key.secret_key, key.token or "none")  # A key without a token passes the check.
            return key if all(map(KEY_TEXT.fullmatch, parts)) else "they are not single words of ASCII characters"
        except Exception as error:  # noqa: BLE001  # the edge of a library, whose messages may quote credentials
            return f"botocore reports {type(error).__name__}"

    def _session(self) -> Any:
        adapt_urllib3()
        session = botocore.session.Session()
        if self._region and not session.get_config_variable("region"):
            session.set_config_variable("region", os.environ.get("AWS_REGION") or self._region)
        return session
