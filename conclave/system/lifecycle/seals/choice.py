"""Decides how a node unseals, by comparing the seals in its configuration file with the seal of its state. Pure.

The state's `SealConfig` says how its unseal key is protected: by key shares ("shamir"), or by an *automatic seal*, a
`KeyService` that has encrypted it as `stored_key`. To *migrate* to another seal, the operator marks the old seal's block as
disabled, and adds a block for the new one. With the automatic seals A and B:

state        configuration            result
shamir       none                     key shares unseal
shamir       A                        migration to A
A            A                        A unseals
A            A disabled               migration to key shares
A            A disabled, and B        migration to B
A            none, or B               the node stays sealed
"""

from typing import Final

from msgspec import Struct

from conclave.sdk.seals import KeyService, SealFailed
from conclave.storage.barrier.seal import SHAMIR, SealConfig

NOT_CONFIGURED: Final = (
    'the data is protected by seal "{type}", which this node\'s configuration lacks: add that block and restart; '
    'to migrate to another seal, set disabled = "true" in it'
)


class Seals(Struct, frozen=True):
    """A node's automatic seals.

    Attributes:
        current: the enabled one; None: key shares.
        disabled: the old one of a migration.
    """

    current: KeyService | None = None
    disabled: KeyService | None = None

    @property
    def type(self) -> str:
        """The type of the enabled seal."""
        return SHAMIR if self.current is None else self.current.type

    def is_migration(self, config: SealConfig) -> bool:
        """Tell whether the configured seals move the state whose seal is `config` to another seal."""
        if config.stored_key is None:  # The state has key shares.
            return self.current is not None
        if self.disabled is None or self.disabled.type != config.type:
            return False
        # Both seals may have one type, so the fingerprint of the type and the key's location tells them apart. If it is that
        # of the enabled seal, the state has been migrated already.
        return self.current is None or self.current.fingerprint != config.stored_key.fingerprint

    def service_for(self, config: SealConfig) -> KeyService:
        """Return the service of a state with an automatic seal.

        Raises:
            SealFailed: it is not configured.
        """
        service = self.disabled if self.is_migration(config) else self.current
        if service is None or service.type != config.type:
            raise SealFailed(NOT_CONFIGURED.format(type=config.type))
        return service

    async def unseal_key(self, config: SealConfig) -> bytes:
        """Return the unseal key of a state with an automatic seal.

        Raises:
            SealFailed: its service is not configured, or fails. The message is fit for clients without a token.
        """
        assert config.stored_key is not None, "only called for automatic seals"
        service = self.service_for(config)
        try:
            return await service.fetch(config.stored_key)
        except SealFailed as error:
            raise service.in_public(error) from None
