"""A node's configuration for display: at its start, and in sys/config/state/sanitized. Pure.

It contains no secrets, no keys and no certificates; files are named, not read.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec import structs

from conclave.config.addresses import Addresses
from conclave.config.schema import CEREMONIES, ExternalStorage, ServerConfig, UnixListener, is_open
from conclave.config.seals import ShamirSeal
from conclave.formats.redaction import shown_address

LABEL_CHARACTERS: Final = 24
"""The width of the labels in the banner."""
_PEM_KEYS: Final = frozenset({"leader_ca_cert", "leader_client_cert", "leader_client_key"})


def banner(config: ServerConfig, where: Addresses, environment: Mapping[str, str]) -> str:
    """Return the lines that are printed before the log starts.

    Args:
        config: of the node.
        where: its addresses.
        environment: additional lines by label: versions, process id.
    """
    storage = config.storage
    rows = {"Api Address": where.api}
    if storage.is_ha:
        rows["Cluster Address"] = f"https://{where.cluster}"
    for number, listener in enumerate(config.listener, start=1):
        if isinstance(listener, UnixListener):
            rows[f"Listener {number}"] = f'unix (addr: "{listener.socket_path}")'
        else:
            tls = "disabled" if listener.tls_disable else "enabled"
            rows[f"Listener {number}"] = f'tcp (addr: "{listener.address}", tls: "{tls}")'
    rows |= {"Log Level": config.log_level, "Storage": storage.name}
    if storage.data_directory is not None:
        rows["Data Directory"] = str(storage.data_directory)
    if isinstance(storage, ExternalStorage):
        rows["Storage"] += " (HA available)" if storage.has_peers else " (HA disabled)"
    for seal in config.seal:
        label = "Old Seal" if seal.disabled else "Seal"
        rows[label] = seal.type
    if config.traces is not None:
        rows["Traces"] = shown_address(config.traces.endpoint)
    rows |= environment
    lines = [f"{label:>{LABEL_CHARACTERS}}: {value}" for label, value in sorted(rows.items())]
    return "==> Conclave server configuration:\n\n" + "\n".join(lines) + "\n"


def sanitized(config: ServerConfig, where: Addresses) -> dict[str, Any]:
    """Return the configuration for sys/config/state/sanitized, in Vault's form."""
    plain: dict[str, Any] = msgspec.to_builtins(config)
    storage = plain.pop("storage")
    # First, remove whatever may hold a secret. Of an external store, only the settings that all drivers share are shown.
    # Of `initialize` blocks and of the headers of traces, only the names are; of PEM texts, only whether they are set.
    if isinstance(config.storage, ExternalStorage):
        storage = {field.encode_name: storage[field.encode_name] for field in structs.fields(ExternalStorage)}
    plain["initialize"] = [block.name for block in config.initialize]
    if config.traces is not None:
        plain["traces"] |= {"endpoint": shown_address(config.traces.endpoint), "headers": sorted(config.traces.headers)}
    for target in storage.get("retry_join", ()):
        for name in _PEM_KEYS & target.keys():
            target[name] = bool(target[name])
    # A *ceremony* is rekey or generate-root. Whether it needs a token depends on the listener's key, or else on the node's
    # setting. Each listener shows the result.
    enabled = config.enable_unauthenticated_access
    listeners = []
    for shown, listener in zip(plain.pop("listener"), config.listener, strict=True):
        for ceremony, disabling_key in CEREMONIES.items():
            shown[disabling_key] = not is_open(ceremony, listener, enabled)
        listeners.append({"type": "unix" if isinstance(listener, UnixListener) else "tcp", "config": shown})
    plain["seal"] = {"type": next((seal.type for seal in config.seal if not seal.disabled), "shamir")}
    plain["seals"] = [{"type": seal.type, "disabled": seal.disabled} for seal in config.seal or (ShamirSeal(),)]
    storage_type = config.storage.name
    return {
        **plain,
        "api_addr": where.api,
        "cluster_addr": f"https://{where.cluster}",
        "listeners": listeners,
        "storage": {
            "type": storage_type,
            "redirect_addr": where.api,
            "cluster_addr": f"https://{where.cluster}",
            storage_type: storage,
        },
    }
