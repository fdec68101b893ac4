"""The server's own state, and the path of a request. It uses no sockets, LMDB calls or Raft messages.

Each package imports only those below it:

* `node`: accepts requests; serves reads, and executes or forwards writes
* `background`, `search`: the leader's work outside requests; the index of secrets, and who may see them
* `prepared`: writes that a worker or a standby executes, for the leader to commit
* `request`: the steps of one request, from authorization to wrapping
* `login`, `context`: from a login to a token; the `ctx` of handlers
* `leases`, `audit`, `tokens`, `policy`, `identity`, `quotas`, `seal`: the records of these topics, and their rules
* `levels`, `scope`: what a node may do now; the owners of its tasks
* `state`, `routing`, `threads`, `slices`: the replicated state; mounts and namespaces; two ways to run long computations

Start with `node/dispatch.py`, then `request/pipeline.py`.
"""
