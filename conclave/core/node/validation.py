"""Commits the prepared writes of a batch that would have the same result if the leader executed them now.

Check and proposal are one step on the event loop, and the batch is one transaction. So a standby's batch is one forwarded
request, whose outcome is the list of verdicts: it happens exactly once, like any other (`forwarding.py`).

A write is valid if it is recent, its read set is unchanged, and it was prepared under the leader's *rules*. These are the
inputs that are not records, such as versions, default lifetimes and audit devices (`rules_id`). Any other write gets the
verdict `REDO`. Its request then takes the *usual path*: the leader executes it, and so finds the right response or error.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final, override

import msgspec

from conclave.core.audit.broker import AuditBroker
from conclave.core.background.job_runner import JobRunner
from conclave.core.context.attempts import Attempt
from conclave.core.core_node import CoreNode
from conclave.core.leases.store import leases_of
from conclave.core.levels import Level
from conclave.core.node.execution import Execution, Settled
from conclave.core.node.forwarding import Reply, Validator
from conclave.core.prepared.messages import PreparedWrite, Verdict, Verdicts, encode_copy, rules_id
from conclave.core.prepared.read_set import ReadSetCheck
from conclave.core.quotas.lease_counts import CountChange
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Response
from conclave.sdk.errors import RequestError
from conclave.storage.barrier.cipher import RECORDS_PER_KEY_MAX
from conclave.storage.errors import StorageError
from conclave.storage.state.transaction import Transaction

AGE_NS_MAX: Final = 250_000_000
"""An older preparation is repeated: its token may have expired, and its lifetimes would start too early."""

_encode = msgspec.msgpack.Encoder().encode
_decode_batch = msgspec.msgpack.Decoder(list[PreparedWrite]).decode
_decode_name = msgspec.msgpack.Decoder(tuple[str, str]).decode


class Validation(Validator):
    """The leader's side of prepared writes."""

    def __init__(self, node: CoreNode, execution: Execution, jobs: JobRunner, broker: AuditBroker) -> None:
        self.read_sets = ReadSetCheck(node.store.overlay)
        self._node = node
        self._execution = execution
        self._jobs = jobs
        self._broker = broker

    def rules_id(self) -> bytes:
        """Return the id of this node's rules; empty if it cannot serve. No write is valid under an empty id."""
        node = self._node
        devices = self._broker.devices
        if node.keys is None or devices is None:
            return b""
        return rules_id(node.keys.barrier, node.pipeline.limits, devices, node.membership.cluster_version())

    @override
    def commit_encoded(self, batch: bytes, request_id: bytes, done: Settled) -> None:
        try:
            writes = _decode_batch(batch)
        except msgspec.DecodeError:
            # The batch is from another version. Its sender gets no verdicts, and then treats each write as `REDO`.
            writes = []
        self.commit(writes, request_id, done, "standby")

    def commit(self, writes: Sequence[PreparedWrite], request_id: bytes, done: Settled, origin: str) -> None:
        """Propose the valid writes of a batch. Once they are committed, `done` gets `Verdicts` as a raw response.

        `origin` says what kind of process has prepared them, for the metrics.
        """
        node = self._node
        if not node.leads:
            done(Reply.NOT_HAPPENED)
            return
        # Prepared writes are accepted only while nothing holds or restricts writes (`core/state/gate.py`). The reasons
        # include a pause of this process, which `notice_stall` detects, a step of the wall clock, and a restore
        # (`is_frozen`). With any of them, `rules` is empty, so each write gets `REDO`.
        node.notice_stall()
        is_clock_in_doubt = node.store.clock_gate.holds()
        now_ns = node.store.now_ns()
        # With `may_share`, here and below, the batch may share a log entry with other writes.
        batch = node.store.writing(may_share=True)
        is_able = (
            node.level is Level.JOBS
            and node.store.gate.is_open
            and not (node.store.is_frozen or node.store.gate.holds_writes or is_clock_in_doubt)
        )
        rules = self.rules_id() if is_able else b""
        verdicts = Verdicts(now_ns, [self._verdict_on(each, batch, rules, now_ns) for each in writes])
        # This call writes the audit records of the requests. If one is not accepted, nothing is proposed, and the usual
        # path finds the right responses.
        if self._unrecorded(writes, verdicts, are_responses=False):
            verdicts = Verdicts(now_ns, [Verdict.REDO] * len(writes))
        response = _response_with(verdicts)
        settled = partial(self._settled, writes, verdicts, done, origin)
        # `conclude` proposes the batch, and calls `settled` with the outcome. Without a valid write, nothing is proposed.
        if Verdict.COMMITTED in verdicts.verdicts:
            self._execution.conclude(
                batch, Attempt(request_id, node.scope(Level.LEADING)), response, settled, may_share=True
            )
        else:
            settled(response)

    def _verdict_on(self, write: PreparedWrite, batch: Transaction, rules: bytes, now_ns: int) -> Verdict:
        """Check a write, and add it to the batch if it is valid. Its `COMMITTED` holds only once the batch is committed."""
        try:
            if not (rules and write.rules_id == rules and 0 <= now_ns - write.time_ns <= AGE_NS_MAX):
                return Verdict.REDO
            barrier = self._node.serving_keys().barrier
            # Another process has encrypted these records, but the leader counts them towards the key's limit.
            if barrier.encryption_count + write.encryptions >= RECORDS_PER_KEY_MAX:
                return Verdict.REDO
            if not (self._agrees_with_memory(write) and self.read_sets.holds(write.read_set, batch)):
                return Verdict.REDO
            if write.lease_counts and not self._count_leases(write.lease_counts, batch):
                return Verdict.REDO
        except RequestError, StorageError:  # The usual path has the right response.
            return Verdict.REDO
        barrier.encryption_count += write.encryptions
        batch.adopt(write.puts, write.deletes, write.events)
        return Verdict.COMMITTED

    def _count_leases(self, changes: list[CountChange], batch: Transaction) -> bool:
        """Count the leases of a write for their quotas; return False if one is full."""
        quotas = leases_of(self._node.view(self._node.serving_keys(), batch)).quotas
        if (counts := quotas.counts_after(changes)) is not None:
            quotas.set_counts(counts)
        return counts is not None

    def _agrees_with_memory(self, write: PreparedWrite) -> bool:
        """Check what only the leader knows: its resources, its plugins and the failed logins.

        A *resource* is an object that a mount keeps in the leader's memory, such as an identity provider with its public
        keys. Other processes *borrow* a copy of it to prepare a write, and that copy must still be the current version.
        """
        pipeline = self._node.pipeline
        for mount_uuid, name, version in write.borrowed:
            copy = self._jobs.copy_of(mount_uuid, name)
            if copy is None or copy.version != version:
                return False
        if write.plugin is not None:
            is_auth, key, plugin_version = write.plugin
            if (pipeline.methods if is_auth else pipeline.engines).version_of(key) != plugin_version:
                return False
        return write.login is None or not pipeline.lockouts.has_failures(*write.login)

    def _settled(
        self, writes: Sequence[PreparedWrite], verdicts: Verdicts, done: Settled, origin: str, outcome: Outcome | Reply
    ) -> None:
        """Finish a batch whose outcome is known: audit the responses, count the writes, and pass on the final verdicts."""
        # A `Reply` says that the batch has not happened, or that its outcome is unknown. There are no verdicts then.
        if isinstance(outcome, Reply):
            done(outcome)
            return
        metrics = self._node.pipeline.metrics
        if isinstance(outcome, RequestError):  # Nothing was proposed; the usual path has the right response.
            final = [Verdict.REDO] * len(writes)
        else:
            unrecorded = self._unrecorded(writes, verdicts, are_responses=True)
            final = [Verdict.UNRECORDED if at in unrecorded else each for at, each in enumerate(verdicts.verdicts)]
        for write, verdict in zip(writes, final, strict=True):
            metrics.prepared_writes.add(origin, "refused" if verdict is Verdict.REDO else "committed")
            for labels in () if verdict is Verdict.REDO else write.tokens:
                metrics.count_token(*labels)
        done(outcome if final == verdicts.verdicts else _response_with(Verdicts(verdicts.time_ns, final)))

    def _unrecorded(self, writes: Sequence[PreparedWrite], verdicts: Verdicts, *, are_responses: bool) -> set[int]:
        """Write the audit records of the valid writes. Return the positions of those that no device has accepted."""
        # `Verdict.REDO` is 0, so this skips the refused writes. `at` is a position in `writes`, and `number` in `records`.
        pairs = {at: each.records for at, each in enumerate(writes) if each.records and verdicts.verdicts[at]}
        records = [pair.response if are_responses else pair.request for pair in pairs.values()]
        rejected = self._broker.write_prepared(records, are_responses=are_responses)
        return {at for number, at in enumerate(pairs) if number in rejected}

    # -- copies of resources --

    def encoded_copy(self, mount_uuid: str, name: str) -> bytes:
        """Return the copy of a resource that the mount has opened, for a process that borrows it; empty if there is none."""
        return encode_copy(self._jobs.copy_of(mount_uuid, name))

    @override
    def lend(self, message: bytes, request_id: bytes) -> bytes:
        # A standby borrows the resource that `message` names by its mount's uuid and its name. The copy decrypts only for
        # this request, and only on a node with the same rules (`submissions.py`).
        keys = self._node.keys
        copy = self.encoded_copy(*_decode_name(message))
        return keys.barrier.encrypt_record(self.rules_id() + request_id, copy) if keys and copy else b""


def _response_with(verdicts: Verdicts) -> Response:
    return Response(raw=_encode(verdicts))
