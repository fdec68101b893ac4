"""The keys of an unsealed node: key shares, the keyring and its rotation.

Start with `keys.py`. Nothing here unseals a node: `unsealing.py` only combines shares and verifies proofs. A share enters at
`unseal` in `system/lifecycle.py`, and `system/unseal` has the procedures.
"""
