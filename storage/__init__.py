"""Storage: the durable log and state of a node, encrypted.

From the disk upwards:

* `errors`       what can go wrong: corrupt, full, fenced, wrong key
* `checksums`    CRC-32C
* `environment`  opening LMDB: modes, map size, one owner, fencing after a failed sync
* `log`          the replicated log: entries by index, hard state, identity
* `state`        what has been applied, with the applied index in the same transaction
* `memory`       the same two contracts without a disk
* `snapshots`    the state as a stream of checksummed chunks, and its installation
* `archive`      snapshot files: write, verify, restore
* `stored_gzip`  gzip without compression, for snapshot files
* `writeset`     the content of a log entry: sealed puts and deletes
* `overlay`      proposed and committed write sets in memory, above the state; group flush; the feed of changes
* `transaction`  the view of one operation: its own changes above the overlay
* `keyring`      keys by term, wrapped by the root key
* `barrier`      AES-256-GCM records and keyed hashes of names
* `tree`         directories of sealed names and values
* `tables`       sealed rows, ordered by time
* `queues`       many queues of such rows in one table
* `shamir`       Shamir's secret sharing (pure)
* `seal`         seal configuration, root key, and the records that a sealed node can read

This package imports no other package of Conclave: it knows nothing of Raft, HTTP or engines.
`docs/internals/storage.md` has every layout.
"""
