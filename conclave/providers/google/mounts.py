"""What the gcp engine and auth method share: the credentials and endpoints in `config`, and the rotation of their key.

A rotation stores the new key beside the old one, which stays in use until Google accepts the new one. Only then is the old
key deleted, by the request or else by a task. So the mount has a working key, whichever process dies.

A *removal* is a stored record with a scheduled task that deletes one key at Google (`keys.py`). `retire` schedules a removal,
and `adopt` cancels that of a new key. `ROOT_KEY` holds the rotation's schedule, and *screens* writes of `config`, so that
they do not overwrite a rotated key by accident (`sdk/root_credentials/credential.py`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Hashable, Sequence
from typing import Annotated, Any, ClassVar, Final, override

from msgspec import Meta, json, structs

from conclave.providers.google.api import Access, Google, Rejected, ServiceAccount
from conclave.providers.google.credentials import CLOUD_SCOPE, Credentials, read_leniently
from conclave.providers.google.keys import Key, adopt, create_key, removals_of, remove_key, retire
from conclave.sdk.connectors.deadlines import seconds_left, within
from conclave.sdk.connectors.http_client import check_address
from conclave.sdk.connectors.locks import locked
from conclave.sdk.engine import Context, Engine, MountContext, Response, Step, operation
from conclave.sdk.engine.restores import Compared, Loss, Rotated, taking
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
from conclave.sdk.fields.marks import HIDDEN, MULTILINE, confidential
from conclave.sdk.fields.root_rotation import ScheduleFields, described_rotation
from conclave.sdk.formats import NANOSECONDS, Seconds, clean_value
from conclave.sdk.hints import hints
from conclave.sdk.root_credentials.credential import RootCredential
from conclave.sdk.rotation import RESUME_SECONDS, await_backup

ACCESS: Final = "access"
"""The path of the record `Access`, which has the key and the endpoints, in the mount's storage."""
ENDPOINT_CHARACTERS_MAX: Final = 1024
REMOVAL_SECONDS_MAX: Final = 30
"""How long a request that has succeeded waits for removals. Their tasks continue them."""
_FEDERATION: Final = Meta(description="Must be empty: workload identity federation is not supported.")


class AccessFields(ScheduleFields):
    """The base of the fields of `config`."""

    credentials: Annotated[
        str | None,
        Meta(description="The JSON key of a service account; if empty, the node's default credentials."),
        confidential(),
        MULTILINE,
    ] = None
    custom_endpoint: Annotated[
        dict[str, str] | None,
        Meta(description="Other addresses for Google's services, by name, such as `iam`. An empty address resets one."),
    ] = None
    service_account_email: Annotated[str, _FEDERATION, HIDDEN] = ""
    identity_token_audience: Annotated[str, _FEDERATION, HIDDEN] = ""
    identity_token_ttl: Annotated[Seconds, _FEDERATION, HIDDEN] = 0


def access_of(ctx: Context) -> Access:
    """Return how a mount reaches Google."""
    return ctx.storage.recall(ACCESS, Access) or Access()


def logins_of(access: Access, key: Credentials | None) -> list[Hashable]:
    """Return the account of a key with the addresses that it is used at, for `Rotated`."""
    return [(key.client_email, frozenset(access.endpoints.items()))] if key else []


def google_of(ctx: MountContext) -> Google:
    """Return the client with which a mount calls Google."""
    return Google(ctx, access_of(ctx))


def described_access(ctx: Context, *, is_rotation_disabled: bool) -> dict[str, Any]:
    """Return the shared fields of a read of `config`."""
    access = access_of(ctx)
    federation = {"identity_token_audience": "", "identity_token_ttl": 0}
    endpoints = {"custom_endpoint": access.endpoints} if access.endpoints else {}
    return federation | endpoints | described_rotation(is_disabled=is_rotation_disabled) | ROOT_KEY.described(ctx)


async def access_change(
    ctx: MountContext, sent: AccessFields, services: Collection[str]
) -> Callable[[MountContext, bool], Response]:
    """Check the shared fields of a write of `config`, and return the step that stores them.

    The step's second argument is the stored `disable_automated_rotation`.

    Raises:
        InvalidRequest: one is invalid, or `custom_endpoint` names something other than `services`.
    """
    for name in ("identity_token_audience", "identity_token_ttl", "service_account_email"):
        if getattr(sent, name):
            raise InvalidRequest(
                f"{name} is not supported: as in Vault's community edition, there is no workload identity federation"
            )
    endpoints = {name: _endpoint(name, text, services) for name, text in (sent.custom_endpoint or {}).items()}
    text = clean_value(sent.credentials or "")
    credentials: Credentials | None = None
    fault = ""  # why the sent file has no usable private key
    if text:
        credentials, fault = await ctx.in_thread(lambda: read_leniently(text))
    if credentials is not None and not fault:
        # A tool may write the original key again after a rotation has replaced it. `screened` then removes `credentials` from
        # the write, so that the rotated key stays.
        cleaned = structs.replace(sent, credentials=_secret_of(credentials), custom_endpoint=endpoints)
        screened = await ROOT_KEY.screened(ctx, cleaned)
        if screened.credentials is None:
            sent = screened

    def store(step: MountContext, is_disabled: bool) -> Response:
        access = access_of(step)
        if fault:  # Vault stores any JSON, so such a file is accepted, unless it would replace a private key.
            if access.credentials and access.credentials.private_key:
                raise InvalidRequest(fault)
            step.advise(f"Google cannot be called until this is corrected: {fault}")
        # `sent.credentials` is None if the write omits the key, or `screened` has removed it. The stored key then stays.
        # For an empty text, `credentials` is None, which selects the node's default credentials.
        if sent.credentials is not None and credentials != access.credentials:
            if access.is_generated and access.credentials:
                # Only this mount has the private half of a rotated key, so nobody can use that key after this write.
                retire(step, _key_of(access.credentials))
            # This also resets `previous` and `is_generated`. The removal of a previous key stays scheduled.
            access = Access(credentials, access.endpoints)
        step.storage.put(ACCESS, structs.replace(access, endpoints=_merged(access, endpoints)))
        ROOT_KEY.save(step, sent, is_disabled=is_disabled)
        return Response()

    return store


def _endpoint(name: str, text: str, services: Collection[str]) -> str:
    if name not in services:
        available = ", ".join(map(repr, services))
        raise InvalidRequest(f'invalid custom endpoint type "{name[:64]}". Available types are: {available}')
    address = clean_value(text)
    if address:
        check_address(address if "://" in address else f"https://{address}", f"the custom endpoint {name}")
    if len(address) > ENDPOINT_CHARACTERS_MAX or {"@", "?", "#"}.intersection(address):
        raise InvalidRequest(f"the custom endpoint {name} must be a short address without a login or a query")
    return address


def _merged(access: Access, endpoints: dict[str, str]) -> dict[str, str]:
    return {name: address for name, address in (access.endpoints | endpoints).items() if address}


def _key_of(credentials: Credentials) -> Key:
    return Key(credentials.account, credentials.private_key_id)


class GoogleMount(Engine):
    """An engine or auth method that calls Google."""

    calls_outside = True
    libraries = ("conclave.sdk.connectors.http_pool", "jwt")
    # A restore must not bring back a key that a rotation has deleted. So it keeps the live key, if that is of the same
    # account and endpoints (`sdk/engine/restores.py`).
    compared: ClassVar[tuple[Compared, ...]] = (
        Compared(
            Loss.ROOT_CREDENTIALS,
            ACCESS,
            Access,
            values=lambda access: [access.credentials],
            name=lambda *_: "config",
            rotated=Rotated(
                logins=lambda _, access: logins_of(access, access.credentials),
                # The restored record gets these fields from the live one, and the pending removals of its keys are kept.
                merge=taking("credentials", "previous", "is_generated"),
                tasks=lambda _, it: [task for key in (it.credentials, it.previous) if key for task in removals_of(key)],
            ),
        ),
    )

    @operation("config/rotate-root", update=True)
    @hints(title="Rotate the mount's key", destroys="The configured key is deleted. Only this mount has the new one.")
    async def rotate_root(self, ctx: MountContext) -> Response:
        """Replace the key in `credentials` with a new one of the same service account."""
        return await ROOT_KEY.rotate_root(ctx)

    async def finish_now(self, ctx: MountContext, tasks: Sequence[str]) -> list[str]:
        """Run scheduled removals in the time that a request has left; return a warning for each that stays scheduled."""
        return await _finish_now(ctx, tasks, self.run_task)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Rotate the mount's key when it is due, or remove a key that has no owner."""
        await (ROOT_KEY.run_schedule(ctx) if task == ROOT_KEY.schedule_task else _remove(ctx, task))


class _RootKey(RootCredential):
    """The key in `credentials`. Writes are screened with its `_secret_of`, so that the layout of the file does not count."""

    secret_fields = ("credentials",)

    @override
    def login(self, ctx: Context, sent: Any = None) -> tuple[str, str]:
        # This sends no login. It returns the account and its secret, as they are stored or as the write `sent` has them.
        secret = _secret_of(access_of(ctx).credentials) if sent is None else sent.credentials
        return "", secret  # There is no separate name of the account: the key file has it.

    @override
    def moves(self, ctx: Context, sent: Any) -> bool:
        # A write *moves* the key if it gives a service another custom address, which would get what the key signs or obtains.
        stored = access_of(ctx)
        written = Access(endpoints=_merged(stored, sent.custom_endpoint))
        return any(written.address(service) != stored.address(service) for service in written.endpoints)

    @override
    async def would_lock_out(self, ctx: MountContext, sent: Any) -> bool:
        stored = access_of(ctx)
        written = Access(json.decode(sent.credentials, type=Credentials), _merged(stored, sent.custom_endpoint))
        return not await _logs_in(ctx, written) and await _logs_in(ctx, stored)

    @override
    def check(self, ctx: Context) -> None:
        _own_key(access_of(ctx))  # It raises if there is no key to rotate.

    @override
    async def replace_secret(self, ctx: MountContext) -> Response:
        if previous := access_of(ctx).previous:  # The last rotation has not deleted its old key yet.
            await _finish_now(ctx, [_key_of(previous).task], _remove)
        old, new = await _switch_key(ctx)
        return Response({"private_key_id": new.id}, warnings=await _finish_now(ctx, [old.task], _remove))


# The arguments are the name of the rotation's lock, the type of its events, and the API path in those events.
ROOT_KEY: Final = _RootKey(ACCESS, "gcp/root-rotate", "config", subject="the mount's key")


def _secret_of(credentials: Credentials | None) -> str:
    return json.encode(credentials).decode() if credentials else ""


def _own_key(access: Access) -> Credentials:
    if access.credentials is None:
        raise InvalidRequest("configuration does not have credentials: only a key in config can be rotated")
    return access.credentials


async def _logs_in(ctx: MountContext, access: Access) -> bool:
    try:
        await Google(ctx, access).exchange(_own_key(access), [CLOUD_SCOPE])
    except Rejected:
        return False
    return True


async def _finish_now(
    ctx: MountContext, tasks: Sequence[str], run: Callable[[MountContext, str], Awaitable[None]]
) -> list[str]:
    warnings = []
    with within(REMOVAL_SECONDS_MAX):
        for task in tasks:
            try:
                async with asyncio.timeout(seconds_left()):  # It may wait for the token of another request.
                    await run(ctx, task)
            except (RequestError, TimeoutError) as error:
                reason = str(error) or "Google does not respond in time"
                warnings.append(f"something that is no longer used will be removed from Google later: {reason}")
    return warnings


async def _remove(ctx: MountContext, task: str) -> None:
    async with locked(ctx, [task], "the key"):
        await ctx.atomically(await _remove_unused(ctx, task))


async def _switch_key(ctx: MountContext) -> tuple[Key, Key]:
    """Store a new key of the mount beside the old one; return the old and the new key."""
    access = await ctx.atomically(access_of)
    old = _own_key(access)
    ROOT_KEY.emit_on_failure(ctx)
    if access.previous:
        raise Unavailable("the key from before the last rotation is not deleted yet; try again")
    new = await create_key(ctx, Google(ctx, access), ServiceAccount(old.client_email, old.client_id, old.project_id))

    def switch(step: MountContext) -> None:
        if access_of(step) != access:
            raise Unavailable("the configuration has just been changed; try again")
        adopt(step, new.key)
        ROOT_KEY.emit(step)
        step.storage.put(ACCESS, Access(new.credentials, access.endpoints, previous=old, is_generated=True))
        # The request itself removes the old key next. The task is for the case that it fails.
        retire(step, _key_of(old), due_ns=step.now_ns + RESUME_SECONDS * NANOSECONDS)

    await ctx.atomically(switch)
    return _key_of(old), new.key


async def _remove_unused(ctx: MountContext, task: str) -> Step:
    """Delete the key of a removal task at Google, unless the mount uses it; return the step that records the result.

    The key from before a rotation is deleted only after the new key has obtained a token. If the configuration changes while
    this waits for Google, the decision is made again.
    """
    key, access = await ctx.atomically(lambda step: (step.storage.get(task, Key), access_of(step)))
    if key is None:
        return lambda step: _dropped(step, task)
    is_in_use = access.credentials is not None and access.credentials.private_key_id == key.id
    if is_in_use:  # An operator may have configured the key again.
        return lambda step: _dropped(step, task)
    google = Google(ctx, access)
    is_previous = access.previous is not None and access.previous.private_key_id == key.id
    if is_previous and access.credentials:
        # Two things precede the deletion of the old key: a brief wait until the new key is archived, and a login with the
        # new key. Google may not know that key yet, so a rejection is retried while the configuration stays the same.
        await await_backup(ctx)
        try:
            await google.exchange(
                access.credentials, [CLOUD_SCOPE], is_new=True, is_stored=lambda: access_of(ctx) == access
            )
        except RequestError:
            await ctx.atomically(lambda step: ROOT_KEY.note_failure(step) if access_of(step) == access else None)
            raise
    # An operator may configure the key again during any wait, so the configuration is compared just before the deletion.
    # `remove_key` would itself wait for an access token. Fetching the token here puts that wait before the comparison.
    await google.token()
    if await ctx.atomically(access_of) != access:
        return await _remove_unused(ctx, task)
    record_result = await remove_key(ctx, google, key)

    def finish(step: MountContext) -> Response:
        current = access_of(step)
        if is_previous and current.previous == access.previous:
            step.storage.put(ACCESS, structs.replace(current, previous=None))
            ROOT_KEY.note_failure(step, has_failed=False)
        return record_result(step)

    return finish


def _dropped(step: MountContext, task: str) -> Response:
    step.storage.delete(task)
    step.unschedule(task)
    return Response()
