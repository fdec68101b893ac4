"""The aws auth method, with the type iam: IAM users and roles log in with a request that they have signed for STS.

The method sends that request to STS, which responds with the signer's ARN. A renewal compares the same signer with the role's
current ARNs; it cannot tell whether the signer's credentials are still valid. The type ec2 is rejected.

* `method`          the operations; start here
* `signed_requests` what a login may send to STS
* `callers`         the call to STS
* `principals`      ARNs and wildcards
* `directory`       look-ups in IAM, also in other accounts
* `roles`           the fields of a role, and their validation
* `settings`        the access to AWS
* `aliases`         the names and metadata of aliases
* `importing`       the records of Vault and OpenBao

Source: Vault's API page "AWS auth method"; messages measured on a real server.
"""
