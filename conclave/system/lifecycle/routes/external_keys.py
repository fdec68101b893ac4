"""sys/external-keys: configurations, their keys, and the grants of keys to mounts. A key is linked, never created.

An *external key* stays in its *holder*, which is an HSM or the transit engine of another server. A *configuration* says how
to reach one holder. Each of its *keys* is a link: settings that select one key there. A *grant* lets a mount use a key, which
the mount names as "CONFIG:KEY". `system/lifecycle/external_keys/` has the records and the clients of holders.

A handler that waits, for a holder or for a search of the mounts, stores its result in a last step. Other requests may have
run meanwhile, so that step reads the records again.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.routing.mounts import Mount, normalize
from conclave.core.state.view import StateView
from conclave.sdk.connectors.deadlines import within
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Context, Operation, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.sdk.fields.bodies import convert_fields, decode_as_sent
from conclave.sdk.fields.marks import common
from conclave.sdk.fields.stored_fields import KeepStored, with_stored
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_keys
from conclave.system.lifecycle.external_keys.calls import LOGIN_SECONDS_MAX, Call, KeySettings
from conclave.system.lifecycle.external_keys.records import Config, KeyTable
from conclave.system.lifecycle.external_keys.service import ExternalKeys
from conclave.system.lifecycle.external_keys.settings import (
    Settings,
    changed_fields,
    check_kept_secrets,
    check_key_settings,
    check_settings,
    secrets_of,
    shown,
)
lazy from conclave.system.lifecycle.external_keys.signatures import public_key_of

_CONFIG: Final = "external-keys/configs/{config}"
_KEY: Final = _CONFIG + "/keys/{key}"
_GRANT: Final = _KEY + "/grants/{mount...}"
_KEY_SELECTORS: Final = ("name", "version", "label", "id", "rsa_oaep_hash", "namespace", "mount_path")
"""The fields whose change nearly always selects another key."""
_HOLDER_SELECTORS: Final = ("address", "lib", "slot", "serial", "token_label")
"""The fields whose change may select another key. They also change when a holder moves, so a change only causes a warning."""
_MOUNTS_AT_ONCE: Final = 16
"""Mounts examined before yielding to other requests."""


@common("plugin", "lib", "token_label", "pin", "address", "token", "mount_path")
class WriteConfig(Settings, frozen=True):
    """A configuration of external keys."""

    verify: Annotated[bool, Meta(description="Test the login before storing the configuration.")] = True
    keep_stored: KeepStored = msgspec.field(default_factory=list)


@common("label", "id", "name", "version")
class WriteKey(KeySettings, frozen=True):
    """An external key."""

    verify: Annotated[bool, Meta(description="Check first that the key exists.")] = True


@dataclass
class ExternalKeyOperations:
    """The part of `sys/` about external keys."""

    service: ExternalKeys

    @hints(title="External key configurations")
    @operation("external-keys/configs", list=Page, works=Works.IN_NAMESPACES)
    def list_external_configs(self, ctx: Context, body: Page) -> Response:
        """List the configurations of external keys."""
        return list_keys(_table(ctx).configs(), body)

    @operation(_CONFIG, read=True, works=Works.IN_NAMESPACES)
    def read_external_config(self, ctx: Context, config: str) -> Response:
        """Show a configuration without its secrets."""
        return Response(shown(_table(ctx).config(config).settings))

    @operation(_CONFIG, update=WriteConfig, patch=WriteConfig, works=Works.IN_NAMESPACES)
    async def write_external_config(self, ctx: RequestContext, config: str, body: WriteConfig) -> Response:
        """Say how to reach an HSM or a transit engine. A write replaces all fields; a patch keeps the others."""
        settings = _new_settings(ctx, config, body)
        stored = _table(ctx).find_config(config)
        warnings: list[str] = []
        if stored:
            warnings = await _check_change(ctx, config, key="", old=stored.settings, new=settings, verify=body.verify)
        if body.verify:
            with _verifying():
                await self.service.verify(ctx.view.namespace, settings)

        def store(step: Context) -> Response:
            new = _new_settings(step, config, body)
            old = _table(step).find_config(config)
            # The record also notes whether the HSM has rejected its PIN. That note must stay as long as the PIN does.
            keeps_stored_pin = new.pin and not body.pin
            record = msgspec.structs.replace(old, settings=new) if old and keeps_stored_pin else Config(new)
            _table(step).put_config(config, record)
            return Response(warnings=warnings)

        # `conclude` runs the last step now, instead of after the handler's return, because more work must follow it.
        response = await ctx.conclude(store)
        # A PIN that is sent again gets one more attempt, even if it was rejected before.
        if body.pin and not body.verify:
            self.service.libraries.allow_again(settings)
        # Close the client with the old settings, and start the renewal of credentials with the new ones.
        self.service.close(ctx.mount.uuid, config)
        self.service.keep_credentials(ctx.view.namespace)
        return response

    @operation(_CONFIG, delete=True, works=Works.IN_NAMESPACES)
    async def delete_external_config(self, ctx: RequestContext, config: str) -> Response:
        """Delete a configuration and its links to keys, unless a mount uses one. The external keys stay."""
        step = await _deletion(ctx, config, key="", delete=lambda table: table.delete_config(config))
        response = await ctx.conclude(step)
        self.service.close(ctx.mount.uuid, config)
        return response

    @hints(title="List the keys")
    @operation(_CONFIG + "/keys", list=Page, works=Works.IN_NAMESPACES)
    def list_external_keys(self, ctx: Context, config: str, body: Page) -> Response:
        """List the keys of a configuration."""
        return list_keys(_table(ctx).keys(config), body)

    @hints(title="Show or link a key")
    @operation(_KEY, read=True, works=Works.IN_NAMESPACES)
    def read_external_key(self, ctx: Context, config: str, key: str) -> Response:
        """Show which external key is linked."""
        return Response(shown(_table(ctx).key(config, key).settings))

    @hints(title="Link a key")
    @operation(_KEY, update=WriteKey, patch=WriteKey, works=Works.IN_NAMESPACES)
    async def write_external_key(self, ctx: RequestContext, config: str, key: str, body: WriteKey) -> Step:
        """Link an existing external key. A write replaces all fields; a patch keeps the others. Grants stay."""

        def new_settings(step: Context) -> KeySettings:
            return _merged(step, KeySettings, body, lambda: _table(step).key(config, key).settings)

        def store(step: Context) -> Response:
            _table(step).put_key(config, key, new_settings(step))
            return Response(warnings=warnings)

        settings = new_settings(ctx)
        check_key_settings(settings, _table(ctx).config(config).settings.plugin)
        old = _table(ctx).find_key(config, key)
        warnings = await _check_change(ctx, config, key, old.settings, settings, verify=body.verify) if old else []
        if body.verify:
            with _verifying():
                holder = self.service.holder(ctx.view.namespace, config)
                # `proofs` lists the keys that have passed a trial decryption. The same settings may now name a new key.
                holder.proofs.clear()
                # This only checks that the key exists, and that the response is valid.
                public_key_of(await holder.call(Call("public_key", settings)))
        return store

    @hints(title="Unlink a key")
    @operation(_KEY, delete=True, works=Works.IN_NAMESPACES)
    async def delete_external_key(self, ctx: RequestContext, config: str, key: str) -> Step:
        """Delete the link to a key, unless a mount uses it. The external key stays."""
        return await _deletion(ctx, config, key, lambda table: table.delete_key(config, key))

    @hints(title="List the grants of a key")
    @operation(_KEY + "/grants", list=Page, works=Works.IN_NAMESPACES)
    def list_external_grants(self, ctx: Context, config: str, key: str, body: Page) -> Response:
        """List the mounts that may use a key."""
        return list_keys(sorted(_table(ctx).grants(config, key)), body)

    @hints(title="Grant a key to a mount")
    @operation(_GRANT, update=True, works=Works.IN_NAMESPACES)
    def write_external_grant(self, ctx: RequestContext, config: str, key: str, mount: str) -> Response:
        """Let a mount of this namespace use a key. The grant survives a remount, and ends when the mount is disabled."""
        table = _table(ctx)
        path = normalize(mount, is_auth=False)
        table.put_grants(config, key, table.grants(config, key) | {path})
        # `in_the_way` returns the path of a mount at, above or below this one. So it returns `path` only for a mount there.
        if ctx.view.router.in_the_way(path) != path:
            ctx.advise(f'this namespace has no mount at "{path}"; the first one there gets the grant')
        return Response()

    @hints(title="Withdraw a grant")
    @operation(_GRANT, delete=True, works=Works.IN_NAMESPACES)
    def delete_external_grant(self, ctx: Context, config: str, key: str, mount: str) -> Response:
        """Stop a mount from using a key."""
        table = _table(ctx)
        path = normalize(mount, is_auth=False)
        if path in (grants := table.grants(config, key)):
            table.put_grants(config, key, grants - {path})
        else:
            ctx.advise(f'nothing was deleted: "{path}" has no grant for "{config}:{key}"; a grant moves with its mount')
        return Response()


def _table(ctx: Context) -> KeyTable:
    return KeyTable(core_context(ctx).view)


def _new_settings(ctx: Context, config: str, body: WriteConfig) -> Settings:
    """Return the checked settings after a write, with the stored secrets that its `keep_stored` names."""
    settings = _merged(ctx, Settings, body, lambda: _table(ctx).config(config).settings)
    old = _table(ctx).find_config(config)
    stored = secrets_of(old.settings) if old else {}
    # A secret that the client sends cannot also be kept. `check_kept_secrets` would take it for the client's own, and so
    # would let the stored secret go to a new address.
    keepable = {name: stored[name] for name in stored if not getattr(body, name)}
    settings = with_stored(settings, body.keep_stored, keepable)
    check_settings(settings)
    if old:
        check_kept_secrets(old.settings, settings, body)
    return settings


def _merged[S: (Settings, KeySettings)](ctx: Context, kind: type[S], body: S, stored: Callable[[], S]) -> S:
    """Return the fields of a write. A patch keeps the stored ones that it does not name, so null removes one."""
    fields = msgspec.to_builtins(body)
    if ctx.request.operation is Operation.PATCH:
        named = decode_as_sent(ctx.request.body) or {}
        fields |= {name: value for name, value in msgspec.to_builtins(stored()).items() if name not in named}
    return convert_fields(kind, fields)


@contextlib.contextmanager
def _verifying() -> Iterator[None]:
    """Report a holder's failure with the status 400, which clients do not retry."""
    try:
        with within(LOGIN_SECONDS_MAX):
            yield
    except (InvalidRequest, Unavailable) as error:
        raise InvalidRequest(f"verification failed: {error}") from None


async def _check_change[S: (Settings, KeySettings)](
    ctx: RequestContext, config: str, key: str, old: S, new: S, *, verify: bool
) -> list[str]:
    """Reject a change that gives a mount another key, and return the warnings for one that may do so.

    An empty `key` means that the configuration changes. Without `verify`, each such change causes only a warning.
    """
    changed = changed_fields(old, new, _KEY_SELECTORS + _HOLDER_SELECTORS)
    if not changed:
        return []
    use = await _find_use(ctx, config, key)
    if not use:
        return []
    risk = f'{use}; if the new "{changed[0]}" selects another key, its ciphertexts and issuers stop working'
    # `changed` has the order of the selectors, so its first field is one of `_KEY_SELECTORS` if any is.
    if verify and changed[0] in _KEY_SELECTORS:
        raise InvalidRequest(f"{risk}. To rotate, link a second key. To correct the link, add verify=false")
    return [risk]


async def _deletion(ctx: RequestContext, config: str, key: str, delete: Callable[[KeyTable], None]) -> Step:
    """Return a step that deletes a key, or the configuration if `key` is empty; it fails if a mount uses that."""

    def check(use: str) -> None:
        if use:
            raise InvalidRequest(f"{use}; delete it there first")

    def step(inner: Context) -> Response:
        table = _table(inner)
        names = [key] if key else table.keys(config)
        granted = {each.uuid: each for name in names for each in table.granted_mounts(config, name)}
        for mount in granted.values():  # Only a mount with a grant can have begun to use a key since the search below.
            check(_use_by(core_context(inner).view, mount, config, key))
        delete(table)
        return Response()

    check(await _find_use(ctx, config, key))
    return step


async def _find_use(ctx: RequestContext, config: str, key: str) -> str:
    """Say which mount uses a key, or any key of the configuration if `key` is empty; "" if none does."""
    mounts = ctx.view.router.mounts if _table(ctx).keys(config) else ()
    await ctx.view.load_engines(mounts)
    async for mount in cooperatively(mounts, _MOUNTS_AT_ONCE):
        if use := _use_by(ctx.view, mount, config, key):
            return use
    return ""


def _use_by(view: StateView, mount: Mount, config: str, key: str) -> str:
    """Do the same as `_find_use`, for one mount."""
    engine = view.engine_of(mount)
    if not engine:
        return ""
    for reference in engine.external_keys(view.mount_storage(mount.uuid)):
        if reference == f"{config}:{key}" or (not key and reference.startswith(f"{config}:")):
            return f'key "{reference}" is in use by mount "{mount.path}"'
    return ""
