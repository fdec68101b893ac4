"""The transit engine, cryptography as a service: named keys that stay in the server, and operations with them.

Start with `keyset.py`, the stored keys and their versions. `keys.py` manages them; `crypt.py` and `sign.py` use them, through
the stateless functions of `primitives.py` and `signatures.py`, or through the holder of an external key (`external.py`).

Ciphertexts and signatures have the form `vault:v<version>:<base64>`, and are compatible with other servers. Source: Vault's
page "Transit secrets engine (API)"; messages and JSON measured on a real server.
"""
