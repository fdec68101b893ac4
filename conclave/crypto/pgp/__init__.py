"""OpenPGP (RFC 9580), to encrypt key shares and root tokens for their holders.

* `keys`        the forms in which people pass a public key; the command line uses it, too
* `encryption`  encrypts in a child process; start here
* `child`       that process, the only user of the library; `policy.toml` has its algorithms
"""
