"""The command line's options for a server, and the error of a failed start.

These are needed before the slow import of the rest of the server (`startup.py`), so this module must import little.
"""

from typing import Final, NamedTuple

DEV_LISTEN_ADDRESS: Final = "127.0.0.1:8200"


class StartFailed(Exception):
    """The node cannot start; the message says why and what to do."""


class DevOptions(NamedTuple):
    """The options of development mode.

    Attributes:
        root_token_id: the root token; "" for a random one.
        listen_address: host:port of the API.
        stores_token: write the root token to the file that the command line reads.
        kv_version: of the engine at secret/; 0 for none.
        has_tls: serve HTTPS, with generated certificates.
        tls_directory: directory for these; "" for a temporary one.
        tls_names: additional host names and addresses in the certificate.
        cluster_file: file for the address and the root token as JSON; "" for none.
    """

    root_token_id: str = ""
    listen_address: str = DEV_LISTEN_ADDRESS
    stores_token: bool = True
    kv_version: int = 2
    has_tls: bool = False
    tls_directory: str = ""
    tls_names: tuple[str, ...] = ()
    cluster_file: str = ""


class Options(NamedTuple):
    """The command-line options of a server; "" or None leaves a setting to the configuration.

    Attributes:
        config_paths: files or directories.
        dev: development mode, which needs no configuration.
    """

    config_paths: tuple[str, ...] = ()
    dev: DevOptions | None = None
    log_level: str = ""
    log_format: str = ""
    log_file: str = ""
    log_rotate_bytes: int | None = None
    log_rotate_seconds: float | None = None
    log_rotate_max_files: int | None = None
