"""What the holder of an earlier keyring can try with records, and with messages between members."""

from msgspec import msgpack

from conclave.cluster.errors import ClusterError
from conclave.core.node import namespace_keys
from conclave.core.seal.keys import Keys
from conclave.core.state.view import AREA_POLICIES
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.seal import CLEAR_KEYS
from conclave.storage.errors import Corrupt
from conclave.storage.state.ranges import ALL_KEYS
from tests.support.fakes import FakeVault


def accepts_forged_record(fake: FakeVault, leaked: Keyring) -> bool:
    """Tell whether a node would read a record that was put into its store. Nothing is committed."""
    view = fake.view()
    fake.vault.pipeline.view(view.transaction, Barrier(leaked), view.now_ns).area(AREA_POLICIES).put("forged", b"all")
    try:
        return view.area(AREA_POLICIES).get("forged") == b"all"
    except Corrupt:
        return False


async def accepts_forged_message(fake: FakeVault, leaked: Keyring) -> bool:
    """Tell whether a node responds to a member's request for the keys of namespaces."""
    message = Barrier(leaked).encrypt_record(namespace_keys._LOCATION, msgpack.encode({}))
    try:
        return bool(await fake.vault.namespace_keys.serve(namespace_keys.MESSAGE_PREFIX + message))
    except ClusterError:
        return False


def accepts_forged_response(fake: FakeVault, leaked: Keyring) -> bool:
    """Tell whether a new leader would pass on the response to a forwarded request that was put into its store's log."""
    forged = Keys(b"", Barrier(leaked)).encrypt_outcome(bytes(16), b"forged")
    return fake.vault.serving_keys().decrypt_outcome(bytes(16), forged, fake.store.now_ns()) is not None


async def readable_records(fake: FakeVault, keyring: Keyring) -> list[bool]:
    """Tell for each record of a node whether a keyring opens it."""
    await fake.store.flush_up_to(fake.overlay.applied_index)
    barrier, (_, records) = Barrier(keyring), fake.overlay.read_range(ALL_KEYS, 1 << 30, 1 << 40)
    return [_opens(barrier, key, record) for key, record in records if key not in CLEAR_KEYS]


def _opens(barrier: Barrier, key: bytes, record: bytes) -> bool:
    try:
        barrier.decrypt_record(key, record)
    except Corrupt:
        return False
    return True
