"""The types that all checks of `conclave pki health-check` share.

A check gets a `Mount` and its `Options`, and yields `Findings`. The `Mount` keeps each response, so a path that several
checks need is read once.
"""

import datetime as dt
from collections.abc import Iterator, Mapping
from enum import IntEnum
from functools import cached_property
from typing import Any, NamedTuple

from conclave.cli.pki.issuers import data_of, has_signed, parse_certificate
from conclave.client.api import Client
from conclave.client.errors import Rejected
from conclave.formats.x509.reader import Certificate


class Status(IntEnum):
    """The severity of a finding. From INFORMATIONAL on, its number is also the exit code."""

    NOT_APPLICABLE = 0
    OK = 1
    INFORMATIONAL = 2
    WARNING = 3
    CRITICAL = 4
    INVALID_VERSION = 5
    INSUFFICIENT_PERMISSIONS = 6


class Finding(NamedTuple):
    """One result of a check. The endpoint is relative to the mount, unless it begins with a slash."""

    status: Status
    endpoint: str
    message: str


type Findings = Iterator[Finding]
type Options = Mapping[str, Any]
"""The settings of one check: numbers, lists of names, and durations as `timedelta`."""


class Unreadable(Exception):
    """A check needs a path that the token may not read, or that the server does not have."""

    def __init__(self, finding: Finding) -> None:
        super().__init__(finding.message)
        self.finding = finding


class Mount:
    """The mount under examination. Its methods raise `Unreadable`, or `ServerError` for other failures."""

    def __init__(self, client: Client, path: str) -> None:
        self.client = client.needing_results()
        self.path = path
        self.tuning = f"/sys/mounts/{path}/tune"  # the endpoint with the mount's settings
        self.now = dt.datetime.now(dt.UTC)
        self._responses: dict[str, dict[str, Any]] = {}

    def absolute(self, endpoint: str) -> str:
        """Return the whole path of an endpoint, with a leading slash."""
        return endpoint if endpoint.startswith("/") else f"/{self.path}/{endpoint}"

    def read(self, endpoint: str) -> dict[str, Any]:
        """Return the data of an endpoint that every mount has."""
        data = self.find(endpoint)
        if not data:
            raise Unreadable(Finding(Status.INVALID_VERSION, endpoint, "The server does not have this endpoint."))
        return data

    def names(self, endpoint: str) -> list[str]:
        return list(self.find(endpoint, is_listing=True).get("keys") or [])

    def find(self, endpoint: str, *, is_listing: bool = False) -> dict[str, Any]:
        """Return the data of an endpoint; empty if there is none."""
        if endpoint not in self._responses:
            path = self.absolute(endpoint).removeprefix("/")
            try:
                secret = self.client.list_names(path) if is_listing else self.client.read(path)
            except Rejected as error:
                if error.status != 403:
                    raise
                message = (
                    f"The check is incomplete: the token may not {'list' if is_listing else 'read'} this endpoint."
                )
                raise Unreadable(Finding(Status.INSUFFICIENT_PERMISSIONS, endpoint, message)) from error
            self._responses[endpoint] = data_of(secret)
        return self._responses[endpoint]

    @cached_property
    def issuers(self) -> dict[str, Certificate]:
        """The certificates of the issuers, by endpoint."""
        endpoints = [f"issuer/{issuer_id}" for issuer_id in self.names("issuers")]
        return {each: parse_certificate(self.read(f"{each}/json").get("certificate")) for each in endpoints}

    @cached_property
    def roots(self) -> dict[str, Certificate]:
        """The self-signed issuers."""
        return {endpoint: each for endpoint, each in self.issuers.items() if has_signed(each, each)}


def thresholds(options: Options, prefix: str) -> Iterator[tuple[Status, Any]]:
    """Yield the options `PREFIX_critical`, `PREFIX_warning` … with their status, the worst first."""
    for status in (Status.CRITICAL, Status.WARNING, Status.INFORMATIONAL):
        name = f"{prefix}_{status.name.lower()}"
        if name in options:
            yield status, options[name]


def severity(value: int | dt.timedelta, options: Options, prefix: str) -> Status:
    """Return the status of the worst threshold that a value reaches."""
    return next((status for status, limit in thresholds(options, prefix) if value >= limit), Status.OK)
