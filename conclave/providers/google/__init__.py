"""Google Cloud, for the auth method and the secrets engine `gcp`. Start with `api.py`.

* `credentials`  the key file of a service account, and the node's default credentials
* `api`          authorized calls, with retries
* `keys`         new keys of service accounts, each with a record that removes it
* `mounts`       the part of `config` that both share, and `config/rotate-root`

Source: Google's API descriptions of IAM v1, IAM Credentials v1, Resource Manager and Compute Engine v1.
"""
