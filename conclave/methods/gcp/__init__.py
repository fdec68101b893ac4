"""The gcp auth method: service accounts and Compute Engine instances log in with a signed token.

A login and each renewal ask Google whether the account or instance still exists and is within the role's bounds.

* `method`     the operations; start here
* `settings`   the configuration: names of aliases, and metadata
* `roles`      the fields of a role, and their validation
* `tokens`     the signature and the claims of a token
* `bounds`     the checks that need Google's APIs
* `importing`  the records of Vault and OpenBao

Source: Vault's API page "Google Cloud auth method".
"""
