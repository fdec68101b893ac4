"""The main process's responses to the messages of one worker. `ipc/messages.py` says what each message asks for.

A reply has a verdict: `DONE`, a rejection with an error for the client, or `REDO`. `REDO` means that nothing has happened,
and that the worker must relay the client's request to the main process.

A worker learns of new entries and of the read lease through shared memory, where the `Feed` publishes them. Without the read
lease, as on a standby, the feed collects entries first. So it is told to publish before each reply that depends on them.
"""

import logging
from functools import partial

import msgspec

from conclave.api.listener_context import MetricsPage
from conclave.core.node.vault import Vault
from conclave.core.request import outcomes
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Response
from conclave.sdk.errors import RequestError
from conclave.storage.errors import StorageError
from conclave.workers.ipc import messages
from conclave.workers.ipc.channel import Channel, Replied, rejection
from conclave.workers.ipc.messages import DONE, REDO, Reply, Verdict
from conclave.workers.ipc.streams import Offers, Pulled
from conclave.workers.pool.feed import Feed


class Host:
    """Serves one channel.

    Attributes:
        downloads: the streamed responses of relayed requests; to be closed with the channel.
    """

    def __init__(self, vault: Vault, feed: Feed, channel: Channel, metrics_page: MetricsPage) -> None:
        self.downloads = Offers()
        self._vault = vault
        self._feed = feed
        self._channel = channel
        self._metrics_page = metrics_page
        channel.handlers = {
            messages.Relay: self._relay,
            messages.Commit: self._commit,
            messages.Count: self._count,
            messages.Barrier: self._barrier,
            messages.Record: self._record,
            messages.Used: self._note_uses,
            messages.Borrow: self._lend,
            messages.Render: lambda message, reply: vault.spawn(self._render(message, reply)),
            messages.Pull: lambda message, reply: self.downloads.pull(message.stream, reply),
            messages.Drop: lambda message, _: self.downloads.drop(message.stream),
            messages.Log: lambda line, _: logging.getLogger(line.logger).log(line.level, line.text, extra=line.fields),
        }

    def _relay(self, message: messages.Relay, reply: Replied) -> None:
        def done(outcome: Outcome) -> None:
            stream = 0  # the number under which the worker pulls a streamed response; 0 for none
            if isinstance(outcome, Response) and outcome.download is not None:
                stream = self.downloads.add(outcome.download, outcome.download.close)
                if self._channel.closed.is_set():  # The worker has gone meanwhile, so nobody would drop this stream.
                    self.downloads.close()
            reply(Reply(Verdict.DONE, outcomes.encode(outcome), stream))

        if message.upload:  # The body is a stream with this number, which is pulled from the worker.
            message.request.upload = aiter(Pulled(self._channel, message.upload))
        self._vault.handle(message.request, done)

    def _commit(self, message: messages.Commit, reply: Replied) -> None:
        submissions = self._vault.writes.submissions

        # `result` is True if the write is committed, False if nothing has happened, or the error for the client.
        def submitted(result: bool | RequestError) -> None:
            self._feed.publish_entries()  # The worker must prepare its next write on a state that has these entries.
            if isinstance(result, RequestError):
                reply(rejection(result))
            else:
                reply(Reply(Verdict.DONE if result else Verdict.REDO, clock_shift_ns=submissions.clock_shift_ns))

        submissions.submit(message.write, submitted)

    def _count(self, message: messages.Count, reply: Replied) -> None:
        try:
            headers = self._vault.dispatcher.count(message.request)  # It raises if a rate limit rejects the request.
            reply(Reply(Verdict.DONE, outcomes.encode(Response(headers=headers))))
        except RequestError as error:
            reply(rejection(error))
        except StorageError as error:
            reply(rejection(self._vault.failure(error)))

    def _barrier(self, _message: messages.Barrier, reply: Replied) -> None:
        if self._vault.replica.has_read_lease():
            reply(DONE)
        else:
            self._vault.dispatcher.reads.after_barrier(partial(self._passed_barrier, reply))

    def _passed_barrier(self, reply: Replied, error: RequestError | None) -> None:
        if error is None:
            self._feed.publish()  # On a standby, the shared memory lacks the newest entries, and its time may be old.
            reply(DONE)
        else:
            # After `REDO`, the worker relays the request, so that the main process can redirect the client to the leader.
            reply(REDO if self._vault.peers.redirect_address else rejection(error))

    def _record(self, record: messages.Record, reply: Replied) -> None:
        # A generation numbers the configurations that workers get. If it differs, the worker has made these audit records
        # under an older one, which may have had other audit devices.
        if record.generation != self._feed.generation:
            reply(REDO)
            return
        errors = self._vault.audit_broker.write_batch(record.lines, record.read_count, is_taken=record.is_taken)
        errors_by_position = {position: outcomes.encode(error) for position, error in errors.items()}
        reply(Reply(Verdict.DONE, msgspec.msgpack.encode(errors_by_position)))

    def _note_uses(self, message: messages.Used, reply: Replied) -> None:
        uses = self._vault.pipeline.runtime.uses
        if uses is not None:
            uses.merge(message.notes, message.dropped)
        reply(DONE)

    def _lend(self, message: messages.Borrow, reply: Replied) -> None:
        self._vault.writes.submissions.borrow(
            message.mount_uuid, message.name, lambda copy: reply(Reply(Verdict.DONE, copy))
        )

    async def _render(self, message: messages.Render, reply: Replied) -> None:
        reply(Reply(Verdict.DONE, await self._metrics_page(is_prometheus=message.is_prometheus)))
