"""What `sys/search` knows of both versions of the engine: where the secrets are, and which operations show what.

A search must show a token no more than the token's own requests would. So each `Disclosure` names an operation, the start of
its path, and what its response reveals. `sdk/search.py` defines these types.

Version 1 stores a secret's JSON in the directory `UNVERSIONED`. Version 2 stores a `Secret` in `meta/`.
"""

from typing import Final

import msgspec

from conclave.engines.kv.records import UNVERSIONED, Secret, data_of
from conclave.sdk import Operation, Storage
from conclave.sdk.search import Detail, Disclosure, Searchable, Summary, keys_of


def _succeeds(directory: str, record: bytes, other: bytes) -> bool | None:
    """Tell a restore whether `record` is a later state of the secret in `other`; None for version 1, which has no times."""
    if directory == UNVERSIONED:
        return None
    later = _decode_secret(record)
    earlier = _decode_secret(other)
    if later.created_ns != earlier.created_ns or later.updated_ns <= earlier.updated_ns:
        return False
    # A later state continues the earlier one's current version. The number alone does not prove that, because after a
    # restore, new writes use the numbers of lost versions again. So the version is recognized by its creation time.
    in_later = later.versions.get(earlier.current_version)
    in_earlier = earlier.versions.get(earlier.current_version)
    if in_later and in_earlier:
        return in_later.created_ns == in_earlier.created_ns
    return later.current_version >= earlier.current_version


UNVERSIONED_ONLY: Final = Searchable(
    directories=(UNVERSIONED,),
    disclosures=(
        Disclosure(Operation.LIST, "", Detail.NAME),
        Disclosure(Operation.SCAN, "", Detail.NAME),
        Disclosure(Operation.READ, "", Detail.KEYS),
    ),
    version=1,
)
VERSIONED: Final = Searchable(
    directories=(UNVERSIONED, "meta/"),  # During an upgrade from version 1, the first still has secrets.
    disclosures=(
        Disclosure(Operation.LIST, "metadata/", Detail.NAME),
        Disclosure(Operation.SCAN, "metadata/", Detail.NAME),
        Disclosure(Operation.LIST, "detailed-metadata/", Detail.METADATA, guarded_at="metadata/"),
        Disclosure(Operation.SCAN, "detailed-metadata/", Detail.METADATA, guarded_at="metadata/"),
        Disclosure(Operation.READ, "metadata/", Detail.METADATA),
        Disclosure(Operation.READ, "data/", Detail.KEYS, needs_data=True),
        Disclosure(Operation.READ, "subkeys/", Detail.KEYS, needs_data=True),
    ),
    version=2,
    succeeds=_succeeds,
)

_decode_secret = msgspec.msgpack.Decoder(Secret).decode


def summarize(storage: Storage, directory: str, path: str, record: bytes) -> Summary:
    """Return the custom metadata of a secret, and the keys of its current version."""
    if directory == UNVERSIONED:
        return Summary(keys_of(record))
    secret = _decode_secret(record)
    metadata = secret.custom_metadata or {}
    current = secret.versions.get(secret.current_version)
    if current is None:
        return Summary(keys=(), custom_metadata=metadata, has_data=False)
    if current.is_destroyed:
        # Any time in the past marks the data as unreadable; 0 would mean never.
        return Summary(keys=(), custom_metadata=metadata, keys_until_ns=1)
    data = data_of(storage, path, secret, secret.current_version)
    return Summary(keys=keys_of(data), custom_metadata=metadata, keys_until_ns=current.deletion_ns)
