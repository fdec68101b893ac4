"""The client of the server in memory. Requests and responses are translated as for HTTP, so both have their real forms."""

import uuid
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec
from msgspec import structs

from conclave.api.protocol.translate import MERGE_PATCH, PREFIX, RequestHeaders, request_of, take_body
from conclave.core.request import outcomes
from conclave.sdk.engine import Request, Response

type Fields = Mapping[str, Any] | None

REMOTE: Final = ("127.0.0.1", 0)


class Client:
    """Sends requests with one token, each after the last has ended. Paths are those after `/v1/`.

    A request returns its `Response`, with `data` as plain JSON values. A rejected one raises its `RequestError`, such as
    `NotFound` or `PermissionDenied`.

    Attributes:
        token: empty for none.
    """

    def __init__(self, send: Callable[[Request], Response], token: str, namespace: str = "") -> None:
        self.token = token
        self._send = send
        self._namespace = namespace

    def with_token(self, token: str) -> Client:
        """Return a client with another token; empty for none."""
        return Client(self._send, token, self._namespace)

    def with_policy(self, policy: str) -> Client:
        """Return a client with a new token that has this policy, in HCL or JSON, and `default`."""
        name = f"test-{uuid.uuid4()}"
        self.write(f"sys/policies/acl/{name}", {"policy": policy})
        return self._client_of(self.write("auth/token/create", {"policies": [name]}))

    def in_namespace(self, namespace: str) -> Client:
        """Return a client with the same token in an existing namespace, by its whole path."""
        return Client(self._send, self.token, namespace)

    def login(self, path: str, fields: Fields = None) -> Client:
        """Send a login without a token, and return a client with the new one."""
        return self._client_of(self.with_token("").write(path, fields))

    def mount(self, kind: str, path: str = "") -> None:
        """Mount a secrets engine; by default at the name of its type."""
        self.write(f"sys/mounts/{path or kind}", {"type": kind})

    def enable_auth(self, kind: str, path: str = "") -> None:
        """Enable an auth method below `auth/`; by default at the name of its type."""
        self.write(f"sys/auth/{path or kind}", {"type": kind})

    def read(self, path: str, query: Fields = None) -> Response:
        return self._request(b"GET", path, query=query)

    def write(self, path: str, fields: Fields = None) -> Response:
        return self._request(b"POST", path, fields=fields)

    def patch(self, path: str, fields: Fields = None) -> Response:
        return self._request(b"PATCH", path, fields=fields)

    def delete(self, path: str, query: Fields = None) -> Response:
        return self._request(b"DELETE", path, query=query)

    def list(self, path: str, query: Fields = None) -> Sequence[str]:
        """Return the names in a directory; an empty one raises `NotFound`, as in Vault."""
        names: Sequence[str] = self._request(b"LIST", path, query=query).data["keys"]
        return names

    def _client_of(self, response: Response) -> Client:
        if response.auth is None or not response.auth.client_token:
            raise ValueError("the response has no token")
        return self.with_token(response.auth.client_token)

    def _request(self, method: bytes, path: str, *, query: Fields = None, fields: Fields = None) -> Response:
        return with_plain_data(self._send(self._new_request(method, path, query, fields)))

    def _new_request(self, method: bytes, path: str, query: Fields, fields: Fields) -> Request:
        content_type = MERGE_PATCH if method == b"PATCH" else ""
        request = request_of(
            method,
            PREFIX + quote(path.removeprefix("/")).encode(),
            urlencode({name: _query_text(value) for name, value in (query or {}).items()}).encode(),
            RequestHeaders(self.token, self._namespace.encode(), content_type=content_type),
            request_id=str(uuid.uuid4()),
            remote=REMOTE,
        )
        take_body(request, b"" if fields is None else msgspec.json.encode(dict(fields)))
        return request


def with_plain_data(response: Response) -> Response:
    """Return a response whose data is what a client would decode."""
    data = None if response.data is None else msgspec.json.decode(outcomes.json_text(response.data))
    return structs.replace(response, data=data)


def _query_text(value: object) -> str:
    if isinstance(value, list | tuple):
        return ",".join(map(_query_text, value))
    return str(value).lower() if isinstance(value, bool) else str(value)
