"""Approvals: a request that a control group guards is stored instead of run, and runs once after its approval.

* `holding`: stores a request, releases it, and uses up its approval
* `review`: what one client may see of a request, and do with it
* `changes`: the keys of a secret that a request changes
* `watches`: detects writes to a mount or namespace whose deletion waits
* `history`: ended requests
* `approvers`: who may approve a request, and whose approvals still count
* `records`: the stored requests and their limits

`Acl.check` denies every guarded operation, so code that does not know this package cannot permit one. Start with
`holding.py`; the routes are in `system/routes/control_groups.py`.
"""
