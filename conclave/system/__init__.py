"""The operators' part of the vault: initialising, joining, unsealing, backing up and maintaining a node.

    routes/            the `sys/` backend: one file per topic
    lifecycle          the states of a node, from its start to its end
    unsealer           gets the unseal key, from shares or from a key service
    seals/             the key services of automatic seals
    resealing, recovery_keys, retrying    migration and rotation of the seal
    opening            opens the state with an unseal key, again if necessary while the node catches up
    ceremonies         rekeying and generating root tokens, share by share
    joining, joiner, finder    how a node finds its cluster and becomes a member
    succession         replacing the root key, on every unsealed member
    snapshots, snapshot_schedule    saving and restoring snapshots, on request and on a schedule
    declared_audit     audit devices of the configuration
    specs              the `kind: …` documents that describe a cluster
    autopilot          the stored rules of autopilot
    measuring          gauges that the leader updates

Answering requests needs none of this: `core/` does not import it.
"""
