"""What the holder of an earlier join key, unseal public key or root key tries."""

import base64

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.cluster.features import PROTOCOL
from conclave.core.seal import join_proofs
from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret
from conclave.core.state.local_records import MEMBER_SECRETS
from conclave.core.state.view import AREA_CLUSTER
from conclave.sdk.engine import Response
from conclave.storage.barrier.cipher import Barrier
from tests.support.fakes import FakeVault, data_of

BOOTSTRAP = "sys/storage/raft/bootstrap"


def secrets_of(fake: FakeVault) -> dict[str, bytes]:
    """Return the member secrets, as the root key opens them."""
    keys = fake.vault.serving_keys()
    return {name: value for name in MEMBER_SECRETS if (value := read_secret(fake.view(), keys, name))}


def readable_with_keyring(fake: FakeVault) -> set[str]:
    """Return the names of those that a secondary could read."""
    cluster = fake.view().area(AREA_CLUSTER)
    return {name for name, value in secrets_of(fake).items() if value in (cluster.get(name) or b"")}


async def store_as_older_release(fake: FakeVault) -> None:
    view = fake.view()
    for name, value in secrets_of(fake).items():
        view.area(AREA_CLUSTER).put(name, value)
    await fake.commit(view)


async def challenge_of(fake: FakeVault) -> bytes:
    asked = data_of(await fake.write(f"{BOOTSTRAP}/challenge", {"server_id": "new"}, token=""))
    return base64.b64decode(asked["challenge"])


async def answer(fake: FakeVault, response: bytes, protocol: int = PROTOCOL) -> object:
    proof = join_proofs.prove(response, join_proofs.JoinClaims("127.0.0.1:8211", b"", b"", is_voter=True))
    fields = {"server_id": "new", "cluster_addr": "127.0.0.1:8211", "answer": base64.b64encode(proof).decode()}
    return await fake.write(f"{BOOTSTRAP}/answer", fields | {"protocol": protocol}, token="")


async def joins_with_join_key(fake: FakeVault, join_key: bytes) -> bool:
    """Open the challenge as an older program does, and also compute its secret."""
    challenge = await challenge_of(fake)
    try:
        opened = AESGCM(join_key).decrypt(challenge[:12], challenge[12:], b"new")
    except InvalidTag:
        opened = b""
    return isinstance(await answer(fake, opened), Response) or await _joins_by_computing(fake, join_key)


async def joins_with_root_key(fake: FakeVault, root_key: bytes) -> bool:
    return await _joins_by_computing(fake, join_proofs.JoinKeys(b"", root_key, b"").response_key)


async def _joins_by_computing(fake: FakeVault, key: bytes) -> bool:
    slot = fake.store.now_ns() // 10**9 // join_proofs.CHALLENGE_SLOT_SECONDS
    return isinstance(await answer(fake, join_proofs.expected_response(key, "new", slot)), Response)


async def fetched_root_keys(posing_as: FakeVault, root_key: bytes) -> set[bytes]:
    """Return the root keys that the members give for an earlier one, over the connections of a member."""
    rotation = posing_as.lifecycle.root_key_rotation
    keys = Keys(root_key, Barrier(posing_as.vault.serving_keys().barrier.keyring))
    for peer in rotation._others():
        await rotation._fetch_from(peer, keys)
    return set(keys.root_keys) - {root_key}
