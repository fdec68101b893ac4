"""oidc/key: named signing keys, and their rotation on request and by schedule.

A rotation destroys the private key that has signed so far. Its public key stays published for `verification_ttl`, and no
token lives longer than that.

A key has two pairs: the one that signs, and the next one, whose public key verifiers can already cache. A rotation turns
the pairs [A, B] into [B, C]: `_retiring` drops A, and `_change` generates C.
"""

from collections.abc import Callable
from typing import Annotated, Final, override

from msgspec import Meta, Struct, field, structs

from conclave.engines.identity.oidc.discovery import store_first_origin
from conclave.engines.identity.oidc.records import PAIRS_PER_KEY, Client, Key, Role
from conclave.engines.identity.settings import Duration, Name, Names, shown, updated
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Page,
    Response,
    Step,
    Unavailable,
    hints,
    one_of,
    operation,
    refers_to,
    reset_by,
)
from conclave.sdk.crypto import new_uuid
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.key_pairs import ALGORITHMS, KeyPair, RetiredKey, new_pair

RETIRED_MAX: Final = 50
"""With this many published old keys, a request cannot add another. The schedule still can, but alone it keeps about ten."""
_TASK: Final = "rotate/"


class WriteKey(Struct):
    """The settings of a key; missing ones stay unchanged."""

    algorithm: Annotated[
        Name, Meta(description="The signature algorithm; `RS256` by default."), one_of(*ALGORITHMS)
    ] = ""
    rotation_period_seconds: Annotated[
        Duration, Meta(description="Time between rotations; `24h` by default."), reset_by("24h")
    ] = field(default=0, name="rotation_period")
    verification_ttl_seconds: Annotated[
        Duration,
        Meta(description="How long a public key stays published after a rotation; `24h` by default."),
        reset_by("24h"),
    ] = field(default=0, name="verification_ttl")
    allowed_client_ids: Annotated[
        Names | None,
        Meta(description="The `client_id` of each role or client that may use the key; `*`: all."),
        refers_to("oidc/client", also=("*",), is_checked=False, id_key="client_id"),
    ] = None


class Rotate(Struct):
    verification_ttl: Annotated[
        Duration | None,
        Meta(
            description="How long the old public key stays published; the key's setting by default. 0 at once "
            "invalidates the tokens that the old key signed."
        ),
    ] = None


class KeyOperations(Engine):
    @operation("oidc/key", list=Page)
    def list_keys(self, ctx: Context, body: Page) -> Response:
        """List the signing keys."""
        return Key.listing(ctx, body)

    @operation("oidc/key/{name}", read=True)
    def read_key(self, ctx: Context, name: str) -> Response:
        """Show the settings of a signing key."""
        return Response(shown(Key.at_path(ctx, name), WriteKey))

    @operation("oidc/key/{name}", update=WriteKey)
    async def write_key(self, ctx: Context, name: str, body: WriteKey) -> Step:
        """Create or change a signing key; a new algorithm rotates it."""
        return await _change(ctx, lambda step: _configured(step, name, body))

    @operation("oidc/key/{name}", delete=True)
    def delete_key(self, ctx: MountContext, name: str) -> Response:
        """Remove a signing key that no role or client uses."""
        ctx.unschedule(_TASK + name)
        return Key.delete(ctx, name)

    @operation("oidc/key/{name}/rotate", update=Rotate)
    @hints(destroys="Tokens signed with the current key fail verification after `verification_ttl`.")
    async def rotate_key(self, ctx: Context, name: str, body: Rotate) -> Step:
        """Replace the key pair that signs."""

        def rotated(step: Context) -> Key:
            key = Key.find(step, name)
            if key is None:
                raise InvalidRequest(f'no named key found at "{name}"')
            if body.verification_ttl != 0:
                _check_capacity(step, key)
            return _retiring(step, key, body.verification_ttl)

        return await _change(ctx, rotated)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> Step | None:
        """Rotate a key that is due."""
        name = task.removeprefix(_TASK)
        if Key.find(ctx, name) is None:
            return None
        return await _change(ctx, lambda step: _retiring(step, Key.known(step, name)))


async def save_with_key(ctx: Context, build: Callable[[Context], Role | Client]) -> Step:
    """Return the step that stores a role or client, which `build` computes from the stored state.

    The built-in key "default" has no pairs before its first use. They are then generated, and stored in an earlier step.
    """
    key = Key.known(ctx, build(ctx).key)
    if not key.pairs:
        store_pairs = await _change(ctx, lambda step: Key.known(step, key.name))
        await ctx.atomically(store_pairs)

    def save(step: Context) -> Response:
        store_first_origin(step)  # the default start of issuers' URLs (`discovery.py`)
        return build(step).save(step)

    return save


async def _change(ctx: Context, changed: Callable[[Context], Key]) -> Step:
    """Generate the pairs that a changed key lacks, and return the step that stores it and schedules its rotation.

    Pairs are generated in a thread, and other requests run meanwhile. So `changed`, which computes the key from the stored
    state, is called twice: first to learn how many pairs are missing, and again in the step that stores the key.
    """
    planned = changed(ctx)
    key_ids = [new_uuid(ctx.random) for _ in range(PAIRS_PER_KEY - len(planned.pairs))]
    fresh: list[KeyPair] = await ctx.in_thread(lambda: [new_pair(planned.algorithm, each) for each in key_ids])

    def keep(step: MountContext) -> Response:
        key = changed(step)  # Another request may have changed the key while the pairs were generated.
        if len(key.pairs) < PAIRS_PER_KEY:
            usable = [pair for pair in key.pairs + fresh if pair.algorithm == key.algorithm]
            if len(usable) < PAIRS_PER_KEY:
                raise Unavailable("the key has just been changed; try again")
            key = structs.replace(key, pairs=usable[:PAIRS_PER_KEY], rotated_ns=step.now_ns)
            before = Key.find(step, key.name)
            is_rotation = before is not None and bool(before.pairs)
            if is_rotation:
                step.emit("identity/oidc-key-rotate", f"oidc/key/{key.name}", name=key.name)
        return save_key(step, key)

    return keep


def save_key(ctx: MountContext, key: Key) -> Response:
    """Store a key that has its pairs, and schedule its rotation."""
    ctx.schedule(_TASK + key.name, key.rotated_ns + key.rotation_period_seconds * NANOSECONDS)
    return key.save(ctx)


def _retiring(ctx: Context, key: Key, ttl_seconds: int | None = None) -> Key:
    """Return a key without its current pair, and without expired public keys."""
    expires_ns = ctx.now_ns + (key.verification_ttl_seconds if ttl_seconds is None else ttl_seconds) * NANOSECONDS
    retired = [RetiredKey(pair.jwk, expires_ns) for pair in key.pairs[:1]] + key.retired
    return structs.replace(key, pairs=key.pairs[1:], retired=[old for old in retired if old.expires_ns > ctx.now_ns])


def _check_capacity(ctx: Context, key: Key) -> None:
    if sum(old.expires_ns > ctx.now_ns for old in key.retired) >= RETIRED_MAX:
        raise InvalidRequest(f"this key has {RETIRED_MAX} old public keys; wait, or rotate with verification_ttl=0")


def _configured(ctx: Context, name: str, body: WriteKey) -> Key:
    before = Key.find(ctx, name) or Key(name)
    key = updated(before, body)
    if key.algorithm not in ALGORITHMS:
        raise InvalidRequest(f'unknown signing algorithm "{key.algorithm}"')
    if key.rotation_period_seconds < 60:
        raise InvalidRequest("rotation_period must be at least one minute")
    if key.verification_ttl_seconds > 10 * key.rotation_period_seconds:
        raise InvalidRequest("verification_ttl cannot be longer than 10x rotation_period")
    if key.verification_ttl_seconds < before.verification_ttl_seconds:
        _check_lifetimes(ctx, key)
    if key.algorithm == before.algorithm:
        return key
    # A new algorithm retires the pair that signs. The next pair has the old algorithm too, so `_change` must generate both.
    _check_capacity(ctx, key)
    return structs.replace(_retiring(ctx, key), pairs=[])


def _check_lifetimes(ctx: Context, key: Key) -> None:
    """Reject a `verification_ttl` that the tokens of a role or client with this key would outlive."""
    lifetimes = {
        "roles with a token ttl": (Role.known(ctx, name).ttl_seconds for name in key.users(ctx, Role)),
        "clients with an id_token_ttl": (
            Client.known(ctx, name).id_token_ttl_seconds for name in key.users(ctx, Client)
        ),
    }
    for users, seconds in lifetimes.items():
        if max(seconds, default=0) > key.verification_ttl_seconds:
            raise InvalidRequest(
                f'unable to update key "{key.name}" because it is currently referenced by one or more {users} '
                f"greater than {key.verification_ttl_seconds} seconds"
            )
