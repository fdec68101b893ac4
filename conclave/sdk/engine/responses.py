"""What an engine returns: responses, and the results of an auth method's logins and renewals.

The *pipeline* is the core's code around each handler (`core/request/pipeline.py`). It sets some of the fields itself.
An *entity* is one user across all auth methods, and an *alias* is that user's name at one mount.
"""

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any

import msgspec
from msgspec import Struct

from conclave.sdk.engine.storage import Storage
from conclave.sdk.messages import Auth, Download, Lease, WrapInfo


class Response(Struct):
    """A response. Without `data` and `auth`, it only means success."""

    data: Any = None  # JSON data; msgspec.Raw contains JSON text to send unchanged
    auth: Auth | None = None
    lease: Lease | None = None
    login: Login | None = None  # the result of an auth method's login; the pipeline converts it to `auth`
    wrap_info: WrapInfo | None = None
    warnings: list[str] = []
    is_bare: bool = False  # the body consists of `data` only, without the envelope (sys/health, sys/init …)
    is_doubled: bool = False  # each key of `data` is repeated at the top level (sys/mounts …)
    status: int = 0  # HTTP status; 0: 200, or 204 for an empty response
    raw: bytes | None = None  # the complete body (a certificate, a revocation list), with its content type
    content_type: str = ""
    download: Download | None = None  # a streamed body; only for operations about one node
    headers: Mapping[str, str] = {}  # additional headers by name; for engines, only those that the mount allows
    mount_type: str = ""  # of the mount that handled the request; the pipeline sets it
    # Whether the proxy that sent the request may cache the response. The pipeline sets it, and it is not forwarded.
    is_cacheable: bool = False
    has_only_advice: bool = False  # all warnings are from `ctx.advise`; the pipeline sets it
    depends_on_time: bool = False  # keeps it out of the server's cache, although its operation has `is_repeatable`
    # For a response in that cache: `data` in its hashed form, by audit device. The pipeline sets it.
    hashed_data: dict[Any, msgspec.Raw] | None = None


type Later = Coroutine[Any, Any, Response]
"""The response of a coroutine."""


def raw_json(text: bytes) -> msgspec.Raw:
    """Return JSON text as a value that is sent unchanged."""
    return msgspec.Raw(text)


class TokenParameters(Struct, frozen=True, array_like=True):
    """The settings of an auth method's role for its tokens: Vault's `token_*` fields. 0 means not set."""

    policies: list[str] = []
    ttl_seconds: int = 0
    max_ttl_seconds: int = 0
    explicit_max_ttl_seconds: int = 0
    period_seconds: int = 0
    num_uses: int = 0
    bound_cidrs: list[str] = []
    no_default_policy: bool = False
    type: str = ""  # "service", "batch", "default-service", "default-batch"; "" and "default": the mount's setting
    strictly_binds_ip: bool = False  # its tokens can only be used from the login's address
    older_names: list[str] = []  # fields last written with an older name ("policies"), and also shown with it
    alias_metadata: dict[str, str] = {}  # the `custom_metadata` of an alias that a login creates


class ParametersWithGroups(TokenParameters, frozen=True):
    """The result of a renewal that has also read the user's groups again; see `Login.groups`."""

    groups: list[str] = []


class Login(Struct, frozen=True):
    """The result of an auth method's login: the identity, and the settings of the token, which the pipeline creates."""

    alias_name: str  # the user's name at this mount: finds or creates the entity
    display_name: str  # "bob"; the mount's name is added as a prefix
    parameters: TokenParameters
    metadata: dict[str, str] = {}
    is_renewable: bool = True
    confirm: Callable[[Storage], None] | None = None
    """Called in the step that creates the token: raises if the result of the login is no longer valid. A login that
    waits for a second factor fails if a record that this function reads is changed."""
    groups: Sequence[str] | None = None
    """The user's groups in the external system; None counts as none. The entity becomes a member of the external groups with
    these aliases at the mount, and leaves that mount's other groups. Each renewal repeats this with the same names."""
    alias_metadata: Mapping[str, str] | None = None
    """The metadata of the entity's alias, instead of `metadata`, which can differ between logins."""
    evidence: str = ""
    """Confidential data for the method, to repeat its checks when the token is renewed."""
    role: str = ""
    """The role that the user logged in with, for quotas. Its rate limit applies even if the request did not name it."""
    is_role_counted: bool = False
    """Whether an earlier request of this login has counted for the role's rate limit, so that this one must not."""
    # One account in an external system may have several names, such as "bob" and "bob@example.com", each with its own alias.
    # A user must not escape a restriction by logging in with another name. The remaining fields are about these names.
    account_names: Sequence[str] = ()
    """All names that are proven to be this account's, with the one that the user typed first. The first that has an alias
    replaces `alias_name`. The login is rejected if the entity of any name is disabled, and needs a second factor if the
    entity of any name needs one."""
    possible_names: Sequence[str] = ()
    """Names that may be this account's or another's. They restrict the login in the same way, but never give an entity."""
    lockout_names: Sequence[str] = ()
    """The names whose lockout is checked again after the second factor. The pipeline sets them."""
    has_realms: bool = False
    r"""Whether `NAME`, `NAME@realm` and `REALM\NAME` may be one account. For the login that a coroutine returns, the
    pipeline then adds the aliases of these forms to `possible_names`."""
    possible_policies: Sequence[str] = ()
    """The policies that the method gives to the account's other names. If one of them has a restriction, such as
    `deny`, and the login would not get that policy, the login is rejected."""
    possible_groups: Sequence[str] = ()
    """The groups of `possible_names`. If one of them has a restriction or needs MFA, and the login would not be in that
    group, the login is rejected."""


class SubjectLogin(Login, frozen=True):
    """A login whose `alias_name` is an id, such as the claim `sub`. Its case matters even if it looks like an address."""


class IssuedToken(Struct, frozen=True):
    """A token of this auth method that is being renewed."""

    path: str  # of the login, below the mount: "login/bob"
    policies: Sequence[str]  # without those of its entity
    metadata: Mapping[str, str]  # from the login
    evidence: str = ""  # likewise


type Renewal = TokenParameters | Awaitable[TokenParameters | None] | None
"""The new settings of a token, or a coroutine for them; None if the method cannot renew it."""
