"""Calls to Azure that the auth method and the secrets engine share.

* `account`       the mount's own account, the addresses of its cloud, and their fields in `config`
* `session`       calls to Microsoft Graph and Resource Manager: retries, paging and errors. Start reading here.
* `tokens`        access tokens for a client secret, or for the node's managed identity
* `passwords`     the passwords of an application
* `rotation`      the change of the account's own password
* `resource_ids`  the ids of Resource Manager, and the names in them
"""
