"""The keys of an unsealed node: key shares, the keyring and its rotation. `system/unseal` has the procedures.

Start with `keys.py`.
"""
