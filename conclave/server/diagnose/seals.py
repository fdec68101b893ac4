"""The checks of `operator diagnose` about automatic seals, with which a key service such as a KMS encrypts the unseal key.

They test that the services work, that they decrypt this node's unseal key, and that a new node can initialise itself from the
`initialize` blocks of its configuration (`server/self_init/`). Each check gets the `name` under which its results are shown.
"""

import asyncio
import os
from collections.abc import Iterator

from conclave.config.schema import ServerConfig
from conclave.formats.files import exists
from conclave.sdk.seals import SealFailed
from conclave.server.diagnose.results import Result, Status
from conclave.server.diagnose.storage import known_state
from conclave.server.options import StartFailed
from conclave.server.self_init.marker import incomplete_marker
from conclave.server.self_init.procedure import checked
from conclave.server.self_init.values import Sources
from conclave.storage.barrier.keyring import KEY_BYTES
from conclave.storage.barrier.seal import SHAMIR, SealConfig
from conclave.system.lifecycle.seals import load_seals


def encryption(config: ServerConfig, name: str) -> Iterator[Result]:
    """Encrypt and decrypt a random value with the enabled seal, and decrypt the stored unseal key."""
    yield from asyncio.run(_results(config, known_state(config).seal, name))


def initialization(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check the `initialize` blocks of a new node, or that they have run to their end."""
    marker = incomplete_marker(config)  # This file exists from the start of the blocks until their end.
    is_initialized = bool(known_state(config).membership.members)
    if is_initialized:
        if marker is not None and exists(marker):
            yield Result(name, Status.FAIL, "they have not run to their end", f"Wipe the data, or remove {marker}.")
    elif config.initialize and all(seal.disabled or seal.type == SHAMIR for seal in config.seal):
        yield Result(name, Status.WARN, "they need an automatic seal")
    elif config.initialize:
        try:
            checked(config.initialize, Sources(os.environ))
        except StartFailed as error:
            yield Result(name, Status.FAIL, str(error))
        else:
            yield Result(name, Status.OK)


async def _results(config: ServerConfig, stored: SealConfig | None, name: str) -> list[Result]:
    # `stored` is the seal that the node's data has; `seals.current` is the automatic seal that the configuration enables.
    results = []
    try:
        seals = load_seals(config.seal)
        if seals.current is not None:
            await seals.current.store(os.urandom(KEY_BYTES))  # It encrypts and decrypts the value, and writes nothing.
            results.append(Result(name, Status.OK, f'seal "{seals.type}" encrypts and decrypts'))
        if stored is not None and stored.is_automatic:
            await seals.unseal_key(stored)
            results.append(Result(name, Status.OK, f'seal "{stored.type}" decrypts the unseal key of this node'))
    except SealFailed as error:
        return [*results, Result(name, Status.FAIL, str(error))]
    if stored is not None and seals.is_migration(stored):
        message = f'the data has seal "{stored.type}", and the configuration requests a migration to "{seals.type}"'
        results.append(Result(name, Status.WARN, message, "Unseal with `conclave operator unseal -migrate`."))
    return results or [Result(name, Status.SKIPPED, "this node is unsealed with key shares")]
