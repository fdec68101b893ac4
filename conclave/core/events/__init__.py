"""The event log: the recent changes of the cluster, in the replicated state and in the order of their commits.

* `emitting.py`: an event, and how a step records it
* `log.py`: the rows of the log, and cursors into it
* `demand.py`: who wants events, and the settings of the log
* `trimming.py`: the leader deletes old rows, and stops the recording

Start with `emitting.py`. Subscriptions and webhooks read this log; the reasons are in docs/internals/adr/0029-event-log.md.
"""
