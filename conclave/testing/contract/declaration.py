"""What an author tells the contract test about an engine and its external system.

The contract test checks that an engine leaves no forgotten account and returns no invalid credential, whatever fails. The
author subclasses `Contract`, and lists the requests to test as `Action`s.

A *call* is one exchange between the engine and its system. Calls pass through a *relay* (`relay.py`), which can hold one of
them. A *trial* runs one action on a new server, and injects one *fault*, such as a broken connection, during one of its
calls. `trials.py` runs a trial for each call and each fault, and has the checks.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec import Struct

from conclave.testing.client import Fields
from conclave.testing.contract.server import ContractServer


class Action(Struct, frozen=True):
    """A request that calls the external system, with the background work that is due after it.

    Attributes:
        name: for messages.
        method: "GET", "POST", "PATCH" or "DELETE"; empty for background work only.
        path: after `/v1/`.
        fields: the body; the query of a GET.
        lease_of: a path that is read first, without faults. Its lease becomes the field `lease_id`.
        prepare: more set-up before the request, without faults.
        after_seconds: the clock moves by this first, so that a lease expires or a rotation is due.
        overlaps: other actions that run during each of its calls. A copy of itself always does.
        is_rejected: it must fail, for example because somebody else's account has the name.
        deletes: the paths whose credentials may be gone afterwards.
        is_idempotent: each of its calls can be repeated, so it must also succeed after a broken connection.
    """

    name: str
    method: str = ""
    path: str = ""
    fields: Fields = None
    lease_of: str = ""
    prepare: Callable[[ContractServer], object] | None = None
    after_seconds: float = 0
    overlaps: Sequence[Action] = ()
    is_rejected: bool = False
    deletes: Sequence[str] = ()
    is_idempotent: bool = False

    def __str__(self) -> str:
        return self.name

    @classmethod
    def renew(cls, path: str) -> Action:
        """Return the renewal of a lease from this path, which also overlaps with its revocation."""
        return cls("renew", "POST", "sys/leases/renew", lease_of=path, overlaps=[cls.revoke(path)])

    @classmethod
    def revoke(cls, path: str, *, is_idempotent: bool = False) -> Action:
        """Return the revocation of a lease from this path."""
        return cls("revoke", "POST", "sys/leases/revoke", {"sync": True}, lease_of=path, is_idempotent=is_idempotent)


class Contract(ABC):
    """An engine and its external system. Its methods reach that system directly, not through a relay.

    Attributes:
        static_paths: these return a stored credential. Whenever a read succeeds, the credential must log in.
        dynamic_paths: these issue a credential. They must work after a fault, which also proves the mount's own credential.
        own_account_actions: requests that would make a role hand out the mount's own account. Each must be refused
            with `own_account_error`.
        settle_seconds: the time that the engine gets to repair a fault.
    """

    static_paths: Sequence[str] = ()
    dynamic_paths: Sequence[str] = ()
    own_account_actions: Sequence[Action] = ()
    settle_seconds: float = 600

    def reset(self) -> None:  # noqa: B027  # optional
        """Prepare the system for a trial: restore rotated passwords, and create the accounts of other people."""

    @abstractmethod
    def inventory(self) -> Mapping[str, object]:
        """Return the system's objects by name, each with what must not change; leave out passwords that are rotated.

        The result after `tear_down` must equal the one before `set_up`.
        """

    @abstractmethod
    def set_up(self, vault: ContractServer) -> None:
        """Mount the engine on a new server, and configure it with an address from `vault.relay`."""

    @abstractmethod
    def logs_in(self, path: str, data: Any, /) -> bool:
        """Tell whether the system accepts the credential in the data of a response from this path."""

    def fetch(self, path: str) -> Action:
        """Return the request for the credential at a path."""
        return Action(f"read {path}", "GET", path)

    def tear_down(self, vault: ContractServer) -> None:  # noqa: B027  # optional
        """Make further assertions, and delete the roles that own objects in the system. The leases are revoked already."""
