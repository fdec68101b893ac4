"""The plugins of kube-apiserver: gRPC servers on a Unix socket that use keys in the vault.

Start with `process.py`, which runs a plugin in the agent's process. `signer.py` signs service account tokens, and
`kms.py` wraps the keys of Secrets, with `key_status.py` and `transit_key.py`. Both declare their methods for `rpc.py`, and
reach the server through `vault.py`.
Reference: `docs/reference/kubernetes-plugins.md`.

The plugins hold no private key and enforce no rule: `engines/kubernetes_signer/` and transit do. Signing and encrypting
write nothing, so every node serves them as reads.
"""
