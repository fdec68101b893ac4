"""Fetches the inputs of templates, and decides how long each stays current.

Source: "Renewals and updating secrets" in the documentation of Vault Agent's templates.
"""

import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct, field

from conclave.agent.config import TemplateConfig
from conclave.agent.errors import AgentError, is_final, is_unrouted
from conclave.agent.failover import Failover
from conclave.agent.intervals import current_seconds, varied
from conclave.agent.leases import Lease, lease_of
from conclave.agent.mounts import Mount, Subject
from conclave.agent.templates.certificates import rendered_certificate
from conclave.agent.upstream import Document, Upstream
from conclave.client.errors import CommandError, Missing
from conclave.client.responses import json_object
from conclave.formats.gotemplate.values import text_of
from conclave.formats.text import TextError, read_file

log = logging.getLogger(__name__)

FILE_POLL_SECONDS: Final = 2.0
QUICK_SECONDS_MAX: Final = 5.0
"""The timeout of reads that another node can repeat, if the agent can fail over. Until then, a frozen node delays all
templates."""


class Query(Struct, frozen=True):
    """An input of a template. Templates with equal queries share the result.

    Attributes:
        fields: the body of a write.
        destination: for a certificate, the template's output file. After a restart, the certificate in it may be reused.
        needs_key: the template uses the private key, so a certificate is reused only if its key is found, too.
        side_paths: the files to which the template writes the certificate's key or its authorities, with `writeToFile`.
        needs_authority: like `needs_key`, for the certificate's authority.
    """

    kind: Literal["read", "write", "list", "certificate", "file"]
    path: str
    fields: tuple[tuple[str, str], ...] = ()
    destination: str = ""
    needs_key: bool = False
    side_paths: tuple[str, ...] = ()
    needs_authority: bool = False


class Result(Struct, frozen=True):
    """The response to a query; at `due_at` its lease is renewed, or else it is fetched again."""

    response: Document = field(name="answer")  # the name in the persistent cache
    due_at: float
    lease: Lease | None = None


class Fetcher:
    """Fetches the results of queries."""

    def __init__(self, upstream: Upstream, settings: TemplateConfig) -> None:
        self._upstream = upstream
        self._settings = settings
        # A timeout of 0 leaves that of the settings in force.
        self._quick_seconds = QUICK_SECONDS_MAX if isinstance(upstream, Failover) else 0
        self._has_seen_mounts = False

    def fetch(
        self, query: Query, token: str, *, is_first: bool, on_subject: Callable[[Subject | None], object]
    ) -> Result:
        """Return the current result of a query.

        Args:
            is_first: the query has no result yet, so a certificate from before a restart may be reused.
            on_subject: for a read or a list, gets the paths whose events concern the query. It is called before the
                request, so that a missing secret is watched, too.

        Raises:
            CommandError: the result cannot be fetched.
        """
        now = time.time()
        if query.kind == "file":
            return Result({"text": _file_text(query.path)}, now + FILE_POLL_SECONDS)
        if is_first and query.destination:
            rendered = self._rendered(query, now)
            if rendered is not None:
                return rendered
        path = query.path.partition("?")[0]
        # The mount tells whether the path needs `data/` or `metadata/`. `Mount()` is an unknown mount, which changes no path.
        mount = Mount() if query.kind == "certificate" else self._mount(path, token)
        if query.kind in ("read", "list"):
            is_list = query.kind == "list"
            api_path = mount.list_path(path) if is_list else mount.data_path(path)
            on_subject(mount.subject(api_path, is_list=is_list))
        response = self._request(query, mount, token)
        for warning in response.get("warnings") or ():
            log.warning("the server warns", extra={"path": query.path, "warning": warning})
        lease = lease_of(response, token, now)
        if lease and lease.is_renewable:
            return Result(response, lease.due_at, lease)
        is_static = mount.is_kv and query.kind != "write"
        # The result cannot be renewed, so it is fetched again: usually after the share `lease_renewal_threshold` of its
        # lifetime. For a static secret, that lifetime is at most `static_seconds`.
        seconds = current_seconds(
            response, now, self._settings.static_seconds, self._settings.lease_renewal_threshold, is_static=is_static
        )
        return Result(response, now + seconds, lease)

    def _rendered(self, query: Query, now: float) -> Result | None:
        """Return the certificate that the destination holds already, unless it is due or lacks a needed part."""
        found = rendered_certificate(query.destination, query.side_paths)
        if found is None:
            return None
        data, starts_at = found
        lifetime_seconds = data["expiration"] - starts_at
        # `varied` shifts the threshold at random, so that agents do not all fetch at once.
        due_at = starts_at + lifetime_seconds * varied(self._settings.lease_renewal_threshold)
        if query.needs_key and "private_key" not in data:
            return None
        if query.needs_authority and not data["ca_chain"]:
            return None
        return Result({"data": data}, due_at) if now < due_at else None

    def _mount(self, path: str, token: str) -> Mount:
        try:
            target = f"sys/internal/ui/mounts/{path}"
            response = self._upstream.call("GET", target, token, timeout_seconds=self._quick_seconds)
        except CommandError as error:
            # An outage raises. A lasting failure gives an unknown mount, because the secret itself may still be readable.
            #
            #     `is_final`: the server has rejected the look-up, as with 403   lasting
            #     `is_unrouted`: a proxy has responded with a 3xx or 4xx         lasting, unless a look-up has worked before
            #     any other error                                                an outage
            is_hidden = is_unrouted(error) and not self._has_seen_mounts
            if not (is_final(error) or is_hidden):
                raise
            return Mount()  # the request for the secret reports the cause
        self._has_seen_mounts = True
        return Mount.of(response, path)

    def _request(self, query: Query, mount: Mount, token: str) -> Document:
        path, mark, parameters = query.path.partition("?")
        if query.kind in ("write", "certificate"):
            fields = dict(query.fields)
            return self._upstream.call(
                "PUT", mount.data_path(path), token, {"data": fields} if mount.is_versioned else fields
            )
        if query.kind == "list":
            target = mount.list_path(path) + "?list=true"
        else:
            target = mount.data_path(path) + mark + parameters
        try:
            return self._upstream.call("GET", target, token, timeout_seconds=self._quick_seconds if mount.is_kv else 0)
        except Missing as error:
            # A list gets a 404 for an empty directory. But if the look-up of a versioned mount has failed, the path lacks
            # `metadata/`. That 404 has a warning about the path, and must not pass for an empty directory.
            if query.kind == "list" and (mount.is_kv or not json_object(error.body).get("warnings")):
                return {}
            raise AgentError(f"no secret exists at {target}") from error


def _file_text(path: str) -> str:
    try:
        return text_of(read_file(Path(path)))
    except TextError as error:
        raise AgentError(str(error)) from error
