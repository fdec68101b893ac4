"""The kubernetes-signer engine: signs the tokens of a Kubernetes cluster's service accounts, within stored rules.

kube-apiserver writes the claims, and `conclave kubernetes signer` brings them here. The private keys never leave the mount.

* `signing`        `sign`, and the fields of its audit records; start here
* `claims`         the strict reading of the claims
* `rules`          which accounts get tokens, for how long, and for which audiences
* `config`         the settings
* `keyring`        the mount's own keys, and their states over time
* `keys`           `config`, `keys` and `rotate`, and the schedule
* `external_keys`  public keys of tokens that were signed elsewhere
* `names`          the names of rules and external keys

Source: Kubernetes' KEP-740, "Support external signing of service account tokens".
"""
