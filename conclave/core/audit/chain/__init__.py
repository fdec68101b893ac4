"""The chained audit log: a keyed hash in each record, checkpoints in the replicated state, and the verification of files.

Start with `links.py` for the format. See docs/internals/adr/0030-audit-chain.md.

    on a node        `writer.py` chains a device's records; `background/checkpointer.py` brings their ends to `table.py`
    on a client      `files.py` reads lines; `scanning.py` sorts them into segments and faults; `verdict.py` explains these,
                     with the rules of `replaced_keys.py`

A node imports this package with its first chained device. The client's modules import nothing else of the core.
"""
