"""The settings of a mount that signs the tokens of Kubernetes' service accounts, and their validation. Pure.

*Verifiers*, such as kube-apiserver, check these tokens with cached copies of the mount's public keys. So a new key is
published for `publish_period` before it signs, and the verifiers read the keys several times within that period.
"""

from typing import Annotated, Any, Final, Literal, get_args

from msgspec import Meta, Struct, structs

from conclave.sdk import InvalidRequest, Storage, keeps_omitted
from conclave.sdk.formats import SECONDS_KIND, clean_value, unaliased

CONFIG: Final = "config"
TOKEN_SECONDS_MIN: Final = 600
"""The lowest `max_token_ttl`. kube-apiserver does not start with a lower one, and requests no shorter tokens."""
SECONDS_MAX: Final = 10 * 365 * 86_400
"""The longest duration."""
REFRESH_SECONDS_MAX: Final = 10
"""The longest pause between two reads of the keys by a verifier. It delays the effect of an emergency rotation."""
_REFRESHES_BEFORE_USE: Final = 4
"""Refresh intervals within `publish_period`. A new key must pass three caches, which can take one interval each: those of
the plugin (`conclave kubernetes signer`), the API server and its clients. The fourth interval is in reserve."""

type Duration = Annotated[int, Meta(le=SECONDS_MAX, extra={"kind": SECONDS_KIND})]
type Algorithm = Literal["ES256", "ES384", "ES512", "RS256"]
ALGORITHMS: Final[tuple[str, ...]] = get_args(unaliased(Algorithm))
"""Those that kube-apiserver accepts."""
type Issuer = Annotated[str, Meta(max_length=1024)]


class Config(Struct, frozen=True, array_like=True):
    """The stored settings. New fields go last, with defaults."""

    issuer: str = ""
    algorithm: str = "ES256"
    max_token_ttl_seconds: int = 86_400
    rotation_period_seconds: int = 30 * 86_400
    publish_period_seconds: int = 300

    @property
    def refresh_seconds(self) -> int:
        """How often verifiers should read the keys, so that they know a key before it signs."""
        return max(1, min(REFRESH_SECONDS_MAX, self.publish_period_seconds // _REFRESHES_BEFORE_USE))

    def describe(self) -> dict[str, Any]:
        """Return the fields for a response."""
        return {
            "issuer": self.issuer,
            "algorithm": self.algorithm,
            "max_token_ttl": self.max_token_ttl_seconds,
            "rotation_period": self.rotation_period_seconds,
            "publish_period": self.publish_period_seconds,
        }


@keeps_omitted
class WriteConfig(Struct):
    """The fields of `config`. Fields that are left out keep their values."""

    issuer: Annotated[
        Issuer | None,
        Meta(
            description="Required in the first write. "
            "The issuer (`iss`) of all tokens: the API server's first `--service-account-issuer`."
        ),
    ] = None
    algorithm: Annotated[
        Algorithm | None,
        Meta(description="The algorithm of the next key; `ES256` by default."),
    ] = None
    max_token_ttl: Annotated[
        Duration | None, Meta(description="The longest lifetime of any token, at least 10m; `24h` by default.")
    ] = None
    rotation_period: Annotated[
        Duration | None, Meta(description="Time between key rotations; `30d` by default. 0: no automatic rotation.")
    ] = None
    publish_period: Annotated[
        Duration | None, Meta(description="How long a new key is published before it signs; `5m` by default.")
    ] = None


def configured(storage: Storage) -> Config:
    """Return the settings, or raise `InvalidRequest` if there are none."""
    config = storage.recall(CONFIG, Config)
    if config is None:
        raise InvalidRequest("the signer has no key yet: write its `config` with the cluster's issuer")
    return config


def changed_config(before: Config | None, sent: WriteConfig) -> Config:
    """Return the settings with the written fields.

    Raises:
        InvalidRequest: they are invalid.
    """
    fields = {
        "issuer": sent.issuer and clean_value(sent.issuer),
        "algorithm": sent.algorithm,
        "max_token_ttl_seconds": sent.max_token_ttl,
        "rotation_period_seconds": sent.rotation_period,
        "publish_period_seconds": sent.publish_period,
    }
    config = structs.replace(before or Config(), **{name: value for name, value in fields.items() if value is not None})
    if not config.issuer:
        raise InvalidRequest("missing issuer: it is the API server's first --service-account-issuer")
    if not config.issuer.isprintable():
        raise InvalidRequest("issuer must be one line without control characters")
    if config.max_token_ttl_seconds < TOKEN_SECONDS_MIN:
        raise InvalidRequest("max_token_ttl must be at least 10m, or the API server does not start")
    if 0 < config.rotation_period_seconds <= config.publish_period_seconds:
        raise InvalidRequest(
            f"rotation_period must be 0, or longer than publish_period ({config.publish_period_seconds}s)"
        )
    return config
