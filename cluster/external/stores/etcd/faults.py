"""Turns the errors of gRPC into those of a store. Pure.

A *member* is here one server of the etcd cluster, not a node of Conclave.

The messages appear in sys/health, so they must name no host, user or file. etcd's own texts name none, so they may be
quoted; gRPC's texts are never passed on. Source of the texts: etcd's api/v3rpc/rpctypes/error.go.
"""

from typing import Final

import grpc

from conclave.cluster.external.stores.store import StoreError, StoreMisconfigured
from conclave.formats.text import printable

DETAILS_CHARACTERS_MAX: Final = 120
_OF_ETCD: Final = "etcdserver: "


class MemberFailed(StoreError):
    """This member does not serve; another one may."""


class Unreachable(MemberFailed):
    """There is no connection to this member."""


class NoSuchRevision(StoreError):
    """The revision is compacted, or in the future."""


class AuthDisabled(StoreError):
    """There is no login, because etcd needs none."""


class LoginNeeded(StoreMisconfigured):
    """The token is missing, expired or outdated. The call had no effect."""


class Denied(StoreMisconfigured):
    """The user lacks a permission."""


_NO_SPACE: Final = "etcd has reached its quota (NOSPACE); compact and defragment it, then run `etcdctl alarm disarm`"
_NO_TOKEN: Final = LoginNeeded, "etcd rejects this node's auth token"
_TOO_LARGE: Final = StoreMisconfigured, "etcd limits requests to less than 1.5 MiB; raise its --max-request-bytes"
# By a part of a failed call's details: the class and the message of its error. The first match applies.
_KNOWN: Final[dict[str, tuple[type[StoreError], str]]] = {
    "database space exceeded": (StoreError, _NO_SPACE),
    "required revision": (NoSuchRevision, "etcd does not have this revision"),
    "too many requests": (StoreError, "etcd is overloaded"),
    "no leader": (MemberFailed, "etcd has no leader"),
    "authentication is not enabled": (AuthDisabled, "etcd needs no login"),
    "authentication failed": (StoreMisconfigured, "etcd rejects the username or the password"),
    "password was given for no password user": (StoreMisconfigured, "etcd rejects the username or the password"),
    "user name is empty": (LoginNeeded, "etcd requires a login; set username and password"),
    "invalid auth token": _NO_TOKEN,
    "revision of auth store is old": _NO_TOKEN,
    "revision in header is old": _NO_TOKEN,
    "permission denied": (Denied, "etcd denies access; the user needs a role with readwrite on the prefix in `path`"),
    "request is too large": _TOO_LARGE,
    "received message larger than max": _TOO_LARGE,
    "too many operations": (StoreMisconfigured, "etcd allows too few operations; raise its --max-txn-ops"),
}


def fault_of(code: grpc.StatusCode, details: str) -> StoreError:
    """Return the error for the status of a failed call."""
    for text, (kind, message) in _KNOWN.items():
        if text in details:
            return kind(message)
    if details.startswith(_OF_ETCD):
        return MemberFailed(f"etcd reports: {printable(details.removeprefix(_OF_ETCD)[:DETAILS_CHARACTERS_MAX])}")
    if code is grpc.StatusCode.UNIMPLEMENTED:
        return StoreMisconfigured("the server at this address does not have etcd's API v3")
    if code is grpc.StatusCode.UNAVAILABLE:
        return Unreachable("etcd is unreachable")
    return MemberFailed(f"a call to etcd has failed with the status {code.name}")
