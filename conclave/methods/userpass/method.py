"""The userpass auth method: log in with a name and a password.

Passwords are stored as bcrypt hashes, and compared in a thread. A hash has a *cost*, which sets the time of a comparison.
New hashes get the *usual* cost (`PASSWORD_COST` in `crypto/primitives.py`). A client can also write a hash with another cost,
which the user's next login replaces.

The time of a response must not reveal whether a user exists. So a wrong password and an unknown name get the same response
after the same work: a failed comparison is *padded* to the highest cost that a hash may have.

Names are lower case. Source: Vault's API page "Userpass auth method"; messages recorded from a real server.
"""

from hashlib import sha256
from threading import Event
from typing import Annotated, Final, NamedTuple, override
from weakref import WeakValueDictionary

import msgspec
from msgspec import Meta, Struct

from conclave.sdk import (
    POLICY_NAMES,
    Collection,
    Context,
    Engine,
    InvalidCredentials,
    InvalidRequest,
    IssuedToken,
    Login,
    MountContext,
    Response,
    Spelling,
    Step,
    Storage,
    TokenParameters,
    common,
    confidential,
    exists_in,
    hints,
    keeps_omitted,
    older_name_of,
    operation,
)
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import check_origin, check_same_policies
from conclave.sdk.auth.deletions import Deletion, delete_with_tokens
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.crypto import (
    PASSWORD_BYTES_MAX,
    check_password_hash,
    hash_password,
    pad_password_check,
    password_fits,
    with_usual_cost,
)
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.errors import OTHER_ROUTE, InvalidReference, permission_denied
from conclave.sdk.fields.marks import null_means

_NOBODYS_HASH: Final = "$2b$12$DAjfAmn97xC7ZV44h7wlLeR5f9rW5iX6FOXnbQUj.eLKfVvr1PmUy"
"""The hash for unknown users. It has the highest cost, and every failed login takes as long as a comparison with it."""
_HAS_FAILED: Final = WeakValueDictionary[tuple[str, str], Event]()
"""By mount and name, while logins are in progress: whether one of them has failed.

A failed login is padded to the highest cost, so a right password is usually faster. An attacker could send many guesses at
once: the lockout withholds their results, but the fast one would be right. So after a failure, the right password is padded,
too. An entry disappears with the last login that refers to it."""
SHORT_CHARACTERS: Final = 8
"""A user's own change to a shorter password gets a warning. NIST SP 800-63B permits no fewer."""
_KEEP_TOKENS: Final = Meta(description="Let the user's tokens stay valid after a new password. It is not stored.")
_REJECTED: Final = "invalid username or password"
_NO_PASSWORD: Final = "must provide either password or password_hash"  # noqa: S105  (a message)


class User(Struct, array_like=True, frozen=True):
    """A stored user. New fields go last, with defaults."""

    password_hash: str
    parameters: TokenParameters = TokenParameters()
    shows_policies: bool = False  # as "policies" in `parameters.older_names`; release 0.1.0 stored only this
    replaced_digest: bytes = b""  # of a hash that a login has replaced, to recognise it when it is written again


class _NewPassword(NamedTuple):
    """The password in a write."""

    hashed: str  # empty if there is none
    same_as: str = ""  # the user's stored hash, if the write repeats that password; otherwise empty


USERS: Final = Collection("users/{username}", "user", User, str.lower)


@common("password", "token_policies", "token_ttl", "token_max_ttl")
@keeps_omitted
class WriteUser(TokenFields):
    """The fields of a user; missing ones stay unchanged."""

    password: Annotated[
        str, Meta(description="The password; a new user needs it or `password_hash`."), confidential()
    ] = ""
    password_hash: Annotated[str, Meta(description="A bcrypt hash instead of the password."), confidential()] = ""
    keep_tokens: Annotated[bool, _KEEP_TOKENS] = False


@common("password")
class Password(Struct):
    password: Annotated[
        str, Meta(description="The new password; required without `password_hash`."), confidential()
    ] = ""
    password_hash: Annotated[str, Meta(description="A bcrypt hash instead of the password."), confidential()] = ""
    keep_tokens: Annotated[bool, _KEEP_TOKENS] = False


class PasswordChange(Struct):
    current_password: Annotated[str, Meta(description="Required. The current password."), confidential()] = ""
    password: Annotated[str, Meta(description="Required. The new password."), confidential()] = ""


class Policies(Struct):
    token_policies: Annotated[list[str] | None, Meta(description="The policies."), POLICY_NAMES, null_means([])] = None
    policies: Annotated[list[str] | None, older_name_of("token_policies")] = None


class Credentials(Struct):
    password: Annotated[str, Meta(description="Required. The password."), confidential()] = ""


class Userpass(Engine):
    """Users with passwords."""

    type = "userpass"
    # A user can be read in a snapshot, but not copied back from there; `obstacle` is the reason.
    recoverable = (Recoverable("users/{username}", obstacle="a user needs a new password"),)
    # A restore reports the users whose old passwords it makes valid again.
    compared = (
        Compared(
            Loss.OLD_LOGINS,
            path="user/",
            record_type=User,
            values=lambda user: [user.password_hash],
            name=lambda name, _: f"users/{name}",
        ),
    )
    spellings = (Spelling("login/{username}", str.lower),)
    names_ignore_case = True
    # A worker or a standby may run a renewal.
    preparable = frozenset({"renewal"})
    importer = "conclave.methods.userpass.importing:UserpassImporter"
    # The web interface generates no pages for these routes.
    unlisted = ("users/{username}/policies", "change-password")

    exists = exists_in(USERS)

    @override
    def login_alias(self, ctx: Context, path: str) -> str:
        del ctx
        return path.removeprefix("login/").lower() if path.startswith("login/") else ""

    @override
    def knows_login(self, ctx: Context, alias: str) -> bool:
        return ctx.storage.exists(USERS.path(alias))

    def renewal(self, ctx: Context, token: IssuedToken) -> TokenParameters | None:
        """Return the user's current settings for tokens, if the user still exists and has the same policies."""
        user = ctx.storage.get(USERS.path(token.path.removeprefix("login/")), User)
        if user is None:
            return None
        check_same_policies(token, user.parameters)
        return user.parameters

    @operation("login/{username}", update=Credentials, authenticated=False)
    async def login(self, ctx: MountContext, username: str, body: Credentials) -> Response:
        """Log in."""
        if not body.password:
            raise InvalidRequest("missing password")
        name = username.lower()
        user = await _authenticated(ctx, name, body.password)
        check_origin(ctx, user.parameters)

        def confirm(storage: Storage) -> None:
            if storage.get(USERS.path(name), User) != user:  # deleted or changed during the comparison
                raise InvalidCredentials(_REJECTED)

        login = Login(
            alias_name=name, display_name=name, parameters=user.parameters, metadata={"username": name}, confirm=confirm
        )
        return Response(login=login)

    list_users = USERS.lister("List the users.", at=("users", "users/"))
    read_user = USERS.reader(
        "Show a user, without the password.", lambda user: token_fields.describe(_parameters(user))
    )

    @operation("users/{username}", update=WriteUser)
    async def write_user(self, ctx: Context, username: str, body: WriteUser) -> Step:
        """Create or change a user. Another password revokes their tokens."""
        new = await _new_password(ctx, username, body)

        def write(step: MountContext) -> Response:
            user = USERS.get(step, username)
            if user is None and not new.hashed:
                raise InvalidRequest(_NO_PASSWORD)
            if user is None:
                user = User(new.hashed)
            elif new.hashed:
                user = self._reset(step, username, user, new, keeps_tokens=body.keep_tokens)
            step.storage.put(USERS.path(username), _changed(user, body))
            return Response()

        return write

    @operation("users/{username}", delete=Deletion)
    def delete_user(self, ctx: MountContext, username: str, body: Deletion) -> Response:
        """Remove a user with their grants, and revoke their tokens."""
        if delete_with_tokens(ctx, body, USERS.path(username), "username", username):
            ctx.end_account(username.lower(), will_return=body.keep_tokens)
        return Response()

    @operation("users/{username}/password", update=Password)
    @hints(title="Change the password")
    async def set_password(self, ctx: Context, username: str, body: Password) -> Step:
        """Change a user's password. That revokes their tokens, unless it is the client's own."""
        new = await _new_password(ctx, username, body)
        if not new.hashed:
            raise InvalidRequest(_NO_PASSWORD)

        def write(step: MountContext) -> Response:
            user = self._reset(step, username, _known(step, username), new, keeps_tokens=body.keep_tokens)
            step.storage.put(USERS.path(username), user)
            if self._is_own(step, username):
                _advise_if_short(step, body.password)
            return Response()

        return write

    def _reset(self, ctx: MountContext, username: str, user: User, new: _NewPassword, *, keeps_tokens: bool) -> User:
        """Return a user with a new password.

        If somebody else changes a user's password, the old one may have been stolen. So this revokes the user's tokens,
        unless `keeps_tokens` is set.
        """
        # Nothing changes if the write repeats the user's password, and no other request has replaced the hash meanwhile.
        if new.same_as == user.password_hash:
            return user
        if not (keeps_tokens or self._is_own(ctx, username)):
            ctx.revoke_logins("username", username)
        return msgspec.structs.replace(user, password_hash=new.hashed, replaced_digest=b"")

    def _is_own(self, ctx: MountContext, username: str) -> bool:
        return self.login_alias(ctx, ctx.login_path()) == username.lower()

    # With `is_granted`, a token needs no rule for this route. A `deny` still applies.
    @operation("change-password", update=PasswordChange, is_granted=True)
    async def change_own_password(self, ctx: MountContext, body: PasswordChange) -> Step:
        """Change the password of the token's own user. A wrong `current_password` counts as a failed login."""
        name = self.login_alias(ctx, ctx.login_path())
        _check_own_change(ctx, name, body.password)
        if not body.current_password or not body.password:
            raise InvalidRequest("must provide current_password and password")
        # The new password is hashed first, so that a right guess of the current one takes no longer than a wrong guess.
        hashed = await _hashed(ctx, body.password, given_hash="")
        user = await _authenticated(ctx, name, body.current_password)
        check_origin(ctx, user.parameters)

        def write(step: MountContext) -> Response:
            _check_own_change(step, name, body.password)
            if USERS.get(step, name) != user:  # deleted or changed during the comparison
                raise InvalidCredentials(_REJECTED)
            step.storage.put(USERS.path(name), msgspec.structs.replace(user, password_hash=hashed, replaced_digest=b""))
            _advise_if_short(step, body.password)
            return Response()

        return write

    @operation("users/{username}/policies", update=Policies)
    def set_policies(self, ctx: Context, username: str, body: Policies) -> Response:
        """Change a user's policies."""
        user = _known(ctx, username)
        sent = TokenFields(token_policies=body.token_policies, policies=body.policies)
        ctx.storage.put(USERS.path(username), _changed(user, sent))
        return Response()


def _advise_if_short(ctx: Context, password: str) -> None:
    if 0 < len(password) < SHORT_CHARACTERS:
        ctx.advise(f"this password is short and easy to guess; use at least {SHORT_CHARACTERS} characters")


def _check_own_change(ctx: MountContext, name: str, password: str) -> None:
    """Deny the change if the token has no user here, if a policy restricts `users/NAME/password`, or during a lockout."""
    if not name:  # Any token gets here, so the error must not reveal that this mount exists.
        raise permission_denied()
    if ctx.is_write_guarded(f"users/{name}/password", {"password": password}):
        raise permission_denied(OTHER_ROUTE)
    ctx.identify(name)  # This raises if the user is locked out. Otherwise, a wrong password will count for this name.


async def _authenticated(ctx: MountContext, name: str, password: str) -> User:
    """Return the user if this is the password, after storing a hash with the usual cost if that is missing."""
    stored = USERS.get(ctx, name)
    has_failed = _HAS_FAILED.setdefault((ctx.mount.uuid, name), Event())
    user = await ctx.in_thread(lambda: _verified(stored, password, has_failed))
    if user == stored:  # The hash has the usual cost already.
        return user

    def replace_hash(step: Context) -> User | None:
        current = USERS.get(step, name)
        if current != stored:
            return current
        step.storage.put(USERS.path(name), user)
        return user

    current = await ctx.atomically(replace_hash)
    # Another login may have replaced the hash first, or the user may have been changed. The password must then fit the hash
    # that is stored now; `_verified` raises if it does not.
    if current != user:
        await ctx.in_thread(lambda: _verified(current, password, has_failed))
    assert current is not None, "no password fits a missing user"
    return current


def _verified(user: User | None, password: str, has_failed: Event) -> User:
    """Return the user, with a hash of the usual cost, if this is the password.

    It raises within the thread, whose queue counts failed logins.
    """
    hashed = _NOBODYS_HASH if user is None else user.password_hash
    fits = password_fits(password, hashed)
    if not fits:
        has_failed.set()
    if has_failed.is_set():
        pad_password_check(hashed, _NOBODYS_HASH)
    if user is None or not fits:
        raise InvalidCredentials(_REJECTED)
    usual = with_usual_cost(password, hashed)
    if usual == hashed:
        return user
    return msgspec.structs.replace(user, password_hash=usual, replaced_digest=_digest(hashed))


def _digest(hashed: str) -> bytes:
    """Return a fingerprint of a hash. It does not reveal the hash's salt, so it does not help to guess the password."""
    return sha256(hashed.encode()).digest()


def _parameters(user: User) -> TokenParameters:
    """Return the settings of a user's tokens, including `shows_policies`, which release 0.1.0 stored beside them."""
    older_names = set(user.parameters.older_names)
    if user.shows_policies:
        older_names.add("policies")
    return msgspec.structs.replace(user.parameters, older_names=sorted(older_names))


def _changed(user: User, sent: TokenFields) -> User:
    parameters = token_fields.merged(_parameters(user), sent)
    return msgspec.structs.replace(user, parameters=parameters, shows_policies=False)


def _known(ctx: Context, username: str) -> User:
    user = USERS.get(ctx, username)
    if user is None:
        raise InvalidReference("1 error occurred:\n\t* username does not exist\n\n")
    return user


async def _new_password(ctx: Context, username: str, body: WriteUser | Password) -> _NewPassword:
    """Hash the password of a write, and find out whether the user has it already. If so, the tokens stay valid."""
    user = USERS.get(ctx, username)
    hashed = await _hashed(ctx, body.password, body.password_hash)
    if user is None or not hashed or body.keep_tokens:
        return _NewPassword(hashed)
    if body.password:
        is_same = await ctx.in_thread(lambda: password_fits(body.password, user.password_hash))
    else:
        is_same = hashed == user.password_hash or _digest(hashed) == user.replaced_digest
    return _NewPassword(hashed, user.password_hash if is_same else "")


async def _hashed(ctx: Context, password: str, given_hash: str) -> str:
    """Return the hash to store; empty if neither a password nor a hash was given."""
    if password and given_hash:
        raise InvalidRequest("'password' and 'password_hash' cannot both be given")
    if given_hash:
        try:
            check_password_hash(given_hash)
        except ValueError as error:
            raise InvalidRequest(str(error)) from None
        return given_hash
    if len(password.encode()) > PASSWORD_BYTES_MAX:
        raise InvalidRequest(f"a password has at most {PASSWORD_BYTES_MAX} bytes")
    return await ctx.in_thread(lambda: hash_password(password)) if password else ""
