"""Where a token's *cubbyhole* is: its private storage, which is deleted with the token.

Each token has one directory in the storage of the cubbyhole mount, named by a hash of the token's accessor. The cubbyhole
engine keeps the client's secrets there. The core also uses it, for wrapped responses and requests that wait for an approval.
"""

from conclave.crypto.primitives import hash_text


def cubbyhole_of(accessor: str) -> str:
    """Return the name of the directory for the token with this accessor."""
    return hash_text(accessor, "conclave-cubby")
