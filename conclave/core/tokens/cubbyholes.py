"""The directory of a token's records in the cubbyhole mount's storage, named by a hash."""

from conclave.crypto.primitives import hash_text


def cubbyhole_of(accessor: str) -> str:
    """Return the name of the directory for the token with this accessor."""
    return hash_text(accessor, "conclave-cubby")
