"""Keeps the certificate of a node's managed listeners valid. It only reads the state, so it needs no leader.

A listener is *managed* if it has `tls_managed`. Its node then signs its certificate with the cluster's CA, which is in a
record of the state (`records.py`). A node that does not know that CA yet signs with a *temporary* CA of its own
(`issuing.py`). The file `ca.pem`, beside the certificate, has the CAs that clients on this machine trust.

A client on this machine must never meet a certificate that `ca.pem` does not cover. So a change of the CA takes these steps:

    add the new CA to ca.pem ▸ wait ▸ replace the certificate ▸ wait ▸ drop the old CA from ca.pem

One call of `_refresh` takes the first three steps. `run` then waits, and its next call takes the last step.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from conclave.core.core_node import CoreNode
from conclave.core.local_node import Event
from conclave.core.scope import Scope
from conclave.core.state.local_records import LISTENER_CA, cluster_key
from conclave.core.state.view import AREA_CLUSTER, area_id
from conclave.system.lifecycle.tls import files
from conclave.system.lifecycle.tls.issuing import as_pem, is_temporary, parse, renewed
from conclave.system.lifecycle.tls.records import known_listener_ca

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 30.0
"""The time between two checks of the expiry and the files. A change of the CA's record is noticed at once."""
GRACE_SECONDS: Final = 1.0
"""The two waits in a change of the CA: for clients that have just read `ca.pem`, and for workers that still serve the old
certificate."""


class ManagedCertificate:
    """The certificate in one file.

    Attributes:
        bundle: the cluster's CAs in PEM, the signing one first. A sealed node cannot read their record, and takes them
            from its files.
    """

    def __init__(
        self,
        node: CoreNode,
        path: Path,
        names: Sequence[str],
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self.path = path
        self.bundle = ""
        self._node = node
        self._names = names
        self._now = now
        self._is_temporary = False
        self._is_usable = False  # whether `_refresh` has found a certificate with its key in the file
        self._failure = ""  # why the last check has failed; empty if it has not

    @property
    def problem(self) -> str:
        """What is wrong with the certificate, apart from an expiry, as the end of a sentence; empty if nothing is.

        The text names no file, because strangers can read it.
        """
        if self._failure:
            return "cannot be renewed"
        return "is temporary, so only its own machine trusts it" if self._is_temporary else ""

    @property
    def advice(self) -> str:
        """What to do about the `problem`, or about an expiry."""
        if self._failure:
            return "let the server write the directory of tls_cert_file; its log has the cause"
        if self._node.is_sealed:
            return "unseal this node"
        if known_listener_ca(self._node) is None:
            return "run `conclave operator tls enable`"
        return "if the clock is right and this lasts, run `conclave operator tls rotate`"

    async def prepare(self, *, is_serving: bool = False) -> None:
        """Give the listeners a file to load.

        Args:
            is_serving: clients use another certificate now, so a temporary one would cut them off.

        Raises:
            ValueError: there is no such file, and none can be written.
        """
        if is_serving and known_listener_ca(self._node) is None:
            raise ValueError(f"tls_managed needs the cluster's CA; {self.advice}, and reload again")
        try:
            await self._refresh(grace_seconds=0)
        except OSError as error:
            if not self._is_usable:  # Otherwise `run` reports it: a full disk must not prevent a start.
                raise ValueError(f"tls_managed cannot write {self.path}: {error.strerror}") from error

    async def run(self, scope: Scope, load: Callable[[], Awaitable[None]], report: Callable[[], None]) -> None:
        """Renew until the scope ends. After each check, `load` gives the file to the listeners, and `report` is called."""
        node = self._node
        changed = asyncio.Event()
        for event in (Event.RULES_CHANGED, Event.STATE_REPLACED):  # The first one follows an unseal.
            node.subscribe(scope, event, changed.set)
        while True:
            changed.clear()
            with self._watching(changed):
                # The gate is closed while the node must not use its state, as during a check of that state. The CA's record
                # cannot be read then, so the loop looks again soon.
                is_record_unreadable = not node.is_sealed and not node.store.gate.is_open
                is_new = await self._check(load)
                report()
                if is_new or is_record_unreadable:
                    await asyncio.sleep(GRACE_SECONDS)
                    continue
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_SECONDS):
                        await changed.wait()

    @contextlib.contextmanager
    def _watching(self, changed: asyncio.Event) -> Iterator[None]:
        """Set the event at each write of the CA's record, if the node is unsealed.

        The record's storage key depends on the present barrier, so `run` subscribes anew for each check.
        """
        with contextlib.ExitStack() as stack:
            if keys := self._node.keys:
                area = area_id(keys.barrier, AREA_CLUSTER)
                key = cluster_key(keys.barrier, LISTENER_CA)
                overlay = self._node.store.overlay
                stack.callback(overlay.subscribe(area, lambda _, each: changed.set() if each == key else None))
            yield

    async def _check(self, load: Callable[[], Awaitable[None]]) -> bool:
        """Refresh and load the files, and note any failure; return whether the certificate is new."""
        is_new = False
        try:
            is_new = await self._refresh(GRACE_SECONDS)
            await load()
            self._failure = ""
        except Exception as error:  # noqa: BLE001  (if this loop ended, the certificate would expire)
            message = error.strerror if isinstance(error, OSError) else str(error)
            reason = message or repr(error)
            if reason != self._failure:
                log.warning("cannot renew the certificate", extra={"path": str(self.path), "reason": reason})
            self._failure = reason
        return is_new

    async def _refresh(self, grace_seconds: float) -> bool:
        """Bring the files up to date; return whether the certificate is new."""
        present, trusted = await asyncio.to_thread(files.read, self.path)
        self._is_usable = present is not None
        record = known_listener_ca(self._node)
        issued = renewed(present, record, self._names, self._now())  # It is `present` itself if that may stay.
        # The CA of the present certificate stays in `ca.pem` until the call after its replacement.
        in_use = [issued.ca, present.ca] if present else [issued.ca]
        if record:
            cluster_cas = parse(record.bundle)
        else:
            cluster_cas = [ca for ca in (*in_use, *trusted) if not is_temporary(ca)]
        self.bundle = as_pem(dict.fromkeys(cluster_cas))
        to_trust = list(dict.fromkeys([*cluster_cas, *in_use]))
        if to_trust != trusted:
            await asyncio.to_thread(files.write_trusted, self.path, to_trust)
        is_new = issued is not present
        if is_new:
            if issued.ca not in trusted:
                await asyncio.sleep(grace_seconds)
            await asyncio.to_thread(files.write_certificate, self.path, issued)
            fields = {"issuer": issued.ca.subject.rfc4514_string(), "names": ", ".join(issued.names)}
            log.info("issued a certificate for the listeners", extra=fields)
        self._is_temporary = is_temporary(issued.ca)
        return is_new
