"""A worker's state: the mirror, with the keys and settings of the newest configuration.

The *mirror* is the worker's copy of the records (`mirror.py`). It reads new log entries from the *ring*, a buffer in shared
memory. A *configuration* has the keyring and the settings. The main process sends one over a socket after each change, and
numbers them by *generation*.

The *lease page* is shared memory in which the main process publishes a `Status`: the read lease, the end of the applied
entries, the clocks, and the newest generation. `view` reads the page first. If it announces generation 8 while this worker
has 7, the worker blocks until it has received 8. So no request runs with outdated keys or settings.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from conclave.cluster.clock_steps import STEP_NS_MIN
from conclave.cluster.clocks import TOLERANCE_NS
from conclave.core.audit.records import Style
from conclave.core.prepared.messages import rules_id
from conclave.core.prepared.preparer import Basis
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.pipeline import Pipeline
from conclave.core.state.http_settings import HttpRules
from conclave.core.state.view import Limits, StateView
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.workers.ipc.config_sync import VaultRules
from conclave.workers.ipc.lease_page import Status
from conclave.workers.worker.audit_files import AuditFiles
from conclave.workers.worker.mirror import Mirror

FOLLOW_SECONDS: Final = 0.05
"""Between requests, the mirror is updated this often."""
REST_SECONDS: Final = 1.0
"""And this often while it is closed, or no entries arrive."""
UNUSED_BYTES_MAX: Final = 1 << 20
"""After entries of this size without a request, the mirror is closed: applying more would cost more than reopening it."""
UNUSED_BYTES_PER_NAME: Final = 256
"""Each cached name of a large directory adds this to that limit: after reopening, it would have to be read again."""


class LocalState:
    """The state and the rules for one worker's requests.

    Args:
        pipeline: engines and caches.
        boot_ns: returns the time of the *boot clock*, to which the times in the lease page refer.
        await_config: blocks until `use` has been called with this generation or a later one.

    Attributes:
        has_read_lease: whether the state was the cluster's newest at the last call of `view`.
        is_leading: whether this node had the read lease then, even if it had not applied every committed entry.
        barrier: None while the node is sealed.
        styles: how each audit device formats its records, by the device's path; None without devices.
        rate_limits: only tells which requests are counted; the main process counts them.
    """

    def __init__(
        self,
        mirror: Mirror,
        pipeline: Pipeline,
        boot_ns: Callable[[], int],
        await_config: Callable[[int], None],
        audit_files: AuditFiles,
    ) -> None:
        self.mirror = mirror
        self.pipeline = pipeline
        self.audit_files = audit_files
        self.generation = 0
        self.barrier: Barrier | None = None
        self.styles: dict[str, Style] | None = None
        self.http_rules = HttpRules()
        self.rate_limits = pipeline.rate_limiter
        self.has_read_lease = self.is_leading = False
        # A hash of the settings, which the leader compares with its own for a prepared write; empty while sealed.
        self._rules_id = b""
        self._cluster_version = 0
        self._boot_ns = boot_ns
        self._await_config = await_config
        # These are as of the last `view`.
        self._now_ns = 0  # the cluster's time
        self._offset_ns = 0  # the cluster's time minus the boot clock
        self._used_end = 0  # the position of the ring's end, in bytes
        mirror.on_reset = pipeline.caches.clear

    def status(self) -> Status | None:
        """Read the lease page, and adopt the configuration that it announces."""
        status = self.mirror.page.read()
        if status is not None and status.generation > self.generation:
            self._await_config(status.generation)
        return status

    def view(self) -> StateView:
        """Return the records as the main process has applied them.

        Raises:
            NeedsLeader: this node is sealed, the mirror is too far behind, or the wall clock was just set.
        """
        status = self.status()
        mirror = self.mirror
        if status is None or self.barrier is None:
            raise NeedsLeader
        self._used_end = status.end
        if not mirror.follow(status):
            raise NeedsLeader
        # `_now_ns` only rises, unless the main process has set the cluster's time back.
        if status.clock_offset_ns < self._offset_ns - TOLERANCE_NS:
            self._now_ns = 0
        self.pipeline.ahead_ns = status.ahead_ns
        boot_ns = self._boot_ns()
        self._offset_ns = status.clock_offset_ns
        # `origin_ns` is the wall clock minus the boot clock, as the main process last accepted it; 0 disables the check.
        # A different value here means that the wall clock has jumped, which only the main process can handle.
        if status.origin_ns and abs(time.time_ns() - boot_ns - status.origin_ns) >= STEP_NS_MIN:
            raise NeedsLeader
        self.has_read_lease = mirror.has_read_lease(status, boot_ns / 1e9)
        self.is_leading = boot_ns / 1e9 < status.lease_until_seconds
        self._now_ns = max(self._now_ns, boot_ns + status.clock_offset_ns)
        return self.pipeline.committed(mirror.overlay, self.barrier, max(self._now_ns, mirror.overlay.now_ns))

    def basis(self) -> Basis:
        """Return the same state for a prepared write; raises like `view`."""
        view = self.view()
        return Basis(self.mirror.overlay, view.barrier, view.now_ns, self._rules_id, self.styles, self._cluster_version)

    def follow(self) -> bool:
        """Apply new entries; return whether the state is that of the main process."""
        try:
            self.view()
        except NeedsLeader:
            return False
        return True

    def use(self, generation: int, rules: VaultRules) -> None:
        """Adopt the keys and settings of a configuration."""
        self.generation = generation
        self._use_keyring(rules.keyring)
        pipeline = self.pipeline
        # A namespace whose key is no longer sent was sealed, so its decrypted records must leave the caches.
        if self.barrier is not None and pipeline.namespace_keys.keys() - rules.namespace_keys.keys():
            self.barrier.forget_plaintext()
        pipeline.namespace_keys.clear()
        pipeline.namespace_keys.update(rules.namespace_keys)
        lifetimes = (rules.default_lease_ttl_seconds, rules.max_lease_ttl_seconds)
        if lifetimes != (pipeline.limits.default_lease_ttl_seconds, pipeline.limits.max_lease_ttl_seconds):
            pipeline.limits = Limits(*lifetimes)
            pipeline.caches.clear()  # plans hold the effective lifetimes of their mount
        self.styles = {each.path: each.style() for each in rules.audit_devices} or None
        self.audit_files.use(rules.audit_devices, self.barrier)
        self._rules_id = b""
        self._cluster_version = rules.cluster_version
        if self.barrier is not None:
            self._rules_id = rules_id(self.barrier, pipeline.limits, rules.audit_devices, rules.cluster_version)
        self.rate_limits.apply(rules.rate_limits)
        self.rate_limits.configure(rules.quota_settings)
        self.http_rules.settings = rules.http

    def _use_keyring(self, keyring: Keyring | None) -> None:
        if self.barrier is not None and self.barrier.keyring == keyring:
            return
        self.mirror.close()
        self.pipeline.caches.detach(self.mirror.overlay)
        self.barrier = None if keyring is None else Barrier(keyring)
        if self.barrier is not None:
            self.pipeline.caches.attach(self.mirror.overlay, self.barrier)

    async def keep_up(self) -> None:
        """Update the mirror between requests, until cancelled."""
        mirror = self.mirror
        seen_end = 0
        while True:
            status = self.status()
            pause_seconds = REST_SECONDS
            if status is not None and mirror.is_open:
                if status.end != seen_end:
                    seen_end = status.end
                    pause_seconds = FOLLOW_SECONDS
                if self._is_unused(status):
                    mirror.close()
                elif mirror.follow(status):
                    mirror.trim(status)  # This frees the entries that LMDB now has.
                else:  # One call applies only a limited number of entries, so the next round starts at once.
                    pause_seconds = 0
            await asyncio.sleep(pause_seconds)

    def _is_unused(self, status: Status) -> bool:
        names = 0 if self.barrier is None else self.barrier.sorted_names.name_count
        return status.end - self._used_end > UNUSED_BYTES_MAX + names * UNUSED_BYTES_PER_NAME
