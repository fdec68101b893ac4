"""The named records of `identity/oidc`, in the storage of the mount.

There are six kinds (`KINDS`). A record can refer to others, as a role does to its key, and is then their *user*. `Named` has
what all kinds share: finding, saving and deleting a record, and keeping the index of users.

    oidc/<kind>/<name>                                                the record
    oidc/used/<kind>/<name>/<kind of its user>/<name of its user>     a record in use cannot be deleted
    oidc/client_id/<client id>                                        → the client's name
    oidc/issuer, oidc/first-origin                                    the configured and the default start of issuers' URLs

The built-in records (`_BUILT_IN`) are stored only after their first change. New fields go last, with defaults.
"""

from collections.abc import Sequence
from typing import ClassVar, Final, Self

from msgspec import Struct

from conclave.core.identity.attributes import NAME_CHARACTERS_MAX, check_name
from conclave.core.identity.groups import is_id
from conclave.sdk import Context, InvalidRequest, Page, Response, list_keys, or_not_found
from conclave.sdk.key_pairs import KeyPair, RetiredKey

DAY_SECONDS: Final = 86_400
DEFAULT: Final = "default"
ALLOW_ALL: Final = "allow_all"
ANY: Final = "*"
OPENID: Final = "openid"
CONFIDENTIAL: Final = "confidential"
PUBLIC: Final = "public"
PAIRS_PER_KEY: Final = 2
"""The key pair that signs, and the next one."""
REFERENCES_MAX: Final = 100
"""Limit of a client's assignments, and of a provider's scopes; a sign-in may read all of them."""


class Named(Struct, frozen=True, array_like=True):
    """A record with a name that is unique within its kind."""

    kind: ClassVar[str]
    count_max: ClassVar[int] = 1000

    name: str

    @classmethod
    def find(cls, ctx: Context, name: str) -> Self | None:
        """Return the stored record of this name, or else the built-in one; None if there is neither."""
        if _is_name(name):
            stored = ctx.storage.recall(f"oidc/{cls.kind}/{name}", cls)
            if stored:
                return stored
        for built_in in _BUILT_IN:
            if isinstance(built_in, cls) and built_in.name == name:
                return built_in
        return None

    @classmethod
    def at_path(cls, ctx: Context, name: str) -> Self:
        """Return the record that a request's path names, or raise `NotFound`."""
        return or_not_found(cls.find(ctx, name))

    @classmethod
    def known(cls, ctx: Context, name: str) -> Self:
        """Return the record that a field names, or raise `InvalidRequest`."""
        record = cls.find(ctx, name)
        if record is None:
            raise InvalidRequest(f'{cls.kind} "{name}" does not exist')
        return record

    @classmethod
    def names(cls, ctx: Context, page: Page | None = None) -> list[str]:
        """Return the sorted names of this kind."""
        stored = ctx.storage.list(f"oidc/{cls.kind}")
        built_in = [each.name for each in _BUILT_IN if type(each) is cls]
        names = sorted({*stored, *built_in})
        if page is None:
            return names
        following = [name for name in names if name > page.after]
        return following[: page.limit] if page.limit > 0 else following

    @classmethod
    def listing(cls, ctx: Context, page: Page) -> Response:
        """Return a listing of this kind."""
        return list_keys(cls.names(ctx), page)

    @classmethod
    def delete(cls, ctx: Context, name: str) -> Response:
        """Remove a record, if it exists.

        Raises:
            InvalidRequest: it is built in, or in use.
        """
        record = cls.find(ctx, name)
        if record is None:
            return Response()
        if any(type(each) is cls and each.name == name for each in _BUILT_IN):
            raise InvalidRequest(f'deletion of {cls.kind} "{name}" not allowed')
        for kind in KINDS.values():
            if users := record.users(ctx, kind):
                raise InvalidRequest(
                    f'unable to delete {cls.kind} "{name}" because it is currently referenced by these {kind.kind}s: '
                    + ", ".join(users)
                )
        for path in (f"oidc/{cls.kind}/{name}", *record.index_paths()):
            ctx.storage.delete(path)
        return Response()

    def save(self, ctx: Context) -> Response:
        """Store this record.

        Raises:
            InvalidRequest: it refers to a missing record, or exceeds a limit.
        """
        check_name(self.name)
        before = self.find(ctx, self.name)
        if before is None and len(self.names(ctx)) >= self.count_max:
            raise InvalidRequest(f"there can be at most {self.count_max} {self.kind}s")
        if len(self.references()) > REFERENCES_MAX:
            raise InvalidRequest(f"a {self.kind} refers to at most {REFERENCES_MAX} other records")
        for kind, name in self.references():
            kind.known(ctx, name)  # This raises if the record is missing.
        old = before.index_paths() if before else set()
        new = self.index_paths()
        for path in sorted(old - new):
            ctx.storage.delete(path)
        for path in sorted(new - old):
            ctx.storage.put(path, self.name.encode())
        ctx.storage.put(f"oidc/{self.kind}/{self.name}", self)
        return Response()

    def references(self) -> Sequence[tuple[type[Named], str]]:
        """Return the kinds and names of the records that this one needs."""
        return ()

    def index_paths(self) -> set[str]:
        """Return the paths of the index entries that lead to this record."""
        return {f"oidc/used/{kind.kind}/{name}/{self.kind}/{self.name}" for kind, name in self.references()}

    def users(self, ctx: Context, kind: type[Named]) -> list[str]:
        """Return the names of the records of one kind that need this one."""
        return ctx.storage.list(f"oidc/used/{self.kind}/{self.name}/{kind.kind}")

    def is_used_by(self, ctx: Context, kind: type[Named]) -> bool:
        """Whether any record of one kind needs this one."""
        return ctx.storage.exists(f"oidc/used/{self.kind}/{self.name}/{kind.kind}/")


class Key(Named, frozen=True):
    """A signing key. Its next pair is published one period before its use, so that cached key sets stay valid."""

    kind = "key"
    count_max = 100  # a key set is built from all of them

    algorithm: str = "RS256"
    rotation_period_seconds: int = DAY_SECONDS
    verification_ttl_seconds: int = DAY_SECONDS
    allowed_client_ids: list[str] = []
    pairs: list[KeyPair] = []  # the current and the next one; empty for the built-in key before its first use
    retired: list[RetiredKey] = []
    rotated_ns: int = 0

    def published(self, now_ns: int) -> list[dict[str, str]]:
        """Return the public keys that verify its tokens, as JWKs."""
        return [pair.jwk for pair in self.pairs] + [old.jwk for old in self.retired if old.expires_ns > now_ns]


class Role(Named, frozen=True):
    """The settings of identity tokens."""

    kind = "role"

    client_id: str
    key: str = ""
    template: str = ""
    ttl_seconds: int = DAY_SECONDS

    def references(self) -> Sequence[tuple[type[Named], str]]:
        """Return its key."""
        return [(Key, self.key)]


class Scope(Named, frozen=True):
    """Claims that an application can request."""

    kind = "scope"

    template: str = ""
    description: str = ""


class Assignment(Named, frozen=True):
    """Entities and groups that may sign in to an application."""

    kind = "assignment"

    entity_ids: list[str] = []
    group_ids: list[str] = []


class Client(Named, frozen=True):
    """An application."""

    kind = "client"

    client_id: str
    client_secret: str = ""  # empty for a public client
    client_type: str = CONFIDENTIAL
    key: str = DEFAULT
    redirect_uris: list[str] = []
    assignments: list[str] = []
    id_token_ttl_seconds: int = DAY_SECONDS
    access_token_ttl_seconds: int = DAY_SECONDS
    authorization_code: bool = True
    client_credentials: bool = False

    @classmethod
    def with_id(cls, ctx: Context, client_id: str) -> Self | None:
        name = ctx.storage.recall(f"oidc/client_id/{client_id}", bytes) if _is_name(client_id) else None
        return None if name is None else cls.find(ctx, name.decode())

    def references(self) -> Sequence[tuple[type[Named], str]]:
        """Return its key and assignments."""
        return [(Key, self.key), *((Assignment, name) for name in self.assignments)]

    def index_paths(self) -> set[str]:
        """Add the entry for its id."""
        return super().index_paths() | {f"oidc/client_id/{self.client_id}"}


class Provider(Named, frozen=True):
    """An OpenID Connect provider."""

    kind = "provider"

    issuer: str = ""  # scheme, host and port
    allowed_client_ids: list[str] = []
    scopes_supported: list[str] = []

    def references(self) -> Sequence[tuple[type[Named], str]]:
        """Return its scopes."""
        return [(Scope, name) for name in self.scopes_supported]


KINDS: Final[dict[str, type[Named]]] = {kind.kind: kind for kind in (Key, Role, Scope, Assignment, Client, Provider)}
_BUILT_IN: Final[tuple[Named, ...]] = (
    Key(DEFAULT, allowed_client_ids=[ANY]),
    Provider(DEFAULT, allowed_client_ids=[ANY]),
    Assignment(ALLOW_ALL, entity_ids=[ANY], group_ids=[ANY]),
)


def allows(record: Key | Provider, client_id: str) -> bool:
    """Whether a role or client with this id may use a key or provider."""
    return ANY in record.allowed_client_ids or client_id in record.allowed_client_ids


def _is_name(text: str) -> bool:
    return is_id(text) and len(text) <= NAME_CHARACTERS_MAX
