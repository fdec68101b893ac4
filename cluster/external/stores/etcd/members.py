"""Sends each call to one member of etcd, and changes to another when that one fails.

Rules enforced here:

* A member is used only after it has served a linearizable read. So one that is dead, frozen or cut off is passed over.
* Members are tried in parallel, each a little after the one before (`racing.py`). The one that has failed comes last.
* A call is never sent to a second member, because the first may have performed it.
* Besides the *configured* addresses, there are *advertised* ones, which the setting `sync` takes from etcd's list of members.
  An advertised address is used only if it leads to the same cluster, and not with less encryption.
"""

import asyncio
import contextlib
import logging
import os
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from aetcd import rpc

from conclave.cluster.external.stores.etcd import tls
from conclave.cluster.external.stores.etcd.connection import MEMBER_LIST, RANGE, Connection, Method, has_proxy
from conclave.cluster.external.stores.etcd.discovery import discover
from conclave.cluster.external.stores.etcd.faults import Denied, MemberFailed, Unreachable
from conclave.cluster.external.stores.etcd.settings import EtcdSettings
from conclave.cluster.external.stores.racing import HEAD_START_SECONDS, Race
from conclave.cluster.external.stores.store import StoreError, StoreMisconfigured

log = logging.getLogger(__name__)

# A URL with a host and a port. The wildcard addresses 0.0.0.0 and [::] name no machine.
_ADVERTISED: Final = re.compile(r"https?://(?!0\.0\.0\.0:|\[::\]:)([\w.-]+|\[[0-9a-fA-F:.]+\]):\d{1,5}")


class _TlsMismatch(StoreMisconfigured):
    """The TLS settings do not fit this member; they may fit another."""


class Members:
    """The members of one etcd cluster.

    Args:
        check: tests a new connection before its first use, and raises if it is unfit. It is not called again after a success.
    """

    def __init__(self, settings: EtcdSettings, check: Callable[[Connection], Awaitable[None]]) -> None:
        os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # Its own log has another format, and repeats our errors.
        os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")  # No child process uses a channel.
        self._settings = settings
        self._check: Callable[[Connection], Awaitable[None]] | None = check
        self._configured = list(settings.endpoints)
        self._advertised: list[str] = []
        self._cluster_id = 0  # as a configured address has last reported it; 0 before that
        self._files = tls.TlsFiles()
        self._connection: Connection | None = None
        self._connecting = asyncio.Lock()

    async def call(self, method: Method, request: Any) -> Any:
        """Return a member's response.

        Raises:
            StoreError: see `faults.py`.
        """
        connection = self._connection
        if connection is None or not connection.is_ready:
            connection = await self._connect()
        try:
            return await connection.call(method, request)
        except MemberFailed, asyncio.CancelledError:
            await connection.close()
            raise

    async def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            await self._connection.close()

    async def _connect(self) -> Connection:
        async with self._connecting:
            before = self._connection
            if before is not None and before.is_ready:
                return before
            await self.close()
            failed_url = None if before is None else before.url
            urls = sorted(await self._urls(), key=lambda url: url == failed_url)  # That one goes last.
            await self._read_files(urls)
            race = Race(self._try, Connection.close, passed_over=(MemberFailed, _TlsMismatch), combine=_most_exact)
            connection = await race.run(urls)
            try:
                await self._prepare(connection)
            except BaseException:
                await connection.close()
                raise
            finally:
                self._connection = connection  # Even a closed one is kept, so that its member is tried last next time.
            if before is None or before.url != connection.url:
                log.info("connected to etcd", extra={"member": connection.url})
            return connection

    async def _urls(self) -> list[str]:
        if self._settings.discovery_srv:
            try:
                async with asyncio.timeout(4 * HEAD_START_SECONDS if self._configured else None):
                    self._configured = await discover(self._settings)
            except StoreError, TimeoutError:
                if not self._configured:  # Otherwise, the earlier records are better than none.
                    raise
        return list(dict.fromkeys([*self._configured, *self._advertised]))

    async def _read_files(self, urls: Sequence[str]) -> None:
        """Read the TLS files for each connection, because certificates are renewed."""
        if any(url.startswith("https://") for url in urls):
            self._files = await asyncio.to_thread(tls.read_files, self._settings)

    async def _try(self, url: str) -> Connection:
        # Each connection logs in anew: after a restore, etcd holds calls with an earlier token forever.
        connection = Connection(url, self._settings, self._files)
        try:
            await self._probe(connection)
        except BaseException:
            await connection.close()
            raise
        return connection

    async def _probe(self, connection: Connection) -> None:
        url = connection.url
        try:
            await connection.log_in()
            response = await connection.call(RANGE, rpc.RangeRequest(key=self._settings.prefix, count_only=True))
        except StoreError as error:
            # An advertised address may lead to any server, so its error decides nothing.
            if url not in self._configured:
                raise Unreachable("etcd is unreachable") from error
            # A failed TLS handshake also looks like an unreachable member. A handshake of our own tells the two apart.
            # It is not tried for a `unix://` address, or if gRPC connects through a proxy.
            is_direct = url.startswith("http") and not has_proxy()
            if isinstance(error, Unreachable) and is_direct:
                problem = await tls.handshake_problem(url, self._files)
                if problem:
                    raise _TlsMismatch(problem) from None
            raise
        # The configured addresses define the cluster. An advertised address that leads to another cluster is passed over.
        if url in self._configured:
            self._cluster_id = response.header.cluster_id
        elif response.header.cluster_id != self._cluster_id:
            raise Unreachable("etcd is unreachable")

    async def _prepare(self, connection: Connection) -> None:
        if self._check is not None:
            await self._check(connection)
            self._check = None
        if self._settings.sync:
            with contextlib.suppress(Denied):
                members = (await connection.call(MEMBER_LIST, rpc.MemberListRequest())).members
                # The prefix "http" admits both schemes: an advertised address may add encryption, but not drop it.
                scheme = "https://" if connection.url.startswith("https://") else "http"
                urls = (url for member in members for url in member.clientURLs)
                self._advertised = [url for url in urls if url.startswith(scheme) and _ADVERTISED.fullmatch(url)]


def _most_exact(errors: Mapping[str, StoreError]) -> StoreError:
    """Prefer the error of a member that has responded: it shows that the settings are right."""
    # False sorts first, so the order of preference is: any other error, then `_TlsMismatch`, then `Unreachable`.
    return min(errors.values(), key=lambda error: (isinstance(error, Unreachable), isinstance(error, _TlsMismatch)))
