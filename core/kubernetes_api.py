"""Access to the API server of a Kubernetes cluster, for the engine, the auth method, service registration and the injector.

Source: the API reference of Kubernetes 1.24 and later; its page "Accessing the Kubernetes API from a Pod".
"""

import asyncio
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Literal, TypeVar
from urllib.parse import quote

import msgspec
from msgspec import Struct

from conclave.core.errors import InvalidRequest
from conclave.core.http_calls import HttpClient, HttpSettings, Reply, refused
from conclave.core.yaml_text import read_yaml

T = TypeVar("T")

HOST_VARIABLES: Final = ("KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT_HTTPS")
"""Environment variables in each pod."""
POD_FOLDER: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")


class PodCredentials(Struct, frozen=True):
    """The credentials in each pod."""

    authorities_pem: str = ""
    token: str = ""


def pod_credentials() -> PodCredentials:
    """Read the credentials of this pod, which Kubernetes renews every hour. Must not run on the event loop.

    Raises:
        InvalidRequest: there are none.
    """
    try:
        return PodCredentials((POD_FOLDER / "ca.crt").read_text(), (POD_FOLDER / "token").read_text().strip())
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "not a text"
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


class ApiServer:
    """Requests to an API server with a certain token."""

    def __init__(self, client: HttpClient, token: str) -> None:
        self._client, self._token = client, token

    async def call(self, method: str, path: str, value: Any = None) -> Reply:
        """Send a request; arguments and errors as for `HttpClient.call`. The value of a PATCH follows RFC 6902."""
        kind = {"Content-Type": "application/json-patch+json"} if method == "PATCH" else {}
        return await self._client.call(method, path, value, headers={"Authorization": f"Bearer {self._token}", **kind})

    async def metadata(self, path: str, what: str) -> dict[str, Any]:
        """Return the metadata of an object.

        Args:
            path: "/api/v1/namespaces/shop", percent-encoded.
            what: the kind of object, for messages.

        Raises:
            InvalidRequest: it cannot be read.
            Unavailable: the server cannot be reached, or its answer is invalid.
        """
        reply = await self.call("GET", path)
        if not reply.is_success:
            raise refused(reply, f"reading the {what} failed")
        return reply.read(_Object).metadata

    async def namespace_labels(self, namespace: str) -> dict[str, str]:
        """Return the labels of a namespace; errors as for `metadata`."""
        return dict(
            (await self.metadata(f"/api/v1/namespaces/{quote(namespace, safe='')}", "namespace")).get("labels") or {}
        )


class _Object(Struct):
    metadata: dict[str, Any]


# -- the cluster of this pod --


class Metadata(Struct, frozen=True, rename="camel"):
    """The name, version and labels of an object."""

    name: str
    resource_version: str = ""
    labels: dict[str, str] = {}


class Secret(Struct, frozen=True):
    """A Secret, with decoded values."""

    metadata: Metadata
    data: dict[str, bytes] = {}


def object_path(namespace: str, resource: str, name: str = "") -> str:
    """Return the path of an object of the core group; without a name, that of its collection."""
    return f"/api/v1/namespaces/{quote(namespace, safe='')}/{resource}/{quote(name, safe='')}".removesuffix("/")


class OwnCluster:
    """Requests to this pod's API server, always with the pod's newest credentials.

    Each raises `InvalidRequest` if it is refused, and `Unavailable` if there is no valid answer.
    """

    def __init__(self) -> None:
        self._settings = HttpSettings("")
        self._client = HttpClient(self._settings)

    async def read(self, path: str, as_type: type[T]) -> T:
        """Return an object or a collection."""
        return (await self._call("GET", path)).read(as_type)

    async def create_if_missing(self, path: str, value: Mapping[str, object]) -> None:
        """Add an object to a collection, unless that has one of this name."""
        await self._call("POST", path, value, tolerated=409)

    async def patch(self, path: str, values: Mapping[str, object], *, unchanged: Metadata | None = None) -> None:
        """Set fields of an object.

        Args:
            path: of the object.
            values: by JSON pointer; bytes are sent in base64.
            unchanged: refuse the patch if the object has changed since this was read.
        """
        if unchanged is not None:
            values = {**values, "/metadata/resourceVersion": unchanged.resource_version}
        await self._call("PATCH", path, [{"op": "add", "path": key, "value": value} for key, value in values.items()])

    async def aclose(self) -> None:
        """Close the connections."""
        await self._client.aclose()

    async def _call(self, method: str, path: str, value: object = None, *, tolerated: int = 0) -> Reply:
        credentials = await asyncio.to_thread(pod_credentials)
        settings = HttpSettings(pod_address(), credentials.authorities_pem)
        if settings != self._settings:
            await self._client.aclose()
            self._settings, self._client = settings, HttpClient(settings)
        reply = await ApiServer(self._client, credentials.token).call(method, path, value)
        if not reply.is_success and reply.status != tolerated:
            # The messages for an invalid object can quote it, and it may be a Secret.
            shown = Reply(reply.status, reply.reason, b"") if reply.status in {400, 422} else reply
            raise refused(shown, f"{method} {path}")
        return reply


# -- selectors --


class Requirement(Struct, frozen=True, rename="camel"):
    """One expression of a label selector."""

    key: str
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"]
    values: list[str] = []


class Selector(Struct, frozen=True, rename="camel"):
    """A label selector; all its parts must hold."""

    match_labels: dict[str, str] = {}
    match_expressions: list[Requirement] = []

    def matches(self, labels: dict[str, str]) -> bool:
        """Tell whether an object with these labels is selected."""
        return all(labels.get(name) == value for name, value in self.match_labels.items()) and all(
            {
                "In": each.key in labels and labels[each.key] in each.values,
                "NotIn": labels.get(each.key) not in each.values,
                "Exists": each.key in labels,
                "DoesNotExist": each.key not in labels,
            }[each.operator]
            for each in self.match_expressions
        )


def read_object(text: str, as_type: type[T]) -> T:
    """Return a JSON or YAML text as a type.

    Raises:
        ValueError: it cannot be read, or is something else.
    """
    return msgspec.convert(read_yaml(text), as_type)
