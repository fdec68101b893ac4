"""Parses responses: Vault's envelope, and its errors.

Pure. The *envelope* is the JSON object around a result, with fields such as `data`, `auth` and `warnings`. Only the fields
that Vault's envelope has are kept, in the order in which Vault's command line prints them.
"""

import re
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from conclave.client.errors import NEEDS_APPROVAL, Held, Missing, Rejected, ServerError
from conclave.formats.documents.json_text import Fields, parse_json

_ENVELOPE_FIELDS: Final = ("request_id", "data", "auth", "wrap_info", "warnings")
"""A response with any of these fields is an envelope."""
_AUTH_FIELDS: Final = {
    "client_token": "",
    "accessor": "",
    "policies": None,
    "token_policies": None,
    "identity_policies": None,
    "metadata": None,
    "orphan": False,
    "entity_id": "",
    "lease_duration": 0,
    "renewable": False,
    "mfa_requirement": None,
}
_WRAP_FIELDS: Final = ("token", "accessor", "ttl", "creation_time", "creation_path", "wrapped_accessor")
_WRAPPED: Final = re.compile(rb'"wrap_info":\s*\{')
_ALWAYS_WRAPPED: Final = re.compile(r"(\A|/)sys/(wrapping/|replication/.*/secondary-token)")
"""Paths that may respond with a wrapping token although the client has not asked for wrapping."""


class HttpReply(NamedTuple):
    """A response: status, body, and the request."""

    status: int
    body: bytes
    method: str
    url: str

    def json(self) -> dict[str, Any]:
        """Return the body as an object; an empty body becomes an empty object.

        Raises:
            ServerError: it is not a JSON object.
        """
        if not self.body.strip():
            return {}
        try:
            value = parse_json(self.body)
        except ValueError as error:
            raise ServerError(
                f"failed to read the response of {self.url}: it is not JSON; did a proxy send it?"
            ) from error
        if not isinstance(value, dict):
            raise ServerError(f"failed to read the response of {self.url}: it is not a JSON object")
        return value


class Secret(NamedTuple):
    """One response in Vault's envelope.

    Attributes:
        data: the requested data; None if there is none.
        warnings: messages of the server.
        auth: a new token; wrap_info: the wrapping token, if the response was wrapped.
    """

    request_id: str = ""
    lease_id: str = ""
    lease_duration: int = 0
    renewable: bool = False
    data: Any = None
    warnings: list[str] | None = None
    auth: dict[str, Any] | None = None
    wrap_info: dict[str, Any] | None = None
    mount_type: str = ""

    def document(self) -> Fields:
        """Return the object for `-format=json`."""
        shown = Fields(
            request_id=self.request_id,
            lease_id=self.lease_id,
            lease_duration=self.lease_duration,
            renewable=self.renewable,
            data=self.data,
            warnings=self.warnings,
        )
        if self.auth is not None:
            shown["auth"] = Fields({name: self.auth.get(name, default) for name, default in _AUTH_FIELDS.items()})
        if self.wrap_info is not None:
            shown["wrap_info"] = Fields({name: self.wrap_info.get(name, "") for name in _WRAP_FIELDS})
        if self.mount_type:
            shown["mount_type"] = self.mount_type
        return shown


def secret_of(response: dict[str, Any]) -> Secret:
    """Parse the envelope; missing fields have neutral values. A response without an envelope consists of data only."""
    is_envelope = any(name in response for name in _ENVELOPE_FIELDS)
    if not is_envelope:
        return Secret(data=response or None)
    return Secret(
        request_id=response.get("request_id") or "",
        lease_id=response.get("lease_id") or "",
        lease_duration=response.get("lease_duration") or 0,
        renewable=bool(response.get("renewable")),
        data=response.get("data"),
        warnings=response.get("warnings"),
        auth=response.get("auth"),
        wrap_info=response.get("wrap_info"),
        mount_type=response.get("mount_type") or "",
    )


def held_request(path: str, body: bytes, *, wants_wrapping: bool) -> Held | None:
    """Return the error to raise if the server has *held* a request: stored it for an approval, instead of running it.

    A control group in a policy causes that, and the response then has a wrapping token. Conclave marks such a response with
    a warning. OpenBao does not, so its only sign is a wrapping token that the client has not asked for.
    """
    if not _WRAPPED.search(body):  # Most responses need not be parsed for this.
        return None
    response = json_object(body)
    if not response.get("wrap_info"):
        return None
    warnings = response.get("warnings") or ()
    if any(str(each).startswith(NEEDS_APPROVAL) for each in warnings):
        return Held(path, response, is_from_conclave=True)
    if wants_wrapping or _ALWAYS_WRAPPED.search(path):
        return None  # It is an ordinary wrapped response.
    return Held(path, response, is_from_conclave=False)


def rejection(response: HttpReply, namespace: str) -> Rejected:
    """Convert an error response into an exception."""
    messages = _messages_in(response.body)
    if messages is None:
        messages = []
        details = "Raw Message:\n\n" + response.body.decode(errors="replace")
    elif messages:
        details = "Errors:\n\n" + "\n".join(f"* {message}" for message in messages)
    else:
        details = "Raw Message:\n\n"
    text = "Error making API request.\n\n"
    if namespace:
        text += f"Namespace: {namespace}\n"
    text += f"URL: {response.method} {response.url}\nCode: {response.status}. {details}"
    if response.status == HTTPStatus.NOT_FOUND:
        return Missing(text, body=response.body, messages=messages)
    return Rejected(text, status=response.status, messages=messages)


def _messages_in(body: bytes) -> list[str] | None:
    """Return the messages of an error response; None if the body has no list of messages, not even an empty one."""
    content = json_object(body)
    if "errors" in content:
        messages = content["errors"]
    elif "request_id" in content:  # It is an envelope without errors, such as that of a deleted version.
        messages = content.get("warnings") or []
    else:
        return None
    if not isinstance(messages, list):
        return None
    return [str(message) for message in messages]


def json_object(body: bytes) -> dict[str, Any]:
    """Return the JSON object in a body; an empty one if there is none."""
    with suppress(ValueError, RecursionError):
        if isinstance(value := parse_json(body), dict):
            return value
    return {}


def mount_in(path: str, reported: str) -> str:
    """Return the mount that sys/internal/ui/mounts/PATH has reported, without the namespace of the request.

    If the path itself names a namespace, OpenBao reports the mount from the root namespace. For example, a request in the
    namespace "team/" asks about "app/secret/db". OpenBao reports "team/app/secret/", and the result is "app/secret/".
    """
    if f"/{reported}" in f"/{path}/":
        return reported
    # Drop leading segments until the rest is the start of the path.
    for namespace_depth in range(1, reported.count("/")):
        mount = reported.split("/", namespace_depth)[-1]
        if f"{path}/".startswith(mount):
            return mount
    return reported
