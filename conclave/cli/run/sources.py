"""Reads the secrets of a program, and revokes their leases."""

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from conclave.agent.errors import is_final
from conclave.agent.mounts import Mount
from conclave.cli.command import doing
from conclave.cli.kv_paths import nothing_at
from conclave.cli.run.variables import variables_of
from conclave.client.api import Client
from conclave.client.errors import NEEDS_APPROVAL, CommandError, Missing, Rejected, ServerError
from conclave.client.responses import json_object

REVOKE_SECONDS_MAX: Final = 10.0
"""Long enough for an election. A lease that is not revoked still expires."""
RETRY_SECONDS: Final = 0.5


class Reading(NamedTuple):
    """A secret as it was read at one time.

    Attributes:
        path: in the API.
        fields: the secret's own data.
    """

    path: str
    mount: Mount
    response: dict[str, Any]
    read_at: float
    fields: dict[str, Any]
    variables: dict[bytes, bytes]

    @property
    def lease_id(self) -> str:
        return str(self.response.get("lease_id") or "")

    @property
    def is_stored(self) -> bool:
        """Whether a client has written it, as opposed to an engine."""
        return self.mount.is_kv or self.mount.path == "cubbyhole/"


class Sources:
    """The secrets of one command.

    Args:
        allowed: the dangerous names that keys may have.

    Attributes:
        client: for later requests, which neither ask nor wait for an approval.
        readings: the newest usable one of each path, in the order of the flags. Other threads replace them.
        lease_ids: those that are still to be revoked, also of secrets that were not usable.
    """

    def __init__(self, client: Client, allowed: list[str], warn: Callable[[str], None]) -> None:
        self.client = client.without_approvals()
        self._first_client = client.needing_results()
        self.warn = warn
        self.readings: list[Reading] = []
        self.lease_ids: set[str] = set()
        self._allowed = allowed

    def add(self, typed: str) -> None:
        """Read a path as `kv get` takes it, or else as the API has it.

        Raises:
            CommandError: the secret is missing, or cannot become variables.
        """
        path, mount = "/".join(filter(None, typed.split("/"))), Mount()
        with doing(f"Error reading {path}"), suppress(Missing):  # a server without this route has no versions
            mount = Mount.of(self.client.fetch("GET", f"sys/internal/ui/mounts/{path}"), path)
        namespace, found, key = f"/{path}/".partition(f"/{mount.path}")
        literal = f"{namespace}{found}data/{key}".strip("/") if mount.is_versioned else path
        try:
            reading = self.read(self._first_client, literal, mount)
        except Rejected as error:
            is_absent = error.status in (403, 404) and NEEDS_APPROVAL not in error.cause
            if not (is_absent and mount.is_versioned and key.startswith("data/")):
                raise
            reading = self.read(self._first_client, path, mount)
        for each in self.readings:  # An approval can take hours.
            if each.lease_id and 0 < each.response["lease_duration"] < reading.read_at - each.read_at:
                raise ServerError(
                    f"The lease of {each.path} has expired during the wait for {path}; name that path first"
                )
        self.readings.append(reading)

    def read(self, client: Client, path: str, mount: Mount) -> Reading:
        """Read a path of the API; from any thread.

        Raises:
            CommandError: as for `add`.
        """
        try:
            with doing(f"Error reading {path}"):
                response = client.fetch("GET", path)
        except Missing as error:
            if json_object(error.body).get("data"):
                raise ServerError(f"{nothing_at(path)}: its newest version is deleted") from None
            error.args = error.args if error.messages else (f"{nothing_at(path)}: it is missing, or is a folder",)
            raise
        if response.get("lease_id"):
            self.lease_ids.add(response["lease_id"])
        fields = (response.get("data") or {}).get("data") if mount.is_versioned else response.get("data")
        if not isinstance(fields, dict):
            raise nothing_at(path)
        return Reading(path, mount, response, time.time(), fields, variables_of(path, fields, self._allowed))

    def revoke(self, lease_ids: Iterable[str]) -> None:
        """Revoke leases, and warn of those that remain; from any thread."""
        client = self.client.replaced(timeout_seconds=REVOKE_SECONDS_MAX, retries_max=0)
        deadline = time.monotonic() + REVOKE_SECONDS_MAX
        for lease_id in self.lease_ids.intersection(lease_ids):
            while (error := _revoke(client, lease_id)) and not is_final(error) and time.monotonic() < deadline:
                time.sleep(RETRY_SECONDS)
            if not error or is_final(error):
                self.lease_ids.discard(lease_id)
            if error and not (_is_denied(error) and _shorten(client, lease_id)):
                right = f'the token needs "update" at sys/leases/revoke/{lease_id.rpartition("/")[0]}/*'
                reason = right if _is_denied(error) else " ".join(str(error).split())
                self.warn(f"Warning: the lease {lease_id} is not revoked, and lasts until it expires: {reason}")


def merged(readings: Iterable[Reading]) -> dict[bytes, bytes]:
    """Return the variables of all readings; a later one wins."""
    return {name: value for each in readings for name, value in each.variables.items()}


def _revoke(client: Client, lease_id: str) -> CommandError | None:
    """Try both forms of the request, because a policy may allow either. Return the failure."""
    failure = None
    for path in (f"sys/leases/revoke/{lease_id}", "sys/leases/revoke"):
        try:
            client.request("PUT", path, body={"lease_id": lease_id, "sync": True})
        except CommandError as error:
            failure = error
            if not _is_denied(error):
                break
        else:
            return None
    return failure


def _shorten(client: Client, lease_id: str) -> bool:
    """Let a lease expire in a second, and tell whether it will. The default policy allows only renewals."""
    try:
        response = client.fetch("PUT", "sys/leases/renew", {"lease_id": lease_id, "increment": 1})
    except CommandError:
        return False
    return response.get("lease_duration") in (0, 1)


def _is_denied(error: CommandError) -> bool:
    return isinstance(error, Rejected) and error.status == 403
