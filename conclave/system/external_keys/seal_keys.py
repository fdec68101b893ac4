"""Keeps the keys of the cluster's seals from being external keys, which would decrypt the root key.

A retired seal's key still opens old backups. So the leader records each configured seal, and no record is ever removed.
A holder has many names, so a key that only resembles a seal's is refused too, unless the node lists it in `non_seal_keys`.
Only a library's process sees a token's names, so `hsm_process.py` has the check for PKCS #11.
"""

from collections.abc import Iterable

from conclave.config.seals import Pkcs11Seal, Seal, TransitSeal
from conclave.sdk.errors import InvalidRequest
from conclave.system.external_keys.calls import SEALS_KEY, KeySettings, SealKey, SealKeys


def configured_seal_keys(seals: Iterable[Seal], non_seal_keys: Iterable[str] = ()) -> SealKeys:
    """Return the keys of those seals that a plugin could reach, also of disabled ones."""
    keys = set()
    for seal in seals:
        if isinstance(seal, Pkcs11Seal):
            keys.add(SealKey("pkcs11", seal.token_label, KeySettings(label=seal.key_label, id=seal.key_id), seal.slot))
        elif isinstance(seal, TransitSeal):
            engine = engine_location(seal.url, seal.namespace, seal.mount_path)
            keys.add(SealKey("transit", engine, KeySettings(name=seal.key_name)))
    return SealKeys(frozenset(keys), tuple(non_seal_keys))


def check_transit_key(seals: SealKeys, engine: str, key: KeySettings) -> None:
    """Raise `InvalidRequest` if a key of the engine at this location may be a seal's."""
    engines = {each.location for each in seals.keys if each.type == "transit" and _name(each.key) == _name(key)}
    if engine in engines:
        raise InvalidRequest(SEALS_KEY)
    if engines and (entry := f"{engine}/{key.name}") not in seals.non_seal_keys:
        raise InvalidRequest(f'a seal\'s key has this name; if this is another key, list "{entry}" in non_seal_keys')


def engine_location(address: str, namespace: str, mount_path: str) -> str:
    """Return "ADDRESS/NAMESPACE/MOUNT"."""
    return "/".join(filter(None, (each.strip().strip("/") for each in (address, namespace, mount_path))))


def _name(key: KeySettings) -> str:
    return (key.name or "").strip().strip("/").casefold()
