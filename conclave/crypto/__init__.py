"""Cryptographic functions without state: ids, hashes, private keys and OpenPGP.

The encryption of stored data is in `storage/barrier`.
"""
