"""Starts and stops the background work of reports as the settings and the node's role change. By default there is none.

A report lists *findings*, such as stale secrets and unused roles. The settings turn on two kinds of work:

* *Recording*, on each unsealed node: it collects *notes* of when secrets and roles were used, for the leader
  (`recording.py`).
* *Counting*, on the leader: it counts the findings for the metrics (`counting.py`).

`system/assembly.py` calls the methods that take a scope, each when the node reaches the level of that work.
"""

from collections import Counter

from conclave.cluster.features import PROTOCOL
from conclave.core.local_node import Event, LocalNode
from conclave.core.node.forwarding import Forwarder
from conclave.core.scope import ENDED, Scope
from conclave.core.state.http_settings import HttpRules
from conclave.core.state.view import AREA_SETTINGS, area_id
from conclave.storage.errors import StorageError
from conclave.system.events.reports.settings import ReportSettings, read_settings
lazy from conclave.system.events.reports.counting import keep_counting
lazy from conclave.system.events.reports.recording import Recorder, store
lazy from conclave.system.events.reports.upgrades import keep_checking


class Reporting:
    """The background work of one node."""

    def __init__(self, node: LocalNode, forwarder: Forwarder, http_rules: HttpRules) -> None:
        self.overdue: Counter[str] = Counter()  # secrets by namespace, at the last count
        self._node = node
        self._forwarder = forwarder
        self._http_rules = http_rules
        self._settings = ReportSettings()
        self._recorder: Recorder | None = None
        # These are scopes. `ENDED` stands for one that has not been opened.
        self._unsealed = ENDED  # from `record_reads`
        self._recording = ENDED  # its child, while the settings ask for recording
        self._active = ENDED  # from `count_findings`
        self._counting = ENDED  # its child, while the settings ask for counting

    def record_reads(self, scope: Scope) -> None:
        """Follow the settings, and record reads while they say so."""
        node = self._node
        self._unsealed = scope
        area = area_id(node.reading().barrier, AREA_SETTINGS)
        # `defer` runs a function when the scope ends. The node is sealed by then, so `_follow_settings` gets the default
        # settings, which stop all work. `subscribe` returns the function that ends its subscription.
        scope.defer(self._follow_settings)
        scope.defer(node.store.overlay.subscribe(area, lambda _index, _key: self._follow_settings()))
        node.subscribe(scope, Event.STATE_REPLACED, self._follow_settings)
        node.subscribe(scope, Event.ROLE_CHANGED, self._follow_settings)
        self._follow_settings()

    def count_findings(self, scope: Scope) -> None:
        """Count the findings for the metrics, while the settings say so."""
        self._active = scope
        self._restart_counting()

    def check_upgrade(self, scope: Scope) -> None:
        """Log the objects that this version would read differently, while older members remain."""
        if self._node.membership.cluster_version() < PROTOCOL:
            scope.spawn(keep_checking(self._node))

    async def flush(self) -> None:
        """Store the notes of this node and its workers now, if a leader takes them."""
        # Polling brings the workers' notes to this process.
        poll_workers = self._http_rules.poll_workers
        if self._recorder is not None and poll_workers is not None:
            await poll_workers()
        if self._recorder is not None:  # Recording may have stopped during the wait.
            await self._recorder.flush()

    async def store(self, notes: bytes) -> bool:
        """Store the notes of another node, on the leader; return False if they should be sent again."""
        return await store(self._node, notes)

    def _follow_settings(self) -> None:
        node = self._node
        # A secondary neither records nor counts: like a sealed node, it uses the default settings.
        view = None if node.role.is_secondary else node.reading_if_unsealed()
        try:
            settings = read_settings(view) if view else ReportSettings()
        except StorageError as error:
            # The overlay calls this method while it applies an entry, which an error must not stop. The old settings remain.
            node.failure(error)
            return
        if settings != self._settings:
            self._settings = settings
            self._adjust_recording()
            self._restart_counting()
            node.publish(Event.RULES_CHANGED)  # Workers record reads, too.

    def _adjust_recording(self) -> None:
        runtime = self._node.pipeline.runtime
        # The time is 0 while recording is switched off.
        if not self._settings.recording_since_ns:
            self._recording.end()
            self._recorder = None
            runtime.uses = None  # Requests make notes only while this is set.
        elif self._recorder is not None:
            self._recorder.configure(self._settings)
        else:
            self._recorder = Recorder(self._node, self._forwarder, self._settings)
            self._recording = self._unsealed.child()
            self._recording.spawn(self._recorder.run())
            runtime.uses = self._recorder.notes

    def _restart_counting(self) -> None:
        self._counting.end()
        if self._settings.metrics_interval_seconds and self._active.is_open:
            self._counting = self._active.child()
            # When counting ends, the metric reads an empty dict, so that it shows no outdated numbers.
            self._counting.defer(lambda: self._node.pipeline.metrics.findings.follow(dict))
            self._counting.defer(self.overdue.clear)
            self._counting.spawn(keep_counting(self._node, self._settings, self.overdue))
