"""The okta auth method: Okta checks the user's name, password and second factor, and names the user's groups.

A renewal checks the password and the groups again, so the token's encrypted record keeps the password. It does not ask for
the second factor again: programs renew tokens, and people should not get pushes that they did not cause. There is no
lockout, because Okta has its own.

* `method`    the operations; start here
* `settings`  the configuration
* `api`       the calls to Okta
* `factors`   one-time codes, pushes and number challenges
* `mappings`  the policies of users and groups
* `importing` Vault's records

Source: Vault's API page "Okta auth method".
"""
