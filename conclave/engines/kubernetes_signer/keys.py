"""config, keys and rotate: the operations that change or publish the keys, and the task that rotates them.

These keys sign the tokens of Kubernetes service accounts, and Kubernetes' API server verifies the tokens with the published
public keys. A new key is *pending* at first: published, but not signing yet. It then *signs*, and is *retired* when the next
key takes over (`keyring.py`). *External* keys verify tokens that were signed elsewhere (`external_keys.py`).

Generating a key is slow. So a write that needs one does that in a thread, and then returns a `Step`, which runs atomically on
the latest state. Other requests may have run in between, so the step reads the settings again.
"""

from typing import Annotated, Any, Final, override

from msgspec import Meta, Struct, structs

from conclave.engines.kubernetes_signer.config import CONFIG, Config, WriteConfig, changed_config, configured
from conclave.engines.kubernetes_signer.external_keys import delete_external_keys, published_external_keys
from conclave.engines.kubernetes_signer.keyring import KEYRING, RETIRED_MAX, Key, Keyring, new_key, stored_keyring
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Response,
    Step,
    Unavailable,
    hints,
    operation,
    or_not_found,
)
from conclave.sdk.formats import rfc3339
from conclave.sdk.jwt import PublicKey, read_public_key

_TASK: Final = "rotate"


class Rotate(Struct):
    """The kind of a rotation."""

    emergency: Annotated[
        bool,
        Meta(
            description="Sign with the new key at once, and remove all other keys, including external ones. "
            "Every existing token becomes invalid."
        ),
    ] = False


class KeyOperations(Engine):
    """The part of the signer that keeps its settings and keys."""

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the settings."""
        config = or_not_found(ctx.storage.recall(CONFIG, Config))
        return Response(config.describe())

    @operation("config", update=WriteConfig)
    async def write_config(self, ctx: Context, body: WriteConfig) -> Step:
        """Change the settings. The first write creates a key, which signs at once."""
        stored = ctx.storage.recall(CONFIG, Config)
        algorithm = changed_config(stored, body).algorithm
        first = await _generated(ctx, algorithm) if stored is None else None

        def write(step: MountContext) -> Response:
            before = step.storage.recall(CONFIG, Config)
            config = changed_config(before, body)
            if before is None:
                assert first is not None, "settings are never deleted"
                keyring = Keyring(first.published(step.now_ns))
            else:
                keyring = _current(step, before)
                # Tokens signed so far have the old `max_token_ttl`, so their key must stay published that long.
                keyring = structs.replace(keyring, signing=keyring.signing.used_until(step.now_ns, before))
            _warn_of_effects(step, before, config)
            step.storage.put(CONFIG, config)
            _save(step, keyring, config)
            return Response()

        return write

    @operation("keys", read=True)
    @hints(title="Public keys", is_viewable=True)
    def read_keys(self, ctx: Context) -> Response:
        """Return the public keys that verify tokens, `max_token_ttl`, and the seconds to cache both (`refresh_hint`)."""
        config = configured(ctx.storage)
        return Response(
            {
                "keys": _published(ctx, config),
                "max_token_ttl": config.max_token_ttl_seconds,
                "refresh_hint": config.refresh_seconds,
            }
        )

    @operation("rotate", update=Rotate, audited_in_clear=("key_id", "state"))
    @hints(title="Rotate the key", destroys="An emergency rotation ends every existing token. Any other ends none.")
    async def rotate(self, ctx: Context, body: Rotate) -> Step:
        """Publish a new key, which signs after `publish_period`, and return it."""
        key = await _generated(ctx, configured(ctx.storage).algorithm)

        def write(step: MountContext) -> Response:
            config = configured(step.storage)
            if key.public.algorithm != config.algorithm:
                raise Unavailable("the algorithm has just been changed; try again")
            if body.emergency:
                keyring = Keyring(key.published(step.now_ns))
                delete_external_keys(step.storage)
                step.emit("kubernetes-signer/rotate", "keys", key_id=key.public.key_id, emergency="true")
            else:
                keyring = _with_next(step, key, config)
            _save(step, keyring, config)
            latest = keyring.pending or keyring.signing
            state = "pending" if keyring.pending else "signing"
            return Response(latest.public.describe(state, latest.published_ns, latest.signs_ns))

        return write

    @override
    async def run_task(self, ctx: MountContext, task: str) -> Step:
        """Publish the next key if it is due, and erase retired private keys and expired public ones."""
        planned = configured(ctx.storage)
        key = await _generated(ctx, planned.algorithm) if _is_due(ctx, planned) else None

        def write(step: MountContext) -> Response:
            config = configured(step.storage)
            if key is not None and key.public.algorithm == config.algorithm and _is_due(step, config):
                keyring = _with_next(step, key, config)
            else:
                keyring = _current(step, config)
            _save(step, keyring, config)
            return Response()

        return write

    @override
    def public_keys(self, ctx: Context) -> list[PublicKey]:
        config = ctx.storage.recall(CONFIG, Config)
        return [
            PublicKey(read_public_key(each["public_key"]).key, each["key_id"], each["algorithm"])
            for each in ([] if config is None else _published(ctx, config))
        ]


async def _generated(ctx: Context, algorithm: str) -> Key:
    return await ctx.in_thread(lambda: new_key(algorithm))


def _current(ctx: Context, config: Config) -> Keyring:
    """Return the keys in their present states. The stored record may be behind, because states change with time alone."""
    return stored_keyring(ctx.storage).at(ctx.now_ns, config)


def _is_due(ctx: Context, config: Config) -> bool:
    due_ns = _current(ctx, config).next_key_ns(config)
    return due_ns is not None and due_ns <= ctx.now_ns


def _with_next(ctx: Context, key: Key, config: Config) -> Keyring:
    """Return the keys with a pending one. One that is already pending stays, so that a repeated request does no harm."""
    keyring = _current(ctx, config)
    if keyring.pending is not None:
        ctx.warn(f"the next key is already published, and signs from {rfc3339(keyring.pending.signs_ns)}")
        return keyring
    if keyring.is_full:
        expiry = rfc3339(min(each.expires_ns for each in keyring.retired))
        raise InvalidRequest(f"{RETIRED_MAX} retired keys are still published; rotate after {expiry}")
    ctx.emit("kubernetes-signer/rotate", "keys", key_id=key.public.key_id, emergency="false")
    pending = key.published(ctx.now_ns, wait_seconds=config.publish_period_seconds)
    return structs.replace(keyring, pending=pending).at(ctx.now_ns, config)  # Without a wait, the key signs at once.


def _save(ctx: MountContext, keyring: Keyring, config: Config) -> None:
    ctx.storage.put(KEYRING, keyring)
    due_ns = keyring.next_change_ns(config)
    if due_ns is None:
        ctx.unschedule(_TASK)
    else:
        ctx.schedule(_TASK, due_ns)


def _published(ctx: Context, config: Config) -> list[dict[str, Any]]:
    """Return the mount's keys and the external ones, each id once.

    If a key is both, it is listed as the mount's. The API server would refuse its tokens if it were also listed as external.
    """
    by_id: dict[str, dict[str, Any]] = {}
    for each in _current(ctx, config).describe() + published_external_keys(ctx.storage, ctx.now_ns):
        by_id.setdefault(each["key_id"], each)
    return list(by_id.values())


def _warn_of_effects(ctx: Context, before: Config | None, config: Config) -> None:
    if before is not None and config.max_token_ttl_seconds != before.max_token_ttl_seconds:
        ctx.warn("an API server reads max_token_ttl only when it starts: restart each of them")
    if before is not None and config.issuer != before.issuer:
        ctx.warn("an API server gets no tokens until this issuer is its first --service-account-issuer")
    if 0 < config.rotation_period_seconds * RETIRED_MAX < config.max_token_ttl_seconds:
        ctx.warn(f"rotations will be late: at most {RETIRED_MAX} retired keys are published, each for max_token_ttl")
