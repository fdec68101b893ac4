"""The records of `AREA_CLUSTER` that make a node a member of this cluster."""

from conclave.core.seal.keys import Keys
from conclave.core.state.view import AREA_CLUSTER, StateView


def read_secret(view: StateView, keys: Keys, name: str) -> bytes | None:
    """Return one of these records; None if it does not exist."""
    del keys
    return view.area(AREA_CLUSTER).get(name)


def store_secret(view: StateView, keys: Keys, name: str, value: bytes) -> None:
    """Replace one of these records."""
    del keys
    view.area(AREA_CLUSTER).put(name, value)
