"""The settings of the driver for etcd, and the prefixes of etcd's keys that follow from them. Pure."""

import posixpath
from typing import Final, override

from msgspec import Struct

PREFIX_END: Final = b"//conclave/"
COMPACTION_SECONDS: Final = 300.0


class EtcdSettings(Struct, frozen=True, kw_only=True):
    """As in `storage "etcd"`.

    Attributes:
        endpoints: `http://HOST:PORT`, `https://HOST:PORT` or `unix://PATH`; empty with `discovery_srv`.
        sync: whether to ask etcd for the addresses of its members.
        compaction_seconds: the interval for compacting etcd's history (`compactor.py`); 0 turns that off. With None, the
            interval is `COMPACTION_SECONDS`, but an etcd that may hold another program's keys is not compacted.
        compaction_bytes: an interval also ends after this many written bytes.
    """

    endpoints: tuple[str, ...] = ()
    discovery_srv: str = ""
    discovery_srv_name: str = ""
    sync: bool = True
    path: str = "/vault/"
    username: str = ""
    password: str = ""
    tls_ca_file: str = ""
    tls_cert_file: str = ""
    tls_key_file: str = ""
    compaction_seconds: float | None = None
    compaction_bytes: int = 16 << 20

    @override
    def __repr__(self) -> str:
        """Leave out the password."""
        return f"EtcdSettings(path={self.path!r})"

    @property
    def vault_prefix(self) -> bytes:
        """The start of the keys of a Vault with the same `path`."""
        return posixpath.normpath("/" + self.path.lstrip("/")).rstrip("/").encode() + b"/"

    @property
    def prefix(self) -> bytes:
        """The start of our keys: `/vault//conclave/`.

        It is within `path`, so a role that was made for Vault covers it. Vault removes double slashes from every key that
        it uses, so it cannot read, overwrite or migrate ours.
        """
        return self.vault_prefix.removesuffix(b"/") + PREFIX_END
