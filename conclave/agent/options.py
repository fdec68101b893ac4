"""The settings of an agent or proxy that come from its flags and its environment.

They override its configuration files ("the files").
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from conclave.client.settings import Settings


class Options(NamedTuple):
    """What the command passes to the agent.

    Attributes:
        name: "agent" or "proxy"; "signer" or "kms" for the Kubernetes plugins.
        overrides: values for top-level keys of the configuration.
        client: the client's settings; the files fill in the empty ones.
        address: the server's address; "" if the files decide.
        is_tls_checked: whether to verify the server's certificate; None if the files decide.
    """

    name: str
    config_paths: Sequence[Path]
    overrides: Mapping[str, object]
    client: Settings
    address: str
    is_tls_checked: bool | None
    environment: Mapping[str, str]
