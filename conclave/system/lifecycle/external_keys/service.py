"""Implements `ctx.external_key`, with which an engine signs and encrypts with a key that never leaves another system.

That system is the key's *holder*: an HSM, or another server's transit engine. A *configuration* is the stored way to reach
one holder, and a *reference* names a key as "CONFIGURATION:KEY". Only the leader calls holders. It keeps the client of each
configuration open between requests, as a *resource* of `sys/` (`sdk/connectors/resources.py`).

An HSM allows only a few logins with a wrong PIN. So a rejection is stored with the configuration, and that PIN is not sent
again, even by the next leader.

A seal may use the same external key as a mount, whose users must not decrypt an unseal key. So a plaintext that has the
form of an unseal key gets a suffix before its encryption, and decryption rejects such a plaintext without the suffix.
`seal_keys.py` explains that. `non_seal_keys` lists the keys that the operator has exempted.
"""

import asyncio
import contextlib
import hmac
import logging
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final, override

from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.hashes import HashAlgorithm

from conclave.cluster.errors import ClusterError
from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.levels import Level
from conclave.core.node.vault import Vault
from conclave.core.request.authorization import NeedsLeader
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.core.scope import Scope
from conclave.core.state.view import StateView
from conclave.sdk.connectors.deadlines import within
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.engine.external_keys import ExternalKey, HolderFailed
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
from conclave.system.lifecycle.external_keys.calls import CALL_SECONDS_MAX, Call, Holder, KeySettings
from conclave.system.lifecycle.external_keys.hsm import WRONG_PIN, Hsm, Libraries, login_digest
from conclave.system.lifecycle.external_keys.limits import CALLS_MAX, Forbidden, LimitedHolder
from conclave.system.lifecycle.external_keys.records import Config, KeyTable
from conclave.system.lifecycle.external_keys.settings import Settings
lazy from conclave.system.lifecycle.external_keys import signatures
lazy from conclave.system.lifecycle.external_keys.seal_keys import (
    SUFFIX_BYTES,
    has_suffix,
    key_location,
    may_be_sealed,
    suffix_of,
)
lazy from conclave.system.lifecycle.external_keys.transit import Transit

log = logging.getLogger(__name__)


SEARCH_SECONDS: Final = 600
"""How often the leader looks for tokens that it does not renew yet, such as those of a namespace that was sealed."""
WARNING_SECONDS: Final = 60
"""The least time between two log lines about one configuration."""
ON_LOOP_BYTES_MAX: Final = 256 * 1024
"""A longer message is hashed in a thread."""
_TRANSIT_REMEDY: Final = "Check the key at its holder"
_HSM_REMEDY: Final = (
    "Link an RSA key again with verify=false and an rsa_oaep_hash that the HSM has, such as sha1; "
    "replace an AES key with an RSA key"
)


class ExternalKeys:
    """The holders of one node.

    Attributes:
        fakes: for tests, the holders that stand for some addresses.
    """

    def __init__(self, vault: Vault, libraries: Libraries, non_seal_keys: Collection[str]) -> None:
        self.libraries = libraries
        self.non_seal_keys = non_seal_keys
        self.fakes: dict[str | None, Holder] = {}
        self.metrics = vault.pipeline.metrics
        self._vault = vault

    def key(self, ctx: RequestContext, reference: str, *, is_anonymous: bool) -> ExternalKey:
        """Implement `MountContext.external_key`."""
        # A write has an attempt, and a job has `run_step`. `NeedsLeader` passes a read on to the leader.
        is_read = ctx.attempt is None and ctx.run_step is None
        if not self._vault.leads and is_read:
            raise NeedsLeader
        settings = KeyTable(ctx.view).granted(reference, ctx.mount.uuid, ctx.mount.path)
        return _Key(self, ctx, reference, settings, is_anonymous)

    def holder(self, namespace: Namespace, config: str) -> LimitedHolder:
        """Return the holder of a configuration, and open it if necessary.

        The settings come from the committed state, not from a request's view. Otherwise, a request that began before a change
        of the settings would replace the open holder by one with the old settings.
        """
        if not self._vault.leads:
            raise Unavailable("this node no longer leads; try again")
        table = self._table(namespace)
        record = table.config(config)
        # The HSM has rejected this PIN, so it is not sent again.
        if record.is_rejection_certain:
            raise Unavailable(WRONG_PIN)
        new_holder = partial(self._new_holder, namespace)
        # The lifetimes of leases do not matter for a resource.
        system = table.system.info(default_lease_ttl_seconds=0, max_lease_ttl_seconds=0)
        return self._vault.jobs.resource(system, f"external-keys/{config}", record.settings, new_holder)

    def location(self, namespace: Namespace, reference: str, key: KeySettings) -> str:
        """Return the text by which `non_seal_keys` names a key, for the committed settings that `holder` uses."""
        config, _, _ = reference.partition(":")
        return key_location(self._table(namespace).config(config).settings, key)

    async def verify(self, namespace: Namespace, settings: Settings) -> None:
        """Log in with settings that are not stored yet. Raises like `Holder.call`."""
        if any(each.is_rejection_certain for each in _same_logins(self._table(namespace), settings).values()):
            raise Unavailable(WRONG_PIN)
        async with contextlib.aclosing(self._new_holder(namespace, settings)) as holder:
            await holder.call(Call("check"))

    def _new_holder(self, namespace: Namespace, settings: Settings) -> LimitedHolder:
        if settings.plugin == "transit":
            return LimitedHolder(self.fakes.get(settings.address) or Transit(settings), running_max=CALLS_MAX // 2)
        store_rejection = partial(self._store_rejection, namespace, settings)
        # `is_pin_rejected` alone makes a PIN only suspect, because release 0.4.0 also set it for other failures of a login.
        # A suspect PIN is not sent to an HSM that reports failed attempts (`hsm.py`).
        is_suspect = any(each.is_pin_rejected for each in _same_logins(self._table(namespace), settings).values())
        hsm = Hsm(
            settings,
            namespace.path,
            self.libraries,
            lambda: self._vault.spawn(store_rejection()),
            is_pin_suspect=is_suspect,
        )
        return LimitedHolder(hsm, running_max=1)

    def close(self, system_uuid: str, config: str) -> None:
        """Close the holder of a configuration after its current calls."""
        self._vault.jobs.release(system_uuid, f"external-keys/{config}")

    async def renew_tokens(self, scope: Scope) -> None:
        """Keep the credentials of all configurations valid, also of those that are rarely used."""
        del scope
        while True:
            self.keep_credentials(ROOT_NAMESPACE)
            async for namespace in cooperatively(self._view().namespaces.descendants(ROOT_NAMESPACE), 16):
                self.keep_credentials(namespace)
            await asyncio.sleep(SEARCH_SECONDS)

    def keep_credentials(self, namespace: Namespace) -> None:
        """Start renewing the credentials of each configuration in a namespace, where that has not begun yet.

        Nothing happens in a sealed namespace, or on a node with `pause_jobs`, which is meant for trying out a restore.
        """
        if self._vault.jobs.is_paused:
            return
        with contextlib.suppress(RequestError):
            for config in self._table(namespace).configs():
                with contextlib.suppress(Unavailable):  # a rejected PIN
                    self.holder(namespace, config).client.keep_credentials()

    async def _store_rejection(self, namespace: Namespace, settings: Settings) -> None:
        """Keep the next leader from sending a rejected PIN, also for another configuration."""

        def store(view: StateView) -> None:
            table = KeyTable(view.within(namespace))
            for config, record in _same_logins(table, settings).items():
                table.put_config(config, Config(record.settings, is_pin_rejected=True, is_rejection_certain=True))

        with contextlib.suppress(ClusterError, RequestError):  # The next call tries again.
            await self._vault.commit(self._vault.scope(Level.JOBS), store)

    def _table(self, namespace: Namespace) -> KeyTable:
        return KeyTable(self._view().within(namespace))

    def _view(self) -> StateView:
        vault = self._vault
        return vault.pipeline.committed(vault.store.overlay, vault.serving_keys().barrier, vault.store.now_ns())


def _same_logins(table: KeyTable, settings: Settings) -> dict[str, Config]:
    """Return the configurations with the same PIN for the same token of an HSM as `settings`, by their names."""
    records = {config: table.config(config) for config in table.configs()}
    return {config: each for config, each in records.items() if login_digest(each.settings) == login_digest(settings)}


@dataclass
class _Key(ExternalKey):
    service: ExternalKeys
    ctx: RequestContext
    reference: str
    settings: KeySettings
    # Whether anybody can cause its calls. All such calls share a small part of the holder's capacity.
    is_anonymous: bool

    @override
    def may_grant(self) -> bool:
        config, _, name = self.reference.partition(":")
        path = f"sys/external-keys/configs/{config}/keys/{name}/grants/{self.ctx.mount.path.rstrip('/')}"
        return permits(self.ctx, path, Operation.UPDATE)

    @override
    async def public_key(self) -> PublicKeyTypes | None:
        return signatures.public_key_of(await self._call(Call("public_key", self.settings)))

    @override
    async def sign(
        self,
        message: bytes,
        public_key: PublicKeyTypes,
        algorithm: HashAlgorithm | None,
        *,
        is_prehashed: bool = False,
        pss_salt_bytes: int | None = None,
    ) -> bytes:
        call = Call("sign", self.settings, message, is_prehashed=is_prehashed, pss_salt_bytes=pss_salt_bytes)
        call = await self._computed(call, partial(signatures.prepared, call, public_key, algorithm))
        with self._holder() as holder:
            signature = await self._ask(holder, call)
            await self._computed(call, partial(signatures.check, signature, call, public_key, algorithm))
        return signature

    @override
    async def encrypt(self, plaintext: bytes, associated_data: bytes = b"", *, owner: bytes = b"") -> bytes:
        # `may_be_sealed` means that the plaintext has the form of an unseal key. And `decrypt` removes one suffix, so a
        # plaintext that already ends with one needs another.
        if has_suffix(plaintext) or (may_be_sealed(plaintext) and self._location() not in self.service.non_seal_keys):
            plaintext += suffix_of(owner)
        with self._holder() as holder:
            ciphertext = await self._ask(holder, Call("encrypt", self.settings, plaintext, associated_data))
            # Each key is tried once with associated data, and once without.
            proof = (self.settings, bool(associated_data))
            if proof not in holder.proofs:
                await self._prove(holder, Call("decrypt", self.settings, ciphertext, associated_data), plaintext)
                holder.proofs.append(proof)
        return ciphertext

    async def _prove(self, holder: LimitedHolder, call: Call, plaintext: bytes) -> None:
        """Decrypt a key's first ciphertext before anybody relies on it. A holder may well be able to encrypt only."""
        try:
            if hmac.compare_digest(await self._ask(holder, call), plaintext):
                return
            failure: RequestError = InvalidRequest("the plaintext differs")
        except Forbidden:  # This says nothing about the ciphertext, and may be intended.
            self.ctx.advise(
                f'external key "{self.reference}": its token may not decrypt, so decryption was not checked'
            )
            return
        except (InvalidRequest, Unavailable) as error:
            failure = error
        remedy = _TRANSIT_REMEDY if self.settings.name else _HSM_REMEDY  # Only transit's keys have a `name`.
        kind = InvalidRequest if isinstance(failure, InvalidRequest) else Unavailable
        raise kind(f"the key cannot decrypt its own ciphertext: {failure}. {remedy}")

    @override
    async def decrypt(self, ciphertext: bytes, associated_data: bytes = b"", *, owner: bytes = b"") -> bytes:
        location = self._location()  # The configuration can change during the call.
        plaintext = await self._call(Call("decrypt", self.settings, ciphertext, associated_data))
        is_suffixed = has_suffix(plaintext)
        # A plaintext is foreign if `encrypt` would not have produced it for this owner: it has another owner's suffix, or it
        # has the form of an unseal key and no suffix.
        is_foreign = not plaintext.endswith(suffix_of(owner)) if is_suffixed else may_be_sealed(plaintext)
        if is_foreign and location not in self.service.non_seal_keys:
            raise InvalidRequest(
                f'external key "{self.reference}": this ciphertext was made elsewhere, and could hold an unseal key; '
                f'if no seal has ever used the key, add "{location}" to non_seal_keys of every node'
            )
        return plaintext[:-SUFFIX_BYTES] if is_suffixed else plaintext

    def _location(self) -> str:
        return self.service.location(self.ctx.view.namespace, self.reference, self.settings)

    async def _call(self, call: Call) -> bytes:
        with self._holder() as holder:
            return await self._ask(holder, call)

    async def _ask(self, holder: LimitedHolder, call: Call) -> bytes:
        """Make a call, and name its mount and its client, which take turns in the holder's queue."""
        token = self.ctx.token_record
        client: str | int | None = None
        if token is not None:
            client = token.entity_id or token.accessor or token.created_ns  # A batch token has no accessor.
        return await holder.call(call, self.ctx.mount.uuid, (self.reference, client), is_anonymous=self.is_anonymous)

    async def _computed[T](self, call: Call, work: Callable[[], T]) -> T:
        return work() if len(call.data) <= ON_LOOP_BYTES_MAX else await self.ctx.in_thread(work)

    @contextlib.contextmanager
    def _holder(self) -> Iterator[LimitedHolder]:
        """Yield the key's holder for a block with a time limit, and record the block's result and duration as metrics.

        A failure gets the key's reference in its message. A client without a token learns nothing about the holder: it gets
        a general `HolderFailed`, even for an invalid request.
        """
        namespace = self.ctx.view.namespace
        config, _, _ = self.reference.partition(":")
        metrics = self.service.metrics
        now = asyncio.get_running_loop().time
        began = now()
        result = "failure"
        holder = None
        try:
            with within(CALL_SECONDS_MAX):
                holder = self.service.holder(namespace, config)
                yield holder
            result = "success"
        except (InvalidRequest, Unavailable) as error:
            cause = f'external key "{self.reference}": {error}'
            is_public = not self.ctx.plan.is_authenticated
            if isinstance(error, InvalidRequest) and not is_public:
                result = "rejected"
                raise InvalidRequest(cause) from None
            if holder is not None and holder.next_warning_at <= now():
                holder.next_warning_at = now() + WARNING_SECONDS
                log.warning("cannot use an external key", extra={"namespace": namespace.path, "reason": cause})
            raise HolderFailed("the external key is unavailable; try again" if is_public else cause) from None
        finally:
            metrics.external_key_calls.add(result)
            metrics.external_key_duration.observe((now() - began) * 1e3)
