"""The schema of the configuration file of the agent and the proxy. `Config`, at the end, is its top level.

Each struct is a block of the file, and each field a key; `field(name=…)` gives the key if the field has another name.
`config_reader.py` fills the structs, and a field's type decides how its value is read. So the `NewType`s below each select a
conversion there. `docs/reference/agent.md` explains the keys.

Source: Vault's pages on Agent and Proxy.
"""

import signal
from typing import Annotated, Final, Literal, NewType

from msgspec import Meta, Struct, field

from conclave.agent.intervals import STATIC_SECONDS, THRESHOLD

SERVICE_ACCOUNT_FILE: Final = "/var/run/secrets/kubernetes.io/serviceaccount/token"

Verbatim = NewType("Verbatim", str)
"""A string whose surrounding white space counts."""
Mode = NewType("Mode", int)
"""A file's permissions, such as "0640"."""
Command = NewType("Command", tuple[str, ...])
"""A program and its arguments. The file may also have a single string."""
Share = NewType("Share", float)
"""A fraction above 0 and up to 1, such as 0.9."""
Place = NewType("Place", str)
"""An address, which may have templates such as `{{ GetPrivateIP }}`."""
type AutoAuthMode = Literal["false", "true", "force"]
type Interval = Annotated[float, Meta(ge=0.01)]
"""Seconds. The minimum holds only for a written value, so a default of 0 means that the key is not set."""
RENEWAL_THRESHOLD: Final = Share(THRESHOLD)


class Retry(Struct, frozen=True):
    """`vault.retry`."""

    num_retries: int = 0

    @property
    def retries_max(self) -> int:
        """The number of retries: 0 stands for 12, and a negative one for none."""
        return max(self.num_retries or 12, 0)


class Vault(Struct, frozen=True):
    """`vault`: the server."""

    url: str = field(default="", name="address")
    addresses: tuple[str, ...] = ()
    namespace: str = ""
    ca_cert: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    tls_server_name: str = ""
    tls_skip_verify: bool = False
    retry: Retry = Retry()
    disable_events: bool = False


class AppRole(Struct, frozen=True):
    """`config` of the method approle."""

    role_id_file_path: str
    secret_id_file_path: str = ""
    remove_secret_id_file_after_reading: bool = True
    secret_id_response_wrapping_path: str = ""


class Kubernetes(Struct, frozen=True):
    """`config` of the method kubernetes."""

    role: str
    token_path: str = SERVICE_ACCOUNT_FILE


class Jwt(Struct, frozen=True):
    """`config` of the method jwt."""

    path: str
    role: str = ""
    remove_jwt_after_reading: bool = True
    remove_jwt_follows_symlinks: bool = False
    period_seconds: Interval = field(default=0.0, name="jwt_read_period")


class Password(Struct, frozen=True):
    """`config` of the methods ldap, userpass and radius."""

    username: str
    password_file_path: str
    remove_password_after_reading: bool = True
    remove_password_follows_symlinks: bool = False
    period_seconds: Interval = field(default=0.0, name="password_read_period")


class Cert(Struct, frozen=True):
    """`config` of the method cert."""

    name: str = ""
    ca_cert: str = ""
    client_cert: str = ""
    client_key: str = ""
    reload: bool = False
    period_seconds: Interval = field(default=60.0, name="reload_period")


class TokenFile(Struct, frozen=True):
    """`config` of the method token_file."""

    token_file_path: str


METHODS: Final[dict[str, type[Struct]]] = {
    "approle": AppRole,
    "cert": Cert,
    "jwt": Jwt,
    "kubernetes": Kubernetes,
    "ldap": Password,
    "radius": Password,
    "token_file": TokenFile,
    "userpass": Password,
}
"""The methods whose credentials are files. Those of clouds are in `conclave.client.cloud_logins`."""


class Method(Struct, frozen=True):
    """`auto_auth.method`; its type selects the type of `config`."""

    type: str
    config: Struct
    mount_path: str = ""
    namespace: str = ""
    wrap_seconds: Annotated[float, Meta(ge=1)] = field(default=0.0, name="wrap_ttl")
    min_backoff_seconds: Interval = field(default=1.0, name="min_backoff")
    max_backoff_seconds: Interval = field(default=300.0, name="max_backoff")
    exit_on_err: bool = False


class SinkFile(Struct, frozen=True):
    """`config` of a sink."""

    path: str
    mode: Mode = Mode(0o640)
    owner: str = ""
    group: str = ""


class Sink(Struct, frozen=True):
    """`auto_auth.sink`."""

    type: Literal["file"]
    config: SinkFile
    wrap_seconds: Annotated[float, Meta(ge=1)] = field(default=0.0, name="wrap_ttl")
    dh_type: Literal["", "curve25519"] = ""
    dh_path: str = ""
    derive_key: bool = False
    aad: Verbatim = Verbatim("")
    aad_env_var: str = ""


class AutoAuth(Struct, frozen=True):
    method: Method
    sink: tuple[Sink, ...] = ()
    enable_reauth_on_new_credentials: bool = False


class Wait(Struct, frozen=True):
    """`template.wait`. Without a `max`, the longest wait is four times `min`."""

    min_seconds: float = field(default=0.0, name="min")
    max_seconds: float = field(default=0.0, name="max")


class TemplateExec(Struct, frozen=True):
    """`template.exec`."""

    command: Command = Command(())
    timeout_seconds: float = field(default=0.0, name="timeout")


class AnyTemplate(Struct, frozen=True, kw_only=True):
    """The keys of both `template` and `env_template`."""

    source: str = ""
    contents: Verbatim = Verbatim("")
    error_on_missing_key: bool = False
    left_delimiter: str = ""
    right_delimiter: str = ""
    sandbox_path: str = ""
    function_denylist: tuple[str, ...] = ()


class FileTemplate(AnyTemplate, frozen=True, kw_only=True):
    """`template`."""

    destination: str
    create_dest_dirs: bool = True
    perms: Mode | None = None
    user: str = ""
    group: str = ""
    backup: bool = False
    error_fatal: bool = True
    command: Command = Command(())
    command_timeout_seconds: float = field(default=30.0, name="command_timeout")
    exec: TemplateExec | None = None
    wait: Wait = Wait()


class EnvTemplate(AnyTemplate, frozen=True, kw_only=True):
    """`env_template "NAME"`."""

    name: str


class TemplateConfig(Struct, frozen=True):
    """`template_config`. `max_connections_per_host` has no effect, because all templates share one connection."""

    exit_on_retry_failure: bool = False
    static_seconds: Interval = field(default=STATIC_SECONDS, name="static_secret_render_interval")
    lease_renewal_threshold: Share = RENEWAL_THRESHOLD
    max_connections_per_host: int = 10


class Exec(Struct, frozen=True):
    command: Command
    restarts: Literal["always", "never"] = field(default="always", name="restart_on_secret_changes")
    restart_stop_signal: signal.Signals = signal.SIGTERM


class Persist(Struct, frozen=True):
    """`cache.persist`."""

    type: Literal["kubernetes"]
    path: str
    keep_after_import: bool = False
    exit_on_err: bool = False
    service_account_token_file: str = SERVICE_ACCOUNT_FILE


class Cache(Struct, frozen=True):
    auto_auth_mode: AutoAuthMode = field(default="false", name="use_auto_auth_token")
    disable_caching_dynamic_secrets: bool = False
    cache_static_secrets: bool = False
    refresh_seconds: Interval = field(default=10.0, name="static_secret_token_capability_refresh_interval")
    refresh_behavior: Literal["optimistic", "pessimistic"] = field(
        default="optimistic", name="static_secret_token_capability_refresh_behavior"
    )
    persist: Persist | None = None


class ApiProxy(Struct, frozen=True):
    auto_auth_mode: AutoAuthMode = field(default="false", name="use_auto_auth_token")
    prepend_configured_namespace: bool = False


class OwnApi(Struct, frozen=True):
    """`listener.agent_api`, or `listener.proxy_api`."""

    enable_quit: bool = False


class Listener(Struct, frozen=True):
    type: Literal["tcp", "unix"]
    place: Place = field(default=Place(""), name="address")
    role: Literal["default", "metrics_only"] = "default"
    require_request_header: bool = False
    max_request_bytes: int = field(default=32 << 20, name="max_request_size")
    agent_api: OwnApi = OwnApi()
    socket_mode: Mode | None = None
    socket_user: str = ""
    socket_group: str = ""
    tls_disable: bool = False
    tls_cert_file: str = ""
    tls_key_file: str = ""
    tls_client_ca_file: str = ""
    tls_require_and_verify_client_cert: bool = False
    tls_disable_client_certs: bool = False
    tls_min_version: Literal["tls10", "tls11", "tls12", "tls13"] = "tls12"
    tls_max_version: Literal["tls12", "tls13"] = "tls13"
    tls_cipher_suites: tuple[str, ...] = ()
    tls_key_exchange_preferences: tuple[str, ...] = ()


class Telemetry(Struct, frozen=True):
    metrics_prefix: str = "vault"


class Config(Struct, frozen=True):
    """The top level."""

    pid_file: str = ""
    exit_after_auth: bool = False
    log_level: Literal["trace", "debug", "info", "warn", "error"] = "info"
    log_format: Literal["standard", "json"] = "standard"
    log_file: str = ""
    log_rotate_bytes: Annotated[int, Meta(ge=0)] = 0
    log_rotate_seconds: float = field(default=0.0, name="log_rotate_duration")
    log_rotate_max_files: Annotated[int, Meta(ge=-1)] = 0
    disable_idle_connections: tuple[str, ...] = ()
    disable_keep_alives: tuple[str, ...] = ()
    vault: Vault = Vault()
    auto_auth: AutoAuth | None = None
    template: tuple[FileTemplate, ...] = ()
    env_template: tuple[EnvTemplate, ...] = ()
    template_config: TemplateConfig = TemplateConfig()
    exec: Exec | None = None
    cache: Cache | None = None
    api_proxy: ApiProxy | None = None
    listener: tuple[Listener, ...] = ()
    telemetry: Telemetry = Telemetry()

    @property
    def auto_auth_mode(self) -> AutoAuthMode:
        """The value of `use_auto_auth_token` in `api_proxy`; if that is "false" or missing, the value in `cache`."""
        choices = [block.auto_auth_mode for block in (self.api_proxy, self.cache) if block]
        return next((choice for choice in choices if choice != "false"), "false")
