"""The client through which the replication commands read and change one cluster, with the routes below sys/replication/dr/.

A primary writes its changes to an *archive*, in numbered *segments*, and each secondary replays them. A *pairing* links the
primary with one secondary. A cluster that is promoted writes a *claim*: a segment that makes it the archive's only writer.
"""

from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from conclave.cli.command import Call, doing
from conclave.cli.output import show_warnings
from conclave.cli.settings import bulk_settings
from conclave.client.api import Client
from conclave.client.errors import Rejected, ServerError, UsageError
from conclave.formats.durations import NANOSECONDS
from conclave.formats.redaction import shown_address
from conclave.formats.text import clean_value

ROUTES: Final = "sys/replication/dr/"
STEP_SECONDS: Final = 600
"""The default of -timeout; enough to load a large base snapshot."""


class Status(NamedTuple):
    """The fields of the route `status` that the commands use. "WAL" is Vault's word; here it means a segment of the archive.

    Attributes:
        mode: "primary", "secondary", or "disabled" for a cluster without replication.
        state: "idle" for a secondary that follows no primary, such as a demoted primary.
        reason: why replication does not work; "" if it does.
        known_secondaries: on a primary, the names of its pairings.
        secondary_id: on a secondary, the name of its pairing; "" if it has none.
        superseded: whether another cluster has claimed the archive.
        pairing_may_help: whether a new pairing may end the problem in `reason`.
        last_dr_wal: the number of the last segment that this cluster has written as the primary.
        last_remote_wal: the number of the last segment that a secondary has applied.
        early_expiry_seconds: how much too early tokens and leases would expire after a promotion, because the clusters'
            times differ.
        differences: warnings about a secondary's archive settings and time.
    """

    mode: str
    state: str = ""
    reason: str = ""
    cluster_id: str = ""
    archive: str = ""
    known_secondaries: tuple[str, ...] = ()
    secondary_id: str = ""
    superseded: bool = False
    pairing_may_help: bool = False
    last_dr_wal: int = 0
    last_remote_wal: int = 0
    last_remote_time: str = ""
    lag_seconds: float = 0
    early_expiry_seconds: int = 0
    differences: tuple[str, ...] = ()

    def follows(self, primary: Status) -> bool:
        """Tell whether both clusters know their pairing, and this one has not stopped."""
        is_paired = self.cluster_id == primary.cluster_id and self.secondary_id in primary.known_secondaries
        return is_paired and self.state != "idle"


class Cluster:
    """The cluster at an address; by default at -address. Requests go to its root namespace."""

    def __init__(self, call: Call, address: str | None = None, token: str = "") -> None:
        settings = bulk_settings(call.client.settings)
        address = settings.address if address is None else clean_value(address)
        if not address.startswith(("https://", "http://", "unix://")):
            raise UsageError("A cluster's address must look like https://vault.example.com:8200")
        uses_token_of_named_server = settings.server and settings.token and not token
        if uses_token_of_named_server and address.rstrip("/") != settings.address:
            raise UsageError(
                f'The token of the server "{settings.server}" goes only to its own address. '
                "To use one token for both clusters, set -address and VAULT_TOKEN."
            )
        self.address = shown_address(address)
        self._call = call
        self._client = Client(settings._replace(address=address, token=token or settings.token, namespace=""))

    def status_fields(self) -> dict[str, Any]:
        """Return all fields of the route `status`, which needs no token."""
        fields = self._client.replaced(token="").fetch("GET", ROUTES + "status").get("data")
        if not isinstance(fields, dict) or not fields.get("mode"):
            raise ServerError(f"The response of {self.address} has no replication mode")
        return fields

    def status(self) -> Status:
        """Return the status; a field that is empty or null in the response has its default."""
        fields = self.status_fields()
        known = {name: value for name, value in fields.items() if name in Status._fields and value}
        return Status(**known)

    def readiness(self, requirements: object = None, *, tries_archive: bool = False) -> Any:
        """Return the server's report on whether this cluster has what its data needs, such as plugins and audit devices.

        To check it for another cluster's data instead, pass the field `requirements` of that cluster's report. With
        `tries_archive`, the server also writes small test objects to the archive.
        """
        method = "POST" if requirements else "GET"
        params = {"try_archive": "true"} if tries_archive else None
        with doing(f"Error checking {self.address}"):
            return self._client.fetch(method, ROUTES + "readiness", requirements, params)["data"]

    def write(self, route: str, *, is_quiet: bool = False, **fields: object) -> dict[str, Any]:
        """Write to a route, print its warnings unless `is_quiet`, and return its data."""
        client = self._client.replaced(timeout_seconds=step_seconds(self._call))
        with doing(f"Error at {self.address}"):
            response = client.fetch("POST", ROUTES + route, fields)
        if not is_quiet:
            show_warnings(self._call, response.get("warnings"))
        return response.get("data") or {}

    def promote(self, *, is_forced: bool = False, ignores_claim: bool = False) -> dict[str, Any]:
        """Promote this secondary; return the server's report of how far it had replayed the archive.

        An earlier attempt may have stored its claim although it has failed. The cluster then completes that promotion by
        itself, and rejects this request because it is the primary already. That counts as a success, with an empty report.
        """
        try:
            return self.write("secondary/promote", force=is_forced, ignore_claim=ignores_claim)
        except Rejected as error:
            if error.status >= 500 or self.status().mode != "primary":
                raise
            return {}

    def discarded(self) -> Any:
        """Return the last report of writes that this cluster has discarded because its new primary lacked them.

        The result is None if there is no such report, or the token cannot read it.
        """
        with suppress(Rejected):
            report = self._client.fetch("GET", ROUTES + "secondary/discarded")["data"]
            if report["snapshot"]:
                return report
        return None

    def only_archive(self) -> str:
        """Return the name of the cluster's archive; raise an error if it has none, or several."""
        with doing(f"Error listing the archives of {self.address}"):
            found = self._client.list_names("sys/storage/raft/snapshot-auto/config")
        names: list[str] = found.data["keys"] if found else []
        if not names:
            raise ServerError(
                f"{self.address} has no archive; configure one at sys/storage/raft/snapshot-auto/config/NAME"
            )
        if len(names) > 1:
            raise UsageError(f"Choose an archive with -archive: {', '.join(names)}")
        return names[0]

    def forbidden(self, *routes: str) -> list[str]:
        """Return the paths that the token cannot write; empty if the token may not look up its own capabilities.

        All routes but the promotion need `sudo`.
        """
        needed = {}
        for route in routes:
            needed[ROUTES + route] = {"update"} if route == "secondary/promote" else {"update", "sudo"}
        try:
            granted = self._client.fetch("POST", "sys/capabilities-self", {"paths": list(needed)})["data"]
        except Rejected as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            return []
        forbidden_paths = []
        for path, capabilities in needed.items():
            is_allowed = "root" in granted[path] or capabilities <= set(granted[path])
            if not is_allowed:
                forbidden_paths.append(path)
        return forbidden_paths


def step_seconds(call: Call) -> float:
    """Return the time limit of a change or a wait."""
    seconds = call.flags.integer("timeout") / NANOSECONDS if call.flags.is_given("timeout") else STEP_SECONDS
    if seconds <= 0:
        raise UsageError("-timeout must be positive")
    return seconds
