"""Access to the API server of a Kubernetes cluster, for the engine, the auth method, service registration and the injector.

`ApiServer` calls any cluster, with a client and a token that the caller has configured. `OwnCluster` calls the cluster in
whose pod this process runs, with the credentials that Kubernetes puts into each pod.

Source: the API reference of Kubernetes 1.24 and later; its page "Accessing the Kubernetes API from a Pod".
"""

import asyncio
import os
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from msgspec import Struct

import conclave
from conclave.formats.text import clean_value
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings, Reply, check_address, rejected
from conclave.sdk.connectors.retries import with_default_retries
from conclave.sdk.errors import InvalidRequest, Unavailable

HOST_VARIABLES: Final = ("KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT_HTTPS")
"""Environment variables in each pod."""
POD_DIRECTORY: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
USER_AGENT: Final = f"conclave/{conclave.__version__}"
"""The API server records who has changed each field of an object, and takes that name from the user agent."""
_BUSY: Final = frozenset({408, 429})  # Request Timeout, Too Many Requests
_ALREADY_EXISTS: Final = 409
_INVALID_OBJECT: Final = frozenset({400, 422})


class Metadata(Struct, frozen=True, rename="camel"):
    """The name, version, labels and annotations of an object."""

    name: str = ""
    uid: str = ""
    resource_version: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    deletion_timestamp: datetime | None = None


class Object(Struct, frozen=True):
    """An object of any kind."""

    metadata: Metadata


class PodCredentials(Struct, frozen=True):
    """The credentials in each pod."""

    authorities_pem: str = ""
    token: str = ""


def pod_credentials() -> PodCredentials:
    """Read the credentials of this pod, which Kubernetes renews every hour. Their volume is in memory.

    Raises:
        InvalidRequest: there are none.
    """
    try:
        return PodCredentials((POD_DIRECTORY / "ca.crt").read_text(), (POD_DIRECTORY / "token").read_text().strip())
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "not text"
        raise InvalidRequest(f"this node has no credentials of a pod ({reason})") from None


def pod_address() -> str:
    """Return the address of the API server of this pod's cluster; empty outside of a cluster."""
    host, port = (os.environ.get(name, "") for name in HOST_VARIABLES)
    port = port or os.environ.get("KUBERNETES_SERVICE_PORT", "")
    if not host or not port:
        return ""
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


def is_pod_cluster(address: str) -> bool:
    """Whether an address is that of the API server of this pod's cluster."""
    known = (pod_address(), "https://kubernetes.default.svc", "https://kubernetes.default.svc.cluster.local")
    return address.rstrip("/").removesuffix(":443") in {each.removesuffix(":443") for each in known if each}


def server_address(host: str) -> str:
    """Return the address for a `kubernetes_host`, which may lack its scheme.

    Raises:
        InvalidRequest: it is invalid.
    """
    host = clean_value(host)
    return check_address(host if "://" in host else f"https://{host}", "kubernetes_host")


def bearer_token(text: str, name: str) -> str:
    """Return a token without surrounding white space.

    Raises:
        InvalidRequest: a header cannot hold it; the message has `name`, and not the token.
    """
    token = clean_value(text)
    if not (token.isascii() and token.isprintable()):
        raise InvalidRequest(f"{name} must be one line of ASCII characters; remove its line breaks")
    return token


class ApiServer:
    """Requests to an API server with a certain token."""

    def __init__(self, client: HttpClient, token: str) -> None:
        self._client = client
        self._token = token

    async def call(self, method: str, path: str, value: Any = None, *, is_idempotent: bool = False) -> Reply:
        """Send a request; arguments as for `HttpClient.call`. The value of a PATCH follows RFC 6902.

        A throttled call is repeated. After other failures, only GET, DELETE and a call with `is_idempotent` are.

        Raises:
            InvalidRequest: the token is malformed.
            Unavailable: the server cannot be reached, or is busy.
        """
        headers = {"User-Agent": USER_AGENT}
        # The token is checked at each call, because older releases stored any string as a token.
        if token := bearer_token(self._token, "the token for the API server"):
            headers["Authorization"] = f"Bearer {token}"
        if method == "PATCH":
            headers["Content-Type"] = "application/json-patch+json"
        reply = await with_default_retries(
            lambda: self._client.call(method, path, value, headers=headers),
            is_idempotent=is_idempotent or method in {"GET", "DELETE"},
        )
        if reply.status in _BUSY:
            raise Unavailable(f"the API server is busy: {reply.status} {reply.reason}")
        return reply

    async def metadata(self, path: str, what: str) -> Metadata:
        """Return the metadata of an object.

        Args:
            path: "/api/v1/namespaces/shop", percent-encoded.
            what: the kind of object, for messages.

        Raises:
            InvalidRequest: it cannot be read.
            Unavailable: the server cannot be reached, or its response is invalid.
        """
        reply = await self.call("GET", path)
        if not reply.is_success:
            raise rejected(reply, f"reading the {what} failed")
        return reply.read(Object).metadata

    async def namespace_labels(self, namespace: str) -> dict[str, str]:
        """Return the labels of a namespace; errors as for `metadata`."""
        return (await self.metadata(f"/api/v1/namespaces/{quote(namespace, safe='')}", "namespace")).labels


# -- the cluster of this pod --


class Secret(Struct, frozen=True):
    """A Secret, with decoded values."""

    metadata: Metadata
    data: dict[str, bytes] = {}


def object_path(namespace: str, resource: str, name: str = "") -> str:
    """Return the path of an object of the core group; without a name, that of its collection."""
    return f"/api/v1/namespaces/{quote(namespace, safe='')}/{resource}/{quote(name, safe='')}".removesuffix("/")


class OwnCluster:
    """Requests to this pod's API server, always with the pod's newest credentials.

    Each raises `InvalidRequest` if it is rejected, and `Unavailable` if there is no valid response.
    """

    def __init__(self) -> None:
        self._settings = HttpSettings("")  # `_call` replaces these settings and the client by those of the pod.
        self._client = HttpClient(self._settings)

    async def read[T](self, path: str, as_type: type[T]) -> T:
        """Return an object or a collection."""
        return (await self._call("GET", path)).read(as_type)

    async def create_if_missing(self, path: str, value: Mapping[str, object]) -> None:
        """Add an object to a collection, unless that has one of this name."""
        await self._call("POST", path, value, tolerated_status=_ALREADY_EXISTS)

    async def patch(self, path: str, values: Mapping[str, object], *, unchanged: Metadata | None = None) -> None:
        """Set fields of an object.

        Args:
            path: of the object.
            values: by JSON pointer; bytes are sent in base64.
            unchanged: reject the patch if the object has changed since this was read.
        """
        if unchanged is not None:  # The API server rejects a patch that sets another version than the object's.
            values = {**values, "/metadata/resourceVersion": unchanged.resource_version}
        # In a JSON patch, "add" also replaces a field that exists.
        await self._call("PATCH", path, [{"op": "add", "path": key, "value": value} for key, value in values.items()])

    async def aclose(self) -> None:
        """Close the connections."""
        await self._client.aclose()

    async def _call(
        self, method: str, path: str, value: object = None, *, tolerated_status: int | None = None
    ) -> Reply:
        credentials = await asyncio.to_thread(pod_credentials)
        settings = HttpSettings(pod_address(), credentials.authorities_pem)
        if settings != self._settings:
            await self._client.aclose()
            self._client = HttpClient(settings)
            self._settings = settings
        reply = await ApiServer(self._client, credentials.token).call(method, path, value)
        if not reply.is_success and reply.status != tolerated_status:
            # The response to an invalid object can quote that object, which may be a Secret. So the error omits the body.
            shown = Reply(reply.status, reply.reason, b"") if reply.status in _INVALID_OBJECT else reply
            raise rejected(shown, f"{method} {path}")
        return reply
