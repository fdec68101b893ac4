"""Operating a node: the `sys/` backend, and initialising, joining, unsealing and backing up.

Start with `assembly.py` for a whole node, or with `routes/` for a `sys/` path. Each row imports only lower ones:

    assembly.py     builds a node, and lists its work
    routes/         the `sys/` backend: one file per topic
    background/     work that belongs to no other package
    replication/    following another cluster's archive, and promotion
    webhooks/       sending events to HTTP receivers
    events/         subscriptions to events
    backup/         saving and restoring snapshots
    lifecycle.py    founding or joining a cluster, unsealing and sealing
    unseal/         unsealing, rekeying, root key rotation and seal migration
    join/, seals/   joining a cluster; the key services of automatic seals

Serving requests needs none of this: `core/` does not import it.
"""
