"""The API server of a Kubernetes cluster, as far as the engine needs it.

For a lease, the engine creates up to three *objects* there, in this order: a role, a binding, and a service account. They
share a name, and an annotation with the lease's *mark*, a random string. The first object owns the others, so that Kubernetes
removes them with it.

Kubernetes gives each object a unique id, its *uid*. Each object is deleted with its uid as a precondition: that needs no
right to read it, and a foreign object of the same name stays. If a uid was not recorded, the mark tells whether the object is
the lease's.

The *uids* of a lease are a dict by kind of object. Each kind is in one of three states:

    entry          the object             `Cluster.remove`
    a uid          was created            deletes it, if it still has this uid
    NOT_CREATED    was not created        skips it
    none           may have been created  looks for the mark, and deletes the object if it has it
"""

import re
from typing import Any, Final
from urllib.parse import quote

import msgspec
from msgspec import Struct

from conclave.engines.kubernetes.roles import Role
from conclave.sdk import InvalidRequest, RequestError, Unavailable
from conclave.sdk.connectors.http_client import Reply, rejected
from conclave.sdk.connectors.kubernetes_client import ApiServer, Object
from conclave.sdk.formats import base64_text

TOKEN_SECONDS_MIN: Final = 600
"""Kubernetes issues no shorter token. The token of a generated account is revoked earlier, with the account."""
NAME_CHARACTERS_MAX: Final = 253
RBAC: Final = "rbac.authorization.k8s.io"
MARK: Final = "conclave/lease"
UNMARKED: Final = "imported"
"""The mark of a lease from Vault or OpenBao, whose objects carry none."""
NOT_CREATED: Final = ""
"""Stands for the uid of an object that the lease certainly does not have."""
LABELS: Final = {"app.kubernetes.io/managed-by": "conclave", "app.kubernetes.io/created-by": "conclave-kubernetes"}
_NAME_PART: Final = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
_DRY_RUN: Final = {"dryRun": ["All"], "propagationPolicy": "Foreground"}
"""Options of a DELETE that changes nothing, and returns the whole object, because its deletion would be pending."""
_UNKNOWN_PATH: Final = b"could not find the requested resource"
# For each kind of object: the root of its API, and the name of its collection.
_DIRECTORIES: Final = {
    "ServiceAccount": ("/api/v1", "serviceaccounts"),
    "Role": (f"/apis/{RBAC}/v1", "roles"),
    "RoleBinding": (f"/apis/{RBAC}/v1", "rolebindings"),
    "ClusterRole": (f"/apis/{RBAC}/v1", "clusterroles"),
    "ClusterRoleBinding": (f"/apis/{RBAC}/v1", "clusterrolebindings"),
}


class LeasedObjects(Struct, frozen=True, array_like=True):
    """The data of a lease. New fields come last, with defaults.

    Attributes:
        namespace: of the account.
        name: of the account and all objects beside it.
        kinds: of the objects that are created, in order; none for an account that existed.
        mark: a random string that the objects carry.
    """

    namespace: str
    name: str
    kinds: list[str]
    mark: str


class Cluster(ApiServer):
    """A cluster, and the token that manages it."""

    async def remove(self, objects: LeasedObjects, uids: dict[str, str]) -> None:
        """Delete the objects of a lease, the account first: its token is invalid from then on.

        Raises:
            RequestError: the first failure; the other objects were still tried.
        """
        failures = []
        for kind in reversed(objects.kinds):
            try:
                await self._delete(kind, objects, uids.get(kind))
            except RequestError as error:
                failures.append(error)
        if failures:
            raise failures[0]

    async def _delete(self, kind: str, objects: LeasedObjects, uid: str | None) -> None:
        """Delete one object of a lease. `uid` is None if the lease's uids have no entry for it."""
        path = f"{_collection_path(kind, objects.namespace)}/{quote(objects.name, safe='')}"
        if uid is None:
            uid = await self._marked_uid(kind, path, objects.mark)
        if uid != NOT_CREATED:
            reply = await self.call("DELETE", path, {"preconditions": {"uid": uid}})
            # 409 means that the precondition has failed: a foreign object has this name now.
            if not (reply.is_success or reply.status == 409 or _is_missing(reply)):
                raise rejected(reply, f"deleting the {kind} failed")

    async def _marked_uid(self, kind: str, path: str, mark: str) -> str:
        """Return the uid of an object; `NOT_CREATED` if it is missing or lacks the mark."""
        reply = await self.call("GET", path)
        if reply.status == 403:  # the rights that Vault documents have no `get`
            reply = await self.call("DELETE", f"{path}?dryRun=All", _DRY_RUN)
        if _is_missing(reply):
            return NOT_CREATED
        if not reply.is_success:
            raise rejected(reply, f"deleting the {kind} failed")
        metadata = reply.read(Object).metadata
        return metadata.uid if metadata.annotations.get(MARK, UNMARKED) == mark else NOT_CREATED

    async def token(self, namespace: str, account: str, seconds: int, audiences: list[str]) -> tuple[str, int]:
        """Return a token of an account, and how many seconds it lives."""
        path = f"{_collection_path('ServiceAccount', namespace)}/{quote(account, safe='')}/token"
        spec: dict[str, Any] = {"expirationSeconds": seconds}
        if audiences:
            spec["audiences"] = audiences
        value = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec}
        reply = await self.call("POST", path, value, is_idempotent=True)  # Tokens are not stored.
        if not reply.is_success:
            raise rejected(reply, "creating the token failed")
        token = str(reply.json()["status"]["token"])
        return token, _lifetime(token)


class Creation:
    """Creates the objects of a lease.

    Attributes:
        uids: what is known about the objects, also after `run` has failed; empty before it has begun.
    """

    def __init__(self, cluster: Cluster, objects: LeasedObjects) -> None:
        self._cluster = cluster
        self._objects = objects
        self.uids: dict[str, str] = {}

    async def run(self, role: Role) -> None:
        """Create the objects in order, for a role with its parsed rules. The first object owns the others."""
        objects = self._objects
        self.uids = dict.fromkeys(objects.kinds, NOT_CREATED)
        owner: dict[str, str] | None = None
        for kind in objects.kinds:
            await self._create(kind, _manifest(kind, objects, role, owner))
            if owner is None:
                owner = {"apiVersion": _version(kind), "kind": kind, "name": objects.name, "uid": self.uids[kind]}

    async def _create(self, kind: str, manifest: dict[str, Any]) -> None:
        del self.uids[kind]  # The outcome is unknown until the API server has accepted or rejected the object.
        reply = await self._cluster.call("POST", _collection_path(kind, self._objects.namespace), manifest)
        if not reply.is_success:
            if reply.status < 500:  # After a server's error, the object may exist.
                self.uids[kind] = NOT_CREATED
            raise rejected(reply, f"creating the {kind} failed")
        self.uids[kind] = reply.read(Object).metadata.uid


def object_name(text: str) -> str:
    """Return a string as the name of a service account (RFC 1123), with dashes for characters that it cannot have.

    Raises:
        InvalidRequest: it has no letter or digit.
    """
    name = text.lower()[:NAME_CHARACTERS_MAX]
    if not all(map(_NAME_PART.fullmatch, name.split("."))):
        name = re.sub(r"[^a-z0-9]", "-", name).strip("-")
    if not name:
        raise InvalidRequest("name_template gives a name without a letter or digit")
    return name


def _is_missing(reply: Reply) -> bool:
    """Tell whether the API server lacks the object. A proxy without its route, or a wrong path, also gives a 404."""
    return reply.status == 404 and b'"NotFound"' in reply.body and _UNKNOWN_PATH not in reply.body


def _lifetime(token: str) -> int:
    """Return the seconds from a token's issue to its expiry; it is not verified, since the API server has just sent it."""
    try:
        part = token.split(".")[1]
        claims = msgspec.json.decode(base64_text.decode_url(part))
        return int(claims["exp"]) - int(claims["iat"])
    except IndexError, KeyError, TypeError, ValueError:
        raise Unavailable("the API server returned an invalid token") from None


def _version(kind: str) -> str:
    return "v1" if kind == "ServiceAccount" else f"{RBAC}/v1"


def _collection_path(kind: str, namespace: str) -> str:
    root, plural = _DIRECTORIES[kind]
    return (
        f"{root}/{plural}" if kind.startswith("Cluster") else f"{root}/namespaces/{quote(namespace, safe='')}/{plural}"
    )


def _manifest(kind: str, objects: LeasedObjects, role: Role, owner: dict[str, str] | None) -> dict[str, Any]:
    metadata: dict[str, Any] = {
        "name": objects.name,
        "labels": role.extra_labels | LABELS,
        "annotations": role.extra_annotations | {MARK: objects.mark},
    }
    if not kind.startswith("Cluster"):
        metadata["namespace"] = objects.namespace
    if owner is not None:
        metadata["ownerReferences"] = [owner]
    return {"apiVersion": _version(kind), "kind": kind, "metadata": metadata, **_content(kind, objects, role)}


def _content(kind: str, objects: LeasedObjects, role: Role) -> dict[str, Any]:
    if kind == "ServiceAccount":
        return {}
    if kind.endswith("Binding"):
        referred = {
            "apiGroup": RBAC,
            "kind": role.kubernetes_role_type,
            "name": role.kubernetes_role_name or objects.name,
        }
        subject = {"kind": "ServiceAccount", "name": objects.name, "namespace": objects.namespace}
        return {"roleRef": referred, "subjects": [subject]}
    assert role.rules is not None, "the caller parses the rules of an older role"
    return {"rules": role.rules.rules}
