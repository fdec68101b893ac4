"""Reads the secrets that `conclave run` gives to a program as environment variables, and revokes their leases.

Each flag -path is a `Selection` (`selections.py`): one secret, or with a final "/*" all secrets below a *folder*. Its `place`
is that path, split into mount and key. Reading it gives a `Reading`, which is replaced when the path is read again.

A read of a dynamic secret creates an account in an external system. So `Sources` records every lease that it receives, even
if the secret then turns out to be unusable.
"""

import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from conclave.agent.errors import is_denial, is_final
from conclave.cli.command import doing
from conclave.cli.kv_paths import KvPath, nothing_at, read_resolved
from conclave.cli.run.selections import Selection, unknown_option
from conclave.cli.run.variables import Variable, check, warnings_about
from conclave.client.api import Client
from conclave.client.errors import NEEDS_APPROVAL, CommandError, Missing, Rejected, ServerError, UsageError
from conclave.client.responses import json_object
from conclave.client.spelling import did_you_mean
from conclave.formats.text import printable
lazy from conclave.cli.run.templates import VariableTemplate

FOLDER_NAMES_MAX: Final = 256
"""The secrets and folders below one -path. Each takes a request, with -watch in every interval."""
REVOKE_SECONDS_MAX: Final = 10.0
"""Long enough for an election. A lease that is not revoked still expires."""
RETRY_SECONDS: Final = 0.5


class Reading(NamedTuple):
    """A -path as it was read at one time; the response of a folder is empty."""

    selection: Selection
    place: KvPath
    response: dict[str, Any]
    read_at: float
    variables: list[Variable]

    @property
    def lease_id(self) -> str:
        return str(self.response.get("lease_id") or "")


class Sources:
    """The secrets of one command.

    Args:
        allowed: names that variables may have, although `check` in `variables.py` would reject them as dangerous.

    Attributes:
        client: for all requests except the first read of a path. Only that read may ask and wait for an approval.
        readings: the newest usable one of each path, in the order of the flags. Other threads replace the list.
        lease_ids: those that are still to be revoked, also of secrets that were not usable.
    """

    def __init__(
        self,
        client: Client,
        allowed: list[str],
        warn: Callable[[str], None],
        templates: Sequence[VariableTemplate] = (),
    ) -> None:
        self.client = client.without_approvals()
        self._first_client = client.needing_results()
        self.warn = warn
        self.readings: list[Reading] = []
        self.lease_ids: set[str] = set()
        self._allowed = allowed
        self._templates = templates
        self._warned: set[str] = set()
        self._replacing = threading.Lock()

    def read_all(self, selections: Sequence[Selection]) -> None:
        """Read each path for the first time.

        Raises:
            CommandError: a secret is missing, or cannot become variables.
        """
        found: dict[int, Reading] = {}
        # Paths with a "?" are read first. It may start a misspelt option, and that must fail before the read of another
        # path creates an account.
        for position, selection in sorted(enumerate(selections), key=lambda each: "?" not in each[1].path):
            found[position] = reading = self._first(selection)
            # That read may have waited hours for an approval, and nothing renews the earlier leases yet.
            for each in found.values():
                age_seconds = reading.read_at - each.read_at
                if each.lease_id and 0 < each.response["lease_duration"] < age_seconds:
                    raise ServerError(
                        f"The lease of {each.place.shown} has expired during the wait for {reading.place.shown}; "
                        "name that path first"
                    )
        self._adopt([found[position] for position in sorted(found)])

    def read_again(self, position: int) -> Reading:
        """Replace a reading; from any thread.

        Raises:
            CommandError: as for `read_all`; the old reading stays.
        """
        old = self.readings[position]
        new = self._read(self.client, old.selection, old.place)
        with self._replacing:
            self._adopt([new if each is old else each for each in self.readings])
        return new

    def variables(self, readings: Iterable[Reading]) -> list[Variable]:
        """Return the variables of readings, and then those of the templates."""
        variables = [variable for each in readings for variable in each.variables]
        for template in self._templates:
            variables.append(template.render({each.name: each.text for each in variables}))
        return variables

    def warn_once(self, text: str) -> None:
        """Warn of something that each restart would find again."""
        if text not in self._warned:
            self._warned.add(text)
            self.warn(text)

    def _adopt(self, readings: list[Reading]) -> None:
        for warning in warnings_about(self.variables(readings)):
            self.warn_once(warning)
        self.readings = readings

    def _first(self, selection: Selection) -> Reading:
        path = selection.path
        read = partial(self._read, self._first_client, selection)
        try:
            with doing(f"Error reading {path}"):
                return read_resolved(self.client, path, self.warn, read, version=selection.version)
        except Rejected as error:
            # The "?" starts no known option, so it was taken as a part of the secret's name. If the server rejects that name
            # for good, a misspelt option is the likely cause.
            if "?" in path and is_final(error) and NEEDS_APPROVAL not in error.cause:
                wrong = unknown_option(path, path.rpartition("?")[2].partition("=")[0])
                raise UsageError(
                    f"{wrong}\nNo secret of that name can be read either (status {error.status})."
                ) from None
            raise

    def _read(self, client: Client, selection: Selection, place: KvPath) -> Reading:
        if selection.version and not place.is_versioned:
            raise UsageError(f"{place.shown} has no versions; only a key/value engine of version 2 has them")
        if selection.is_folder:
            response: dict[str, Any] = {}
            variables = self._of_folder(client, selection, place)
        else:
            response = self._fetch(client, place, selection.version)
            variables = _variables(selection, place, response)
        keys = {each.key for each in variables}
        if missing_keys := selection.renames.keys() - keys:
            key = min(missing_keys)
            raise CommandError(
                printable(f'Error: {place.shown} has no key "{key}" to rename') + did_you_mean(key, keys)
            )
        check(variables, self._allowed)
        return Reading(selection, place, response, time.time(), variables)

    def _of_folder(self, client: Client, selection: Selection, place: KvPath) -> list[Variable]:
        if not place.is_kv:  # Each read could create an account.
            raise UsageError(f"{place.shown}: only a key/value engine has folders")
        folder = place._replace(key=place.key.removesuffix("*"))
        variables = []
        try:
            names = _secrets_in(client, folder)
        except Rejected as error:
            # The path may also mean one secret whose name is "*". Reading that needs no right to list the folder.
            if is_denial(error):
                with suppress(Rejected):
                    return _variables(selection, place, self._fetch(client, place), "*")
            raise
        for name in names:
            secret = folder._replace(key=folder.key + name)
            with suppress(Missing):  # A list has deleted secrets, too.
                variables += _variables(selection, secret, self._fetch(client, secret), name)
        if not variables:
            raise nothing_at(place.shown)
        return variables

    def _fetch(self, client: Client, place: KvPath, version: int = 0) -> dict[str, Any]:
        try:
            response = client.fetch("GET", place.api_path(), params={"version": version} if version else None)
        except Missing as error:
            if json_object(error.body).get("data"):  # The 404 for a deleted version still has its metadata.
                reason = f"version {version} is deleted" if version else "its newest version is deleted"
            else:
                reason = (
                    f"it has no version {version}" if version else f"it is missing. A folder is written {place.shown}/*"
                )
            if not error.messages:
                error.args = (f"{nothing_at(place.api_path())}: {reason}",)
            raise
        if response.get("lease_id"):
            self.lease_ids.add(response["lease_id"])
        return response

    def revoke(self, lease_ids: Iterable[str]) -> None:
        """Revoke leases, and warn of those that remain; from any thread."""
        client = self.client.replaced(timeout_seconds=REVOKE_SECONDS_MAX, retries_max=0)
        deadline = time.monotonic() + REVOKE_SECONDS_MAX
        for lease_id in self.lease_ids.intersection(lease_ids):
            error = _revoke(client, lease_id)
            while error and not is_final(error) and time.monotonic() < deadline:
                time.sleep(RETRY_SECONDS)
                error = _revoke(client, lease_id)
            # After a temporary failure, the lease stays in the set, so that a later call can try again.
            if not error or is_final(error):
                self.lease_ids.discard(lease_id)
            if not error:
                continue
            if is_denial(error):
                if _shorten(client, lease_id):
                    continue
                reason = f'the token needs "update" at sys/leases/revoke/{lease_id.rpartition("/")[0]}/*'
            else:
                reason = " ".join(str(error).split())
            self.warn(f"Warning: the lease {lease_id} is not revoked, and lasts until it expires: {reason}")


def _variables(selection: Selection, place: KvPath, response: dict[str, Any], secret: str = "") -> list[Variable]:
    fields = (response.get("data") or {}).get("data") if place.is_versioned else response.get("data")
    if not isinstance(fields, dict):
        raise nothing_at(place.api_path())
    return [
        Variable(selection.name_of(key, secret), value, key, place.shown, selection.overrides)
        for key, value in fields.items()
    ]


def _secrets_in(client: Client, folder: KvPath) -> list[str]:
    """Return the sorted paths below a folder; only "*" if a secret has that very name."""
    names: list[str] = []
    unlisted = [""]  # Subfolders, relative to `folder`; "" is the folder itself.
    while unlisted:
        subfolder = unlisted.pop()
        path = folder._replace(key=folder.key + subfolder).api_path("metadata")
        try:
            listed = client.fetch("GET", path, params={"list": "true"}).get("data") or {}
        except Missing as error:
            error.args = (f"{nothing_at(path)}: the folder is missing",)
            raise
        found = [subfolder + key for key in listed.get("keys") or ()]
        if "*" in found:
            return ["*"]
        names += found
        unlisted += [each for each in found if each.endswith("/")]
        if len(names) > FOLDER_NAMES_MAX:
            raise UsageError(f"{folder.shown} has more than {FOLDER_NAMES_MAX} secrets and folders; name a smaller one")
    return sorted(each for each in names if not each.endswith("/"))


def _revoke(client: Client, lease_id: str) -> CommandError | None:
    """Try both forms of the request, because a policy may allow either. Return the failure."""
    failure = None
    for path in (f"sys/leases/revoke/{lease_id}", "sys/leases/revoke"):
        try:
            client.request("PUT", path, body={"lease_id": lease_id, "sync": True})
        except CommandError as error:
            failure = error
            if not is_denial(error):
                break
        else:
            return None
    return failure


def _shorten(client: Client, lease_id: str) -> bool:
    """Let a lease expire in a second, and tell whether it will.

    This replaces a denied revocation: the default policy lets a token renew a lease, but not revoke it.
    """
    try:
        response = client.fetch("PUT", "sys/leases/renew", {"lease_id": lease_id, "increment": 1})
    except CommandError:
        return False
    return response.get("lease_duration") in (0, 1)
