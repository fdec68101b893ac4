"""A client of IAM and STS, which an engine or auth method keeps open with its mount.

    client = ctx.resource("aws", settings, AwsClient)
    arn = (await client.iam("GetUser", {"UserName": "web"})).text("User/Arn")

Rules it enforces, beside those of `sdk/connectors/http_client.py`:

* Requests go only to the endpoints of the settings. All fields are sent as a form, so no value can change a URL or header.
* A call is repeated if AWS throttles it, if it fails, or if its connection breaks. A `Create…` that may have had an effect
  is repeated only if its caller allows that.
* After `AwsError` or `NotSent`, no attempt has created anything.
* A mount in a namespace never uses the node's credentials.

Source: the API references of IAM and STS; AWS SDKs and Tools Reference Guide, "Retry behavior".
"""

import asyncio
import copy
import itertools
import re
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode

from conclave.formats.backoff import backoff_seconds
from conclave.providers.aws.replies import AwsError, Result, error_code, is_deferred, is_retryable, parse_reply
from conclave.providers.aws.settings import KEY_TEXT, AwsSettings, Endpoint, Key, iam_endpoint, sts_endpoints
from conclave.providers.aws.signing import NodeCredentials, load_botocore, signed_headers
from conclave.sdk.connectors import retries
from conclave.sdk.connectors.deadlines import seconds_left, within
from conclave.sdk.connectors.http_client import CALL_SECONDS_MAX, HttpClients, NotSent, Reply
from conclave.sdk.connectors.retries import attempts_for, retry_after, with_retries
from conclave.sdk.errors import InvalidRequest, Unavailable

type Fields = Mapping[str, Any]
"""The parameters of an action: strings, numbers, and lists of those or of mappings. Empty ones are left out."""

PAGES_MAX: Final = 20
"""Limit of the pages of one list; each has up to 100 items."""
SESSIONS_MAX: Final = 256
"""Limit of the cached sessions of assumed roles."""
SESSION_SECONDS: Final = 900
"""The lifetime of such a session: the least that STS allows. It is used for two thirds of that."""
PROPAGATION_ATTEMPTS: Final = 6
"""How often a call is sent while IAM does not know a new entity yet, whatever `max_retries` says."""
THROTTLED_FACTOR: Final = 4
"""Pauses after throttling are this much longer, as in AWS's libraries: IAM accepts only a few changes per second."""
_ARN: Final = re.compile(r"arn(:[^:]*){4}:.+")
_VERSIONS: Final = {"iam": "2010-05-08", "sts": "2011-06-15"}


class _Call(NamedTuple):
    action: str
    fields: Fields
    retry_on: Collection[str] = ()
    may_repeat: bool = False


class _Session(NamedTuple):
    """The credentials of an assumed role."""

    key: Key
    used_until: float  # of `time.monotonic`


class _Identity(NamedTuple):
    """An access key, and the ARN that it acts as."""

    key_id: str = ""
    arn: str = ""


class AwsClient:
    """Connections to IAM and STS, and the credentials for them.

    Attributes:
        skew_seconds: how far AWS's clock was ahead of this node's in the last response.
    """

    def __init__(self, settings: AwsSettings) -> None:
        self.skew_seconds = 0.0
        self._settings = settings
        self._http = HttpClients()
        self._node = NodeCredentials()
        self._sessions: dict[tuple[str, ...], _Session] = {}
        self._key: Callable[[], Awaitable[Key]] = self._configured_key  # `assuming` gives its copy another function.
        self._is_loaded = False
        self._identity = _Identity()  # the last result of `own_arn`

    async def iam(
        self, action: str, fields: Fields | None = None, *, retry_on: Collection[str] = (), may_repeat: bool = False
    ) -> Result:
        """Call an action of IAM.

        Args:
            retry_on: error codes that only mean that IAM has not propagated an earlier change yet.
            may_repeat: whether a `Create…` may be sent again while its effect is unknown.

        Raises:
            AwsError: IAM rejected the call.
            InvalidRequest: there are no credentials, or botocore is missing.
            NotSent: IAM is unreachable, or has throttled each attempt.
            Unavailable: the call may have had an effect.
        """
        return await self._call("iam", iam_endpoint(self._settings), _Call(action, fields or {}, retry_on, may_repeat))

    async def iam_list(self, action: str, fields: Fields, path: str, *, retry_on: Collection[str] = ()) -> list[Result]:
        """Return the items from all pages of a list; `retry_on` and errors as for `iam`.

        `path` leads to the items in the XML of a page, such as "Groups/member". Each page must have the outer element.
        """
        items: list[Result] = []
        marker = ""
        for _ in range(PAGES_MAX):
            page = await self.iam(action, {**fields, "Marker": marker}, retry_on=retry_on)
            list_element, _, _ = path.partition("/")
            if not page.all(list_element):
                raise Unavailable(f"AWS responded to {action} without a list")
            items += page.all(path)
            if page.find("IsTruncated") != "true":
                return items
            marker = page.text("Marker")
        raise Unavailable(f"AWS responded to {action} with more than {PAGES_MAX} pages")

    async def sts(self, action: str, fields: Fields | None = None) -> Result:
        """Call an action of STS, at the first of its endpoints that is available; errors as for `iam`."""
        *earlier, last = sts_endpoints(self._settings)
        # The next endpoint is tried if one is unavailable, or its region is disabled. Each gets at most half of the time.
        for endpoint in earlier:
            try:
                with suppress(Unavailable), within(min(CALL_SECONDS_MAX, seconds_left() / 2)):
                    return await self._call("sts", endpoint, _Call(action, fields or {}))
            except AwsError as error:
                if error.code != "RegionDisabledException":
                    raise
        return await self._call("sts", last, _Call(action, fields or {}))

    async def own_key_id(self) -> str:
        """Return the id of the mount's access key, which may be the node's; errors as for `iam`."""
        await self._load()
        return (await self._configured_key()).access_key

    async def own_arn(self) -> str:
        """Return the ARN that the client acts as. It needs no permission; errors as for `iam`."""
        await self._load()
        key_id = (await self._key()).access_key
        if self._identity.key_id != key_id:
            result = await self.sts("GetCallerIdentity")
            self._identity = _Identity(key_id, result.text("Arn", _ARN))
        return self._identity.arn

    def assuming(self, role_arn: str, external_id: str = "", session_name: str = "conclave") -> AwsClient:
        """Return a client that acts in a role. It shares this client's connections, and needs no closing."""
        other = copy.copy(self)
        other._key = lambda: self._session_key(role_arn, external_id, session_name)  # noqa: SLF001
        return other

    async def aclose(self) -> None:
        """Close the connections."""
        await self._http.aclose()

    async def _load(self) -> None:
        if not self._is_loaded:
            await asyncio.to_thread(load_botocore)
            self._is_loaded = True

    async def _call(self, service: str, endpoint: Endpoint, call: _Call) -> Result:
        """Send a call with two loops of retries: the inner one for failures, and the outer one for `call.retry_on`.

        The error for the last response depends on whether any attempt may have had an effect:

            last response    no effect     perhaps an effect
            a rejection      AwsError      Unavailable for a creation or a denied deletion; otherwise AwsError
            a failure        NotSent       Unavailable
        """
        await self._load()
        key = await self._key()
        pairs = _flattened({"Action": call.action, "Version": _VERSIONS[service], **call.fields})
        body = urlencode(list(pairs), quote_via=quote, errors="replace").encode()
        creates = call.action.startswith("Create")
        # The number of attempts that may have had an effect. An attempt is counted before it is sent, because its response
        # may be lost. It is taken off again if AWS refuses it: by throttling, or with an error code and a status below 500.
        unrefused = 0

        async def send() -> Reply:
            nonlocal unrefused
            unrefused += 1
            headers = signed_headers(key, service, endpoint, body)
            reply = await self._http.call("POST", f"{endpoint.address}/", value=body, headers=headers)
            is_refused = is_deferred(reply) or (reply.status < 500 and error_code(reply) != "")
            if is_refused:
                unrefused -= 1
            with suppress(ValueError, OverflowError):
                self.skew_seconds = parsedate_to_datetime(reply.headers.get("date", "")).timestamp() - time.time()
            return reply

        reply = await with_retries(
            lambda: send_with_retries(send, self._settings.max_retries, is_idempotent=call.may_repeat or not creates),
            when=lambda each: error_code(each) in call.retry_on,
            attempts_max=PROPAGATION_ATTEMPTS,
        )
        try:
            secrets = (key.secret_key, key.token, call.fields.get("TokenCode", ""))  # must not appear in an error
            return parse_reply(reply, call.action, secrets)
        except AwsError as error:
            # These rejections do not show that nothing has happened. If an earlier attempt has succeeded, a creation is
            # rejected because the entity exists, and a denied deletion does not mean that the entity is still there.
            is_denied_deletion = call.action.startswith("Delete") and reply.status == 403
            if unrefused and (creates or is_denied_deletion):
                raise Unavailable(f"{error}; the response to an earlier attempt was lost") from None
            raise
        except Unavailable as error:
            if unrefused:
                raise
            raise NotSent(*error.messages) from None

    async def _configured_key(self) -> Key:
        if self._settings.access_key:
            if not self._settings.secret_key:
                raise InvalidRequest("access_key is configured without its secret_key")
            return Key(self._settings.access_key, self._settings.secret_key)
        if self._settings.is_confined:  # The mount is in a namespace.
            raise InvalidRequest(
                "in a namespace, the node's AWS credentials cannot be used: configure access_key and secret_key"
            )
        return await self._node.key()

    async def _session_key(self, role_arn: str, external_id: str, session_name: str) -> Key:
        name = (role_arn, external_id, session_name)
        now = time.monotonic()
        cached = self._sessions.get(name)
        if cached is not None and now < cached.used_until:
            return cached.key
        fields = {"RoleArn": role_arn, "RoleSessionName": session_name, "ExternalId": external_id}
        key = session_key(await self.sts("AssumeRole", {**fields, "DurationSeconds": SESSION_SECONDS}))
        self._sessions[name] = _Session(key, now + SESSION_SECONDS * 2 / 3)
        if len(self._sessions) > SESSIONS_MAX:
            del self._sessions[next(iter(self._sessions))]  # the one that was added first
        return key


async def send_with_retries(
    send: Callable[[], Awaitable[Reply]], max_retries: int, *, is_idempotent: bool = True
) -> Reply:
    """Repeat a call to AWS as often as the setting `max_retries` allows; errors as for `with_retries`."""
    failures = itertools.count(1)

    def pause(reply: Reply) -> float:
        # This is the shortest pause, and `with_retries` adds its own backoff. A *deferred* call is one that AWS has refused
        # for the moment, as by throttling. Only such a call gets the longer pauses, and it has had no effect.
        first = retries.FIRST_PAUSE_SECONDS * THROTTLED_FACTOR if is_deferred(reply) else 0
        return max(retry_after(reply), backoff_seconds(next(failures), first, retries.PAUSE_SECONDS_MAX / 2))

    when = is_retryable if is_idempotent else is_deferred
    return await with_retries(
        send, when=when, pause=pause, attempts_max=attempts_for(max_retries), is_idempotent=is_idempotent
    )


def session_key(result: Result) -> Key:
    """Return the credentials in a result of STS.

    Raises:
        Unavailable: it has none.
    """
    names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
    return Key(*(result.text(f"Credentials/{name}", KEY_TEXT) for name in names))


def _flattened(fields: Fields, prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield the fields as the query protocol names them: `Tags.member.1.Key`."""
    for name, value in fields.items():
        if isinstance(value, list):
            yield from _flattened({f"{name}.member.{number}": each for number, each in enumerate(value, 1)}, prefix)
        elif isinstance(value, Mapping):
            yield from _flattened(value, f"{prefix}{name}.")
        elif prefix or value not in ("", None):  # The value of a tag may be empty.
            yield prefix + name, str(value)
