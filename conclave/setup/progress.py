"""What `conclave setup` remembers in a file on a machine, so that a second run continues where the first has stopped.

The file never has a key share or a password. A cluster's first node is initialized by `setup`. Each further node joins with
an *invitation*, and gets an *admission* for it: the cluster's settings for the new node (`invitation.py`).
"""

import hashlib
from enum import IntEnum
from pathlib import Path

import msgspec
from msgspec import Struct

from conclave.client.errors import CommandError
from conclave.config.addresses import API_PORT, join
from conclave.formats.files import replacing
from conclave.setup.invitation import Admission


class Stage(IntEnum):
    """How far a node has come. Only a cluster's first node has the middle two."""

    EMPTY = 0
    INITIALIZING = 1  # `sys/init` may have been sent, but the operator does not have the key shares yet.
    KEYS_SHOWN = 2  # The operator has the shares, but an administrator has yet to replace the root token.
    MEMBER = 3


class Progress(Struct):
    """The content of the progress file. New fields have defaults.

    Attributes:
        names: names of the whole cluster, such as a load balancer's, for the nodes' TLS certificates.
        admin: the user name of the first administrator.
        is_tls_managed: whether the cluster issues the node's certificate, instead of the operator.
        ca_file: the file with the CA of the nodes' certificates; may be empty.
        written: by path, the digests of each content that `setup` wrote there, the newest last.
        initialized_at: the Unix time just before the request to `sys/init`.
        keys_file: receives the key shares.
        root_token: the first root token, until it is revoked.
        invitation: the digest of the invitation that brought `admission`.
        key_pem: the key that an invitation is bound to, until the node is a member.
        admission: the server looks for it, too; see `is_invited` in `server/settings.py`.
    """

    stage: Stage = Stage.EMPTY
    host: str = ""
    port: int = API_PORT
    names: tuple[str, ...] = ()
    admin: str = ""
    is_tls_managed: bool = True
    ca_file: str = ""
    written: dict[str, list[str]] = {}
    initialized_at: float = 0
    keys_file: str = ""
    root_token: str = ""
    invitation: str = ""
    key_pem: str = ""
    admission: Admission | None = None

    @property
    def address(self) -> str:
        return f"https://{join(self.host, self.port)}"

    @staticmethod
    def load(file: Path) -> Progress:
        try:
            return msgspec.json.decode(file.read_bytes(), type=Progress)
        except FileNotFoundError:
            return Progress()
        except ValueError:
            raise CommandError(
                f"{file} is damaged, so setup cannot continue. A member's server does not need it."
            ) from None

    def save(self, file: Path) -> None:
        # `replacing` leaves such a file behind if the process is killed.
        for leftover in file.parent.glob(f"{file.name}.*.incomplete"):
            leftover.unlink()
        with replacing(file) as opened:
            opened.write(msgspec.json.format(msgspec.json.encode(self)) + b"\n")

    def has_written(self, file: Path) -> bool:
        """Tell whether a file is as `setup` wrote it."""
        return file.is_file() and digest(file.read_bytes()) in self.written.get(str(file), ())


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
