"""Limits on the metadata of entities, groups and aliases. Pure."""

from typing import Final

from conclave.sdk.errors import InvalidRequest

ENTRIES_MAX: Final = 1000
METADATA_BYTES_MAX: Final = 64 * 1024
"""Each login and each change writes all metadata again. Vault allows 40 KiB, in 64 entries."""


def check_metadata(metadata: dict[str, str] | None) -> None:
    """Check the size of metadata.

    Raises:
        InvalidRequest: there are too many entries, or they are too long.
    """
    if not metadata:
        return
    if len(metadata) > ENTRIES_MAX:
        raise InvalidRequest(f"metadata has at most {ENTRIES_MAX} entries, not {len(metadata)}")
    size = sum(len(key.encode()) + len(value.encode()) for key, value in metadata.items())
    if size > METADATA_BYTES_MAX:
        raise InvalidRequest(f"metadata has at most {METADATA_BYTES_MAX} bytes, not {size}")
