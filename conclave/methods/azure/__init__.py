"""The azure auth method: workloads log in with an access token of Entra ID, usually that of a managed identity.

The token proves a principal and its groups. What a client says about its machine counts only if it is proved; unproved names
are neither compared with the role, nor stored as metadata, where templates of policies could read them.

* `method`     the operations; start here
* `roles`      the fields of a role, and the checks of its bounds
* `claims`     the claims of a token, and the fields of a login
* `machines`   the proof of the machine, with Resource Manager
* `importing`  the records of Vault and OpenBao

Source: Vault's API page "Azure auth method"; Microsoft identity platform, "Access token claims reference".
"""
