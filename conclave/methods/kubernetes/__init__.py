"""The kubernetes auth method: pods log in with the token of their service account.

The cluster reviews the token (TokenReview) at each login, and again at each renewal. So logins and renewals fail after the
account or the pod is deleted. With `pem_keys` or `signer_mount`, the signature is checked first. A renewal also checks the
role's current bounds, and succeeds if the cluster is unreachable: its outage must not let tokens and their leases expire.
A token that was imported from Vault has only the role checked, because Vault does not keep the pod's token.

* `method`    the operations; start here
* `roles`     the fields of a role, and their validation
* `accounts`  the account in a token's claims, and the review by the cluster
* `reviewer`  the checks that need the cluster, and the meaning of its failures
* `importing` the records of Vault and OpenBao

Source: Vault's API page "Kubernetes auth method"; messages measured on a real server.
"""
