"""The stored settings of all archives.

They are one encrypted record with a fixed storage key. So a sealed node can tell that it has to buffer entries.
"""

from hashlib import blake2b
from typing import Final

from msgspec import Struct, msgpack

from conclave.core.state.view import StateView

ARCHIVES_KEY: Final = blake2b(b"settings", digest_size=32, person=b"conclave.archive").digest()
RETAIN_MAX: Final = 10_000


class ArchiveSettings(Struct, frozen=True, array_like=True):
    """The settings of one archive. New fields go last, with defaults.

    Attributes:
        sync_interval_seconds: 0: it has only bases.
        aws: the fields of `S3Settings`.
        is_conditional: whether its store honours conditional writes.
        owner: the consensus cluster that may use these settings. A restored copy has another id.
        replaced_claim: the claim that `take_over` may follow. So it takes effect once, and never undoes a later claim.
        ignores_pause: whether it was set up on a node with `pause_jobs`.
        revision: rises with each write, which restarts the writer.
    """

    storage_type: str = ""
    path_prefix: str = ""
    file_prefix: str = "vault-snapshot"
    interval_seconds: int = 0
    sync_interval_seconds: float = 1.0
    retain: int = 1
    local_max_space: int = 0
    aws: dict[str, str | bool] = {}
    url: str = ""
    is_conditional: bool = True
    owner: str = ""
    replaced_claim: int = 0
    ignores_pause: bool = False
    revision: int = 0

    def __repr__(self) -> str:
        return f"ArchiveSettings(url={self.url!r})"

    @property
    def location(self) -> tuple[object, ...]:
        """What distinguishes its objects from those of other archives."""
        return self.aws.get("aws_s3_endpoint", ""), self.url, self.file_prefix


def read_archives(view: StateView) -> dict[str, ArchiveSettings]:
    """Return the settings by name."""
    stored = view.transaction.get(ARCHIVES_KEY)
    if stored is None:
        return {}
    return msgpack.decode(view.root.barrier.decrypt_record(ARCHIVES_KEY, stored), type=dict[str, ArchiveSettings])


def store_archives(view: StateView, archives: dict[str, ArchiveSettings]) -> None:
    """Replace all settings."""
    if archives:
        view.transaction.put(ARCHIVES_KEY, view.root.barrier.encrypt_record(ARCHIVES_KEY, msgpack.encode(archives)))
    else:
        view.transaction.delete(ARCHIVES_KEY)
