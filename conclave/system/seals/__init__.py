"""Automatic seals: the key services that encrypt the unseal key.

`sdk/seals.py` is their interface. `choice.py` decides which seal opens a state; each other file is one service.
For a new service, add a file here, a block in `config/seals.py`, and a line in `_SERVICES`.
"""

import pkgutil
from collections.abc import Sequence
from typing import Final

from conclave.config.seals import Seal, ShamirSeal
from conclave.formats.text import TextError
from conclave.sdk.errors import RequestError
from conclave.sdk.seals import KeyService, SealFailed
from conclave.system.seals.choice import Seals

_SERVICES: Final = {
    "static": "static:StaticKey",
    "transit": "transit:Transit",
    "pkcs11": "hsm:Hsm",
    "awskms": "aws:AwsKms",
    "gcpckms": "google:GoogleKms",
    "azurekeyvault": "azure:AzureKeyVault",
}
"""Module and class by type. A module and its library are imported only if the seal is configured."""


def load_seals(blocks: Sequence[Seal]) -> Seals:
    """Return the services of a configuration, without contacting them.

    Raises:
        SealFailed: a library is missing, or a block cannot work.
    """
    services = {block.disabled: load_service(block) for block in blocks if not isinstance(block, ShamirSeal)}
    if len({service.fingerprint for service in services.values()}) < len(services):
        raise SealFailed("the disabled seal and the enabled seal name the same key; remove the disabled one")
    return Seals(current=services.get(False), disabled=services.get(True))


def load_service(block: Seal) -> KeyService:
    """Return the service of one block, like `load_seals`."""
    try:
        service: KeyService = pkgutil.resolve_name(f"{__name__}.{_SERVICES[block.type]}")(block)
    except ImportError as error:
        advice = f"install Conclave with the extra '{block.type}', from its source: pip install '.[{block.type}]'"
        raise SealFailed(f"{block!r} needs a library ({error}); {advice}") from error
    except (RequestError, TextError) as error:
        raise SealFailed(f"{block!r}: {error}") from error
    return service
