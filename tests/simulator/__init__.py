"""A deterministic simulator of a cluster: the real Raft core, virtual time, one seed.

`world` plays nodes, network, disks and clients; `faults` says what may go wrong in a seed; `checkers` says what must never
happen; `linearizability` judges histories of real processes. `nodes` does the same with whole real nodes.
`python -m tests.simulator --help`.

No seed does more damage than a cluster can survive: one disk or state at a time. Damage counts for as long as it can take
effect, also in a deleted file that a power failure can bring back. docs/internals/faults.md lists the other worlds.
"""
