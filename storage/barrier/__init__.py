"""The barrier: encrypts values and hashes names before they reach the log or the disk; its keys, and the seal.

Start with `cipher.py`, then `tree.py`.
"""
