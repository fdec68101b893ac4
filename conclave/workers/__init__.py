"""Worker processes: one node on several cores (ADR 0020).

The main process runs consensus and owns every decision about the node. A worker serves a request itself if it safely can,
and relays it to the main process in every other case.

`pool` is the main process's side, `worker` the other one, and `ipc` what they share. Start with `worker/serving.py`.
"""
