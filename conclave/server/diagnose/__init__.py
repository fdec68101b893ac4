"""`operator diagnose`: checks whether a node can start with a configuration, without starting it.

The checks use the server's own code for files, addresses and seals. They only read the node's data, so it may be running.

* `checks`     the list of checks; start here
* `results`    their results, as text and as a document
* `machine`    limits, disk space, files that the server writes
* `storage`    the data directory and the cluster's members
* `listeners`  addresses and certificates
* `seals`      the key services
"""
