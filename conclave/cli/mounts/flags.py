"""The flags that the `enable` and `tune` commands of `secrets` and `auth` share, and the request bodies made from them.

The bodies also have flags that only one of the two declares: `-force-no-cache` (`commands/secrets_engines.py`), and
`-user-lockout-*` (`commands/auth.py`). For the other command, these read as not given.
"""

from typing import Any, Final

from conclave.cli.flags import Flag, Kind, Values
from conclave.formats.durations import format_duration_ns

TUNE_FLAGS: Final = (
    Flag("allowed-managed-keys", "The name of a managed key; only stored. Can be repeated.", Kind.STRINGS),
    Flag("allowed-response-headers", "A response header that the engine may set. Can be repeated.", Kind.STRINGS),
    Flag("audit-non-hmac-request-keys", "A request field to audit without hashing. Can be repeated.", Kind.STRINGS),
    Flag("audit-non-hmac-response-keys", "A response field to audit without hashing. Can be repeated.", Kind.STRINGS),
    Flag("default-lease-ttl", "Default lifetime of leases and tokens.", Kind.DURATION),
    Flag("delegated-auth-accessors", "The accessor of an auth method; only stored. Can be repeated.", Kind.STRINGS),
    Flag("description", "A description."),
    Flag("identity-token-key", "The name of a key of identity/oidc; only stored."),
    Flag("listing-visibility", '"unauth" lists the mount for clients without a token; "hidden" does not.'),
    Flag("max-lease-ttl", "Maximum lifetime of leases and tokens.", Kind.DURATION),
    Flag("options", "An option of the engine, as name=value. Can be repeated.", Kind.PAIRS),
    Flag("passthrough-request-headers", "A request header to pass to the engine. Can be repeated.", Kind.STRINGS),
    Flag("plugin-version", "Version of the plugin; it must be the installed one."),
    Flag("trim-request-trailing-slashes", "Ignore a slash at the end of a write's path.", Kind.BOOLEAN),
    Flag("version", "Version of the engine, such as 2 for a versioned key/value engine.", Kind.INTEGER),
)
ENABLE_FLAGS: Final = (
    *TUNE_FLAGS,
    Flag("external-entropy-access", "Use an external source of randomness; Conclave ignores it.", Kind.BOOLEAN),
    Flag("local", "Do not replicate the mount; Conclave ignores it.", Kind.BOOLEAN),
    Flag("path", "Mount path; by default, the type."),
    Flag("plugin-name", "The plugin to mount, if TYPE is `plugin`."),
    Flag("seal-wrap", "Also encrypt the data with the seal; Conclave ignores it.", Kind.BOOLEAN),
)
TOKEN_TYPE: Final = Flag(
    "token-type",
    "The type of tokens issued at login: service or batch; or default-service or default-batch, which a role can override.",
)

_CONFIG_LISTS: Final = (
    "allowed-managed-keys",
    "allowed-response-headers",
    "audit-non-hmac-request-keys",
    "audit-non-hmac-response-keys",
    "delegated-auth-accessors",
    "passthrough-request-headers",
)
_CONFIG_STRINGS: Final = ("identity-token-key", "listing-visibility", "token-type")
_CONFIG_DURATIONS: Final = ("default-lease-ttl", "max-lease-ttl")


def configuration(flags: Values) -> dict[str, Any]:
    """Return the tunable settings of a mount that the flags contain."""
    config: dict[str, Any] = {}
    for name in _CONFIG_DURATIONS:
        if flags.is_given(name):
            nanoseconds = flags.integer(name)
            # The parser of flags returns -1 for the word "system", which means that the server's own setting applies.
            config[_key(name)] = "system" if nanoseconds < 0 else format_duration_ns(nanoseconds)
    for name in _CONFIG_LISTS:
        if flags.is_given(name):
            config[_key(name)] = [part.strip() for text in flags.strings(name) for part in text.split(",")]
    for name in _CONFIG_STRINGS:
        if flags.is_given(name):
            config[_key(name)] = flags.text(name)
    if flags.is_given("trim-request-trailing-slashes"):
        config["trim_request_trailing_slashes"] = flags.boolean("trim-request-trailing-slashes")
    return config


def options(flags: Values) -> dict[str, str]:
    """Return the engine's options, including -version."""
    given = flags.pairs("options")
    if flags.is_given("version"):
        given["version"] = str(flags.integer("version"))
    return given


def enable_body(flags: Values, engine_type: str) -> dict[str, Any]:
    """Return the request for mounting an engine."""
    config = configuration(flags)
    if flags.boolean("force-no-cache"):
        config["force_no_cache"] = True
    body = {
        "type": engine_type,
        "description": flags.text("description"),
        "local": flags.boolean("local"),
        "seal_wrap": flags.boolean("seal-wrap"),
        "external_entropy_access": flags.boolean("external-entropy-access"),
        "config": config,
        "options": options(flags) or None,
    }
    for name in ("plugin-name", "plugin-version"):
        if flags.text(name):
            body[_key(name)] = flags.text(name)
    return body


def tune_body(flags: Values) -> dict[str, Any]:
    """Return the request for tuning a mount; settings without a flag stay unchanged."""
    body = configuration(flags)
    for name in ("description", "plugin-version"):
        if flags.is_given(name):
            body[_key(name)] = flags.text(name)
    if options(flags):
        body["options"] = options(flags)
    lockout = _lockout(flags)
    if lockout:
        body["user_lockout_config"] = lockout
    return body


def _lockout(flags: Values) -> dict[str, Any]:
    config: dict[str, Any] = {}
    if flags.is_given("user-lockout-threshold"):
        config["lockout_threshold"] = flags.integer("user-lockout-threshold")
    if flags.is_given("user-lockout-disable"):
        config["lockout_disable"] = flags.boolean("user-lockout-disable")
    for name, key in (
        ("user-lockout-duration", "lockout_duration"),
        ("user-lockout-counter-reset-duration", "lockout_counter_reset_duration"),
    ):
        if flags.is_given(name):
            config[key] = format_duration_ns(flags.integer(name))
    return config


def _key(name: str) -> str:
    return name.replace("-", "_")
