"""The github auth method: members of one GitHub organization log in with a personal access token.

The organization is recognized by its id, because another owner can take its name after a renaming. A renewal asks GitHub
again, so the token's encrypted record keeps the access token.

* `method`    the operations; start here
* `api`       the calls to GitHub
* `maps`      the policies of teams and users
* `importing` Vault's records

Source: Vault's API page "GitHub auth method"; responses recorded from a real server.
"""
