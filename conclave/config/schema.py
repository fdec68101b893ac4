"""The server's configuration: every key as a field, with its unit and default.

The keys are Vault's, so that its configuration files load unchanged. A field's name is its key; where a key has a unit,
the field's name ends in it (`default_lease_ttl_seconds` holds the key `default_lease_ttl`). Rules:

* An unknown key is a warning with its position: a configuration written for Vault must not keep a node down.
* An invalid value is an error with its position: a typing error must not become a default.
* A value that Vault takes and this server cannot use is limited, with a warning: `limits.py`.
* An empty value counts as not set, and 0 stands for the default, unless the field says `ge=0`.
* A key of Vault or OpenBao that has no effect here causes a warning: `unsupported.py`.
* Environment variables override files: `BAO_…`, then `VAULT_…`.

`reader.py` reads the keys from files. `scripts/reference.py` builds the manual's reference from the descriptions, and from
the first line of each block's docstring. An address that "may be a template" can use the functions of
`address_templates.py`.

Source: Vault's and OpenBao's documentation, "Configuration".
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, ClassVar, Final, Literal, override

from msgspec import Meta, Struct, field

from conclave.config.seals import Seal

SNAPSHOT_INTERVAL_SECONDS: Final = 24 * 3600.0
SNAPSHOT_INTERVAL_SECONDS_MAX: Final = 366 * 24 * 3600
SNAPSHOTS_RETAINED_MAX: Final = 10_000
LEASE_TTL_SECONDS: Final = 768 * 3600
"""Vault's default and longest lease: 32 days."""
REQUEST_BYTES_MAX: Final = 32 << 20
"""Vault's bound on a request's body: 32 MiB."""
REQUEST_SECONDS_MAX: Final = 90
PERFORMANCE_MULTIPLIER_MAX: Final = 10
TLS_RELOAD_SECONDS: Final = 30.0
TLS_RELOAD_SECONDS_MIN: Final = 5
HOPS_MAX: Final = 100
"""More proxies than any request passes."""
WORKERS_MAX: Final = 32
"""Beyond this, the main process is the limit; each worker also takes a reader slot of LMDB."""
LOG_FILES_MAX: Final = 10_000
PROMETHEUS_SECONDS: Final = 24 * 3600.0
SECONDS_MAX: Final = 100 * 366 * 24 * 3600
"""No duration is longer than a hundred years."""
CEREMONIES: Final = {
    "rekey": "disable_unauthed_rekey_endpoints",
    "generate-root": "disable_unauthed_generate_root_endpoints",
}
"""The operations that take key shares, by their names in `enable_unauthenticated_access`. Each value is the listener's key
that overrides that setting."""

type LogLevel = Literal["trace", "debug", "info", "warn", "error"]
type LogFormat = Literal["standard", "json"]
type TlsVersion = Literal["tls12", "tls13"]
HeaderTable = Mapping[str, Mapping[str, str]]
"""Names and values of headers, by "default", "2xx" or "404"."""


class RetryJoin(Struct, frozen=True):
    """One node of a cluster to be joined; all of them are tried in turn until one responds."""

    leader_api_addr: Annotated[str, Meta(description="API address of a node of the cluster.")]
    leader_ca_cert_file: Annotated[str, Meta(description="PEM file of the CA that signed that node's certificate.")] = (
        ""
    )
    leader_ca_cert: Annotated[str, Meta(description="That CA, as PEM text.")] = ""
    leader_client_cert_file: Annotated[str, Meta(description="PEM file of a client certificate for that API.")] = ""
    leader_client_cert: Annotated[str, Meta(description="That certificate, as PEM text.")] = ""
    leader_client_key_file: Annotated[str, Meta(description="PEM file of the client certificate's key.")] = ""
    leader_client_key: Annotated[str, Meta(description="That key, as PEM text.")] = ""
    leader_tls_servername: Annotated[str, Meta(description="The name to expect in the node's certificate.")] = ""


class Storage(Struct, frozen=True):
    """A `storage` block. Use its attributes and properties instead of testing its class.

    Attributes:
        name: its label, also shown by sys/seal-status.
        is_durable: its data outlasts the process; its state is in LMDB, which workers can share.
        takes_joins: nodes become members by joining, and have votes.
    """

    name: ClassVar[str]
    is_durable: ClassVar[bool] = True
    takes_joins: ClassVar[bool] = False

    @property
    def data_directory(self) -> Path | None:
        """The directory with this node's own log and state; None if it keeps none."""
        return None

    @property
    def has_peers(self) -> bool:
        """Whether this node connects to others, and so needs a cluster port."""
        return False

    @property
    def is_ha(self) -> bool:
        """Whether clients see this node as part of a cluster."""
        return self.has_peers or self.takes_joins

    @property
    def join_through(self) -> tuple[RetryJoin, ...]:
        """The nodes that this one contacts by itself."""
        return ()


class RaftStorage(Storage, frozen=True):
    """`storage "raft"`: this node's part of the replicated log and state, in a directory of its own."""

    name: ClassVar[str] = "raft"
    takes_joins: ClassVar[bool] = True

    path: Annotated[str, Meta(description="The data directory: created with mode 0700, files 0600.")]
    node_id: Annotated[str, Meta(description="This node's name in the cluster; generated once if not given.")] = ""
    performance_multiplier: Annotated[
        int,
        Meta(
            ge=0,
            le=PERFORMANCE_MULTIPLIER_MAX,
            description="Multiplies Raft's timeouts, such as that of elections; 0 means 1.",
        ),
    ] = 0
    retry_join: Annotated[
        tuple[RetryJoin, ...],
        Meta(
            description="Nodes of the cluster. A new node joins through one; a member that has lost its peers queries them."
        ),
    ] = ()
    retry_join_as_non_voter: Annotated[bool, Meta(description="Join without a vote.")] = False
    confirm_reads: Annotated[
        bool,
        Meta(
            description="Confirm every read with a majority, so that paused machines serve no "
            "[stale reads](clocks.md#stale-reads). Set it on all nodes."
        ),
    ] = False

    @property
    @override
    def data_directory(self) -> Path:
        return Path(self.path)

    @property
    @override
    def has_peers(self) -> bool:
        return True

    @property
    @override
    def join_through(self) -> tuple[RetryJoin, ...]:
        return self.retry_join


class FileStorage(Storage, frozen=True):
    """`storage "file"`: a node on its own. Its directory has the same layout as with `storage "raft"`."""

    name: ClassVar[str] = "file"

    path: Annotated[str, Meta(description="The data directory: created with mode 0700, files 0600.")]

    @property
    @override
    def data_directory(self) -> Path:
        return Path(self.path)


class ExternalStorage(Storage, frozen=True, kw_only=True):
    """The keys that every external store has."""

    ha_enabled: Annotated[bool, Meta(description="Connect to the other nodes; needed for more than one.")] = False
    node_id: Annotated[str, Meta(description="This node's name; by default its cluster address.")] = ""
    cache_path: Annotated[
        str, Meta(description="Where this node creates its disposable copy of the data; by default `TMPDIR`.")
    ] = ""
    performance_multiplier: Annotated[
        int,
        Meta(
            ge=0,
            le=PERFORMANCE_MULTIPLIER_MAX,
            description="Multiplies the timeouts of the leader and the store; 0 means 1.",
        ),
    ] = 0
    confirm_reads: Annotated[
        bool,
        Meta(
            description="Confirm every read with the store, so that paused machines serve no "
            "[stale reads](clocks.md#stale-reads). Set it on all nodes."
        ),
    ] = False
    accept_data_loss: Annotated[
        int,
        Meta(
            ge=0,
            description="Gives up a store's lost writes; prefer "
            "[`operator take-over`](../guides/emergencies/store-unavailable.md#if-the-store-has-gone-back-in-time). "
            "If nodes report `lacks acknowledged writes, up to entry 812`, set 812 on every node, and restart "
            "them. Then remove the key.",
        ),
    ] = 0

    @property
    @override
    def has_peers(self) -> bool:
        return self.ha_enabled


class PostgreSqlStorage(ExternalStorage, frozen=True, kw_only=True):
    """`storage "postgresql"`: a PostgreSQL database orders and keeps the writes."""

    name: ClassVar[str] = "postgresql"

    connection_url: Annotated[
        str, Meta(description="The database, as a URL or keywords of libpq. The `PG…` variables supply what it lacks.")
    ] = ""
    table: Annotated[
        str,
        Meta(
            description="The data is in a table of this name followed by `_conclave`; by default in `conclave_store`."
        ),
    ] = ""
    skip_create_table: Annotated[bool, Meta(description="Do not create the table if it is missing.")] = False
    max_parallel: Annotated[int, Meta(ge=1, description="The most connections that this node uses at once.")] = 128
    max_idle_connections: Annotated[
        int, Meta(ge=1, description="The most connections that it keeps open for reuse.")
    ] = 4

    def __repr__(self) -> str:
        """Leave out the URL, which may have a password."""
        return f'storage "{self.name}"'


class EtcdStorage(ExternalStorage, frozen=True, kw_only=True):
    """`storage "etcd"`: an etcd cluster orders and keeps the writes."""

    name: ClassVar[str] = "etcd"

    endpoints: Annotated[
        tuple[str, ...],
        Meta(
            description="URLs of its members, with commas; by default http://127.0.0.1:2379. Overridden by `ETCD_ADDR`."
        ),
    ] = field(default=(), name="address")
    discovery_srv: Annotated[
        str,
        Meta(description="A domain whose SRV records list the members instead. Overridden by `ETCD_DISCOVERY_SRV`."),
    ] = ""
    discovery_srv_name: Annotated[
        str, Meta(description="The suffix of these records' service name. Overridden by `ETCD_DISCOVERY_SRV_NAME`.")
    ] = ""
    sync: Annotated[bool, Meta(description="Also use the addresses that the members advertise.")] = True
    etcd_api: Annotated[
        Literal["", "v3", "3", "etcd3"],
        Meta(description="The version of the API; there is only v3. Defaults to `ETCD_API`."),
    ] = ""
    key_prefix: Annotated[str, Meta(description="All keys begin with this path, followed by `//conclave/`.")] = field(
        default="/vault", name="path"
    )
    username: Annotated[
        str, Meta(description="A user with readwrite on these keys. Overridden by `ETCD_USERNAME`.")
    ] = ""
    password: Annotated[str, Meta(description="That user's password. Overridden by `ETCD_PASSWORD`.")] = ""
    tls_ca_file: Annotated[str, Meta(description="PEM file of the members' CAs; by default the system's.")] = ""
    tls_cert_file: Annotated[str, Meta(description="PEM file of a client certificate.")] = ""
    tls_key_file: Annotated[str, Meta(description="PEM file of its private key.")] = ""
    request_timeout_seconds: Annotated[
        float, Meta(le=SECONDS_MAX, description="The time limit of a call; by default 3s times performance_multiplier.")
    ] = field(default=0.0, name="request_timeout")
    compaction_interval_seconds: Annotated[
        float | None,
        Meta(
            ge=0,
            le=SECONDS_MAX,
            description="How often etcd's history is compacted; 0: never. By default 5m, if etcd holds only "
            "Conclave's keys.",
        ),
    ] = field(default=None, name="compaction_interval")
    compaction_size_bytes: Annotated[
        int,
        Meta(ge=1 << 20, description="The history is compacted earlier when this node has written this many bytes."),
    ] = field(default=16 << 20, name="compaction_size")

    def __repr__(self) -> str:
        """Leave out the password."""
        return f'storage "{self.name}"'


class InmemStorage(Storage, frozen=True):
    """`storage "inmem"`: one node without a disk; all data is lost when it stops. For trials only."""

    name: ClassVar[str] = "inmem"
    is_durable: ClassVar[bool] = False
    takes_joins: ClassVar[bool] = True


class ListenerTelemetry(Struct, frozen=True):
    """`telemetry` of a listener."""

    unauthenticated_metrics_access: Annotated[bool, Meta(description="Serve sys/metrics without a token.")] = False
    disallow_metrics: Annotated[bool, Meta(description="Do not serve sys/metrics here.")] = False
    metrics_only: Annotated[bool, Meta(description="Serve nothing but sys/metrics here.")] = False


class AnyListener(Struct, frozen=True, kw_only=True):
    """The keys that every kind of listener has."""

    max_request_size_bytes: Annotated[
        int, Meta(description="The largest body that is read; 413 above it. 0: the default; below 0: no limit.")
    ] = field(default=REQUEST_BYTES_MAX, name="max_request_size")
    max_request_duration_seconds: Annotated[
        float,
        Meta(description="The time limit of a request; default_max_request_duration if not given."),
    ] = field(default=0.0, name="max_request_duration")
    http_read_header_timeout_seconds: Annotated[
        float, Meta(le=SECONDS_MAX, description="How long a request's headers may take to arrive.")
    ] = field(default=10.0, name="http_read_header_timeout")
    http_read_timeout_seconds: Annotated[
        float,
        Meta(
            le=SECONDS_MAX, description="How long a whole request may take to arrive; 0: no limit while data arrives."
        ),
    ] = field(default=0.0, name="http_read_timeout")
    http_write_timeout_seconds: Annotated[
        float, Meta(le=SECONDS_MAX, description="How long a client may stop reading its response; 0: 5m.")
    ] = field(default=0.0, name="http_write_timeout")
    http_idle_timeout_seconds: Annotated[
        float, Meta(le=SECONDS_MAX, description="How long a connection without a request stays open.")
    ] = field(default=300.0, name="http_idle_timeout")
    disable_unauthed_rekey_endpoints: Annotated[
        bool | None, Meta(description="Require a token for sys/rekey/… here; overrides enable_unauthenticated_access.")
    ] = None
    disable_unauthed_generate_root_endpoints: Annotated[
        bool | None,
        Meta(
            description="Require a token for sys/generate-root/… here; true also covers generating DR operation tokens."
        ),
    ] = None
    disable_replication_status_endpoints: Annotated[
        bool, Meta(description="Respond with 404 to sys/replication/status and sys/replication/dr/status here.")
    ] = False
    redact_addresses: Annotated[
        bool, Meta(description="Hide the active node's addresses in sys/leader from clients without a valid token.")
    ] = False
    redact_cluster_name: Annotated[
        bool, Meta(description="Hide the cluster's name in sys/health and sys/seal-status from such clients.")
    ] = False
    redact_version: Annotated[bool, Meta(description="Hide the version and build date from such clients.")] = False
    telemetry: Annotated[ListenerTelemetry, Meta(description="Who may read metrics here.")] = ListenerTelemetry()
    custom_response_headers: Annotated[
        HeaderTable,
        Meta(
            description='Headers of each response ("default") or by status ("2xx", "404"), each a list of strings; '
            "the most specific applies. Names that begin with X-Vault- are the server's own."
        ),
    ] = field(default_factory=dict)


class Listener(AnyListener, frozen=True, kw_only=True):
    """`listener "tcp"`: one address at which the API is served. There may be several."""

    address: Annotated[
        str, Meta(description="host:port to listen on; `[::]` is every interface, IPv4 and IPv6. May be a template.")
    ] = "127.0.0.1:8200"
    cluster_address: Annotated[
        str, Meta(description="host:port for the other nodes, mutual TLS; the port after `address` if not given.")
    ] = ""
    tls_disable: Annotated[bool, Meta(description="Serve plain HTTP.")] = False
    tls_cert_file: Annotated[
        str, Meta(description="PEM file: certificate, then intermediates. Read again at SIGHUP.")
    ] = ""
    tls_key_file: Annotated[str, Meta(description="PEM file of its private key. Read again at SIGHUP.")] = ""
    tls_managed: Annotated[
        bool,
        Meta(description="The node writes and renews tls_cert_file, with the key in it, and `ca.pem` beside it."),
    ] = False
    tls_auto_reload: Annotated[
        bool, Meta(description="Read the certificate and key again when they change, without SIGHUP.")
    ] = False
    tls_auto_reload_interval_seconds: Annotated[
        float,
        Meta(ge=TLS_RELOAD_SECONDS_MIN, le=SECONDS_MAX, description="How often tls_auto_reload checks the files."),
    ] = field(default=TLS_RELOAD_SECONDS, name="tls_auto_reload_interval")
    tls_min_version: Annotated[TlsVersion, Meta(description="The oldest TLS version accepted.")] = "tls12"
    tls_max_version: Annotated[TlsVersion, Meta(description="The newest TLS version accepted.")] = "tls13"
    tls_cipher_suites: Annotated[
        tuple[str, ...],
        Meta(
            description="Cipher suites of TLS 1.2 by their names in Go, separated by commas. TLS 1.3 is not affected."
        ),
    ] = ()
    tls_prefer_server_cipher_suites: Annotated[
        bool, Meta(description="Choose by the server's order of cipher suites, not by the client's.")
    ] = False
    tls_key_exchange_preferences: Annotated[
        tuple[str, ...],
        Meta(
            description="The only key exchanges accepted: X25519, CurveP256, CurveP384 and CurveP521; with OpenSSL 3.5, "
            "also X25519MLKEM768, SecP256r1MLKEM768, SecP384r1MLKEM1024 and MLKEM1024."
        ),
    ] = ()
    tls_client_ca_file: Annotated[
        str,
        Meta(
            description="PEM file of root or intermediate CAs; clients with a certificate of another CA are rejected."
        ),
    ] = ""
    tls_require_and_verify_client_cert: Annotated[
        bool,
        Meta(description="Require a client certificate from the CAs in tls_client_ca_file, which must be set."),
    ] = False
    tls_disable_client_certs: Annotated[bool, Meta(description="Do not request client certificates.")] = False
    proxy_protocol_behavior: Annotated[
        Literal["", "use_always", "allow_authorized", "deny_unauthorized"],
        Meta(
            description="Read the client's address from a PROXY protocol header (version 1 or 2). `use_always` "
            "trusts every sender, `allow_authorized` only authorized proxies, and `deny_unauthorized` also disconnects "
            "other senders."
        ),
    ] = ""
    proxy_protocol_authorized_addrs: Annotated[
        tuple[str, ...], Meta(description="Addresses and networks of the proxies that may send a PROXY header.")
    ] = ()
    x_forwarded_for_authorized_addrs: Annotated[
        tuple[str, ...],
        Meta(description="Addresses and networks of the proxies whose X-Forwarded-For header names the client."),
    ] = ()
    x_forwarded_for_hop_skips: Annotated[
        int, Meta(ge=0, le=HOPS_MAX, description="How many addresses at the end of that header to skip.")
    ] = 0
    x_forwarded_for_reject_not_present: Annotated[
        bool, Meta(description="Reject requests without that header; else the connection's address is used.")
    ] = True
    x_forwarded_for_reject_not_authorized: Annotated[
        bool, Meta(description="Reject that header from other addresses; else it is ignored.")
    ] = True


class UnixListener(AnyListener, frozen=True, kw_only=True):
    """`listener "unix"`: a socket in the file system at which the API is served, without TLS."""

    socket_path: Annotated[str, Meta(description="Path of the socket.")] = field(
        default="/run/vault.sock", name="address"
    )
    socket_mode: Annotated[str, Meta(description='Permissions of the socket, octal: "0660".')] = ""
    socket_user: Annotated[str, Meta(description="Its owner: a name or a number.")] = ""
    socket_group: Annotated[str, Meta(description="Its group: a name or a number.")] = ""


class Telemetry(Struct, frozen=True):
    """`telemetry`: the formats of sys/metrics."""

    prometheus_retention_time_seconds: Annotated[
        float, Meta(ge=0, description="0 switches the Prometheus format of sys/metrics off.")
    ] = field(default=PROMETHEUS_SECONDS, name="prometheus_retention_time")


class Traces(Struct, frozen=True):
    """`traces`: the node sends traces to a collector. The `OTEL_` variables supply the keys that are not given."""

    endpoint: Annotated[
        str, Meta(description="The collector's URL for OTLP over HTTP; without a path, `/v1/traces` is added.")
    ] = ""
    headers: Annotated[
        Mapping[str, str],
        Meta(description="HTTP headers for each export, such as an API key. The values are never shown."),
    ] = field(default_factory=dict)
    sample_ratio: Annotated[
        float | None, Meta(description="The share of requests that are traced, from 0 to 1; by default 1.")
    ] = None
    follow_clients: Annotated[
        bool | None,
        Meta(description="Let the sampled flag in a client's `traceparent` override sample_ratio; by default true."),
    ] = None
    max_traces_per_second: Annotated[
        int, Meta(ge=1, le=100_000, description="The most traces that one process begins, whatever clients ask for.")
    ] = 200
    service_name: Annotated[str, Meta(description='The `service.name` of all spans; by default "conclave".')] = ""
    tls_ca_file: Annotated[str, Meta(description="PEM file of the collector's CAs; by default the public ones.")] = ""
    tls_cert_file: Annotated[str, Meta(description="PEM file of a client certificate.")] = ""
    tls_key_file: Annotated[str, Meta(description="PEM file of its private key.")] = ""

    def __repr__(self) -> str:
        """Leave out the headers."""
        return "traces"


class Snapshots(Struct, frozen=True):
    """`snapshots`: encrypted snapshots that this node saves automatically while it is unsealed."""

    path: Annotated[
        str, Meta(description="The directory, created with mode 0700; nothing is saved if it is not given.")
    ] = ""
    interval_seconds: Annotated[
        float, Meta(ge=1, le=SNAPSHOT_INTERVAL_SECONDS_MAX, description="The time between two snapshots.")
    ] = field(default=SNAPSHOT_INTERVAL_SECONDS, name="interval")
    retain: Annotated[int, Meta(ge=1, le=SNAPSHOTS_RETAINED_MAX, description="How many of the newest are kept.")] = 7
    allowed_paths: Annotated[
        tuple[str, ...],
        Meta(
            description="The directories that may hold "
            "[archives](../guides/operate/buckets.md#use-a-shared-directory); all nodes must share them."
        ),
    ] = ()


class Webhooks(Struct, frozen=True):
    """`webhooks`: the receivers that [webhooks](../guides/operate/webhooks.md) may call; the same on every node."""

    allowed_addresses: Annotated[
        tuple[str, ...],
        Meta(
            description="Hosts, patterns such as `*.example.com`, and networks such as `10.2.0.0/16`, each perhaps with "
            "`:PORT`. Nothing is allowed by default. Read again at SIGHUP."
        ),
    ] = ()


class AuditDevice(Struct, frozen=True):
    """`audit "TYPE" "PATH"`: an audit device. The active node creates or changes it to match this block."""

    type: str
    path: str
    description: Annotated[str, Meta(description="A comment, shown in sys/audit.")] = ""
    local: Annotated[bool, Meta(description="Only shown in sys/audit; it has no effect.")] = False
    options: Annotated[
        Mapping[str, str], Meta(description="The options of `conclave audit enable`, such as file_path.")
    ] = field(default_factory=dict)


class KubernetesRegistration(Struct, frozen=True):
    """`service_registration "kubernetes"`: the node shows its state in the labels of its pod."""

    namespace: Annotated[str, Meta(description="The pod's namespace; VAULT_K8S_NAMESPACE overrides it.")] = ""
    pod_name: Annotated[str, Meta(description="The pod's name; VAULT_K8S_POD_NAME overrides it.")] = ""


class ConsulRegistration(Struct, frozen=True):
    """`service_registration "consul"`: loads with a warning, and has no effect."""


class UserLockout(Struct, frozen=True):
    """`user_lockout "NAME"`: when failed logins lock a user. NAME is approle, ldap, userpass or, as their fallback, all."""

    lockout_threshold: Annotated[
        int, Meta(ge=1, le=1 << 32, description="Failed logins that lock a user; 0 means the fallback's value, or 5.")
    ] = 0
    lockout_duration_seconds: Annotated[
        float, Meta(description="Duration of the lockout; 0 means the fallback's value, or 15m.")
    ] = field(default=0.0, name="lockout_duration")
    lockout_counter_reset_seconds: Annotated[
        float,
        Meta(description="Time without a failure that resets the count; 0 means the fallback's value, or 15m."),
    ] = field(default=0.0, name="lockout_counter_reset")
    disable_lockout: Annotated[bool | None, Meta(description="Switch the lockout off.")] = None


class Initialize(Struct, frozen=True):
    """`initialize "NAME"`: requests that a new node sends to itself, by name. `server/self_init/` checks them."""

    name: str
    requests: tuple[tuple[str, Mapping[str, Any]], ...] = ()  # the name and the keys of each `request` block
    when: Any = True  # the condition for sending them, as written; `server/self_init/` evaluates it

    def __repr__(self) -> str:
        """Leave out the requests, which may contain passwords."""
        return f'initialize "{self.name}"'


type AnyStorage = RaftStorage | FileStorage | PostgreSqlStorage | EtcdStorage | InmemStorage


class MigrationConfig(Struct, frozen=True):
    """The file of `operator migrate`."""

    storage_source: Annotated[AnyStorage, Meta(description="The storage of the stopped cluster.")]
    storage_destination: Annotated[AnyStorage, Meta(description="An empty storage.")]
    cluster_addr: Annotated[str, Meta(description='That of the first node of a destination "raft".')] = ""


class ServerConfig(Struct, frozen=True):
    """The whole configuration of one node."""

    storage: Annotated[
        AnyStorage,
        Meta(
            description='Where data is kept: "raft", "file", "postgresql", "etcd" or "inmem"; `backend` is another name.'
        ),
    ]
    listener: Annotated[
        tuple[Listener | UnixListener, ...],
        Meta(description='Where the API is served: "tcp" and "unix", one or several.'),
    ]
    seal: Annotated[
        tuple[Seal, ...],
        Meta(
            description="How nodes are unsealed; by default with key shares. `VAULT_SEAL_TYPE` can replace the block."
        ),
    ] = ()
    telemetry: Annotated[Telemetry, Meta(description="Metrics.")] = Telemetry()
    traces: Annotated[
        Traces | None,
        Meta(
            description="Turns on [traces](../guides/operate/traces.md); needs the "
            "[extra](../guides/secrets/engines.md#install-a-driver) `traces`."
        ),
    ] = None
    snapshots: Annotated[Snapshots, Meta(description="Backups that the node saves by itself.")] = Snapshots()
    pause_jobs: Annotated[
        bool, Meta(description="For restore drills: no revocations, rotations or webhooks reach external systems.")
    ] = False
    webhooks: Annotated[Webhooks, Meta(description="The addresses that webhooks may call.")] = Webhooks()
    audit: Annotated[
        tuple[AuditDevice, ...],
        Meta(description="Audit devices; the same on every node, except for `file_path`. Read again at SIGHUP."),
    ] = ()
    user_lockout: Annotated[
        Mapping[str, UserLockout],
        Meta(
            description='When failed logins lock a user: for "all" auth methods, or for "approle", "ldap" or "userpass".'
        ),
    ] = field(default_factory=dict)
    service_registration: Annotated[
        KubernetesRegistration | ConsulRegistration | None,
        Meta(description='Where the node shows its state: "kubernetes".'),
    ] = None
    disable_user_lockout: Annotated[
        bool | None, Meta(description="Switch user lockouts off, whatever else is configured.")
    ] = None
    api_addr: Annotated[
        str,
        Meta(
            description="URL of this node's API as clients and peers reach it; from the first listener if not given. "
            "May be a template."
        ),
    ] = ""
    cluster_addr: Annotated[
        str,
        Meta(
            description="URL at which peers reach this node; by default api_addr with the next port. May be a template."
        ),
    ] = ""
    cluster_name: Annotated[str, Meta(description="A display name of the cluster; generated if not given.")] = ""
    health_version: Annotated[
        str,
        Meta(description="The version that sys/health reports, such as `2.7.2`, for clients that cannot parse ours."),
    ] = ""
    ui: Annotated[bool, Meta(description="Serve the web interface at /ui/.")] = False
    log_level: Annotated[LogLevel, Meta(description="The least important messages to log.")] = "info"
    log_format: Annotated[LogFormat, Meta(description="One readable line for each message, or one JSON object.")] = (
        "standard"
    )
    log_file: Annotated[str, Meta(description="Log to this file (0600) besides standard error.")] = ""
    log_rotate_bytes: Annotated[
        int, Meta(ge=0, le=1 << 50, description="Start a new log file when this one has grown to this size; 0: never.")
    ] = 0
    log_rotate_duration_seconds: Annotated[
        float, Meta(ge=0, le=SECONDS_MAX, description="Start a new log file after this time; 0: never.")
    ] = field(default=0.0, name="log_rotate_duration")
    log_rotate_max_files: Annotated[
        int,
        Meta(ge=-1, le=LOG_FILES_MAX, description="How many older log files are kept; 0: all of them; -1: none."),
    ] = 0
    workers: Annotated[
        str,
        Meta(
            description='Processes that serve clients: 1 to 32, or "auto" for one per usable core. Default: one per usable '
            "core, but at most one per 512 MiB of memory, and at most 8 without a CPU limit."
        ),
    ] = ""
    cache_bytes: Annotated[
        int,
        Meta(
            ge=1 << 20,
            le=1 << 50,
            description="Memory for the [caches](../guides/operate/workers.md#caches) of all processes. 0: an eighth of the "
            "memory limit, but 16 to 128 MiB for each process. Read again at SIGHUP.",
        ),
    ] = 0
    plugins: Annotated[
        tuple[str, ...],
        Meta(
            description="Installed Python packages whose engines, auth methods, database plugins and seals may be loaded; "
            "the same on every node. A plugin runs with the server's rights."
        ),
    ] = ()
    pkcs11_aliases: Annotated[
        Mapping[str, str],
        Meta(
            description="The paths of the PKCS#11 libraries that [external keys](../guides/secrets/external-keys.md) may "
            "use, by name. In `VAULT_PKCS11_ALIASES`: `NAME=PATH,NAME=PATH`."
        ),
    ] = field(default_factory=dict)
    pkcs11_namespaces: Annotated[
        tuple[str, ...],
        Meta(
            description="The namespaces that may use pkcs11_aliases, besides the root. Their administrators can lock "
            "an HSM with wrong PINs."
        ),
    ] = ()
    non_seal_keys: Annotated[
        tuple[str, ...],
        Meta(
            description="External keys that no seal has ever used. Only these may decrypt "
            "[values that look like an unseal key](security.md#external-keys)."
        ),
    ] = ()
    pid_file: Annotated[str, Meta(description="Write this process's id here, and remove it on exit.")] = ""
    default_lease_ttl_seconds: Annotated[
        float, Meta(ge=1, le=SECONDS_MAX, description="Lifetime of tokens and leases for which nothing else is set.")
    ] = field(default=LEASE_TTL_SECONDS, name="default_lease_ttl")
    max_lease_ttl_seconds: Annotated[
        float, Meta(ge=1, le=SECONDS_MAX, description="The longest lifetime that a token or lease can be renewed to.")
    ] = field(default=LEASE_TTL_SECONDS, name="max_lease_ttl")
    default_max_request_duration_seconds: Annotated[
        float, Meta(ge=1, le=SECONDS_MAX, description="The time limit of a request.")
    ] = field(default=REQUEST_SECONDS_MAX, name="default_max_request_duration")
    raw_storage_endpoint: Annotated[
        bool, Meta(description="Serve sys/raw, where stored records can be read and written in clear.")
    ] = False
    introspection_endpoint: Annotated[bool, Meta(description="Serve sys/internal/inspect.")] = False
    enable_response_header_hostname: Annotated[
        bool, Meta(description="Send this machine's name in X-Vault-Hostname with every response.")
    ] = False
    enable_response_header_raft_node_id: Annotated[
        bool, Meta(description="Send this node's id in X-Vault-Raft-Node-Id with every response.")
    ] = False
    unsafe_allow_api_audit_creation: Annotated[
        bool, Meta(description="Let sys/audit/… create audit devices, which write to files of the server's host.")
    ] = False
    enable_unauthenticated_access: Annotated[
        tuple[str, ...],
        Meta(
            description='Operations with key shares that need no token: "rekey", "generate-root". '
            "The active node's setting applies."
        ),
    ] = ()
    initialize: Annotated[
        tuple[Initialize, ...],
        Meta(description="The requests of [self-initialisation](../guides/operate/self-initialisation.md)."),
    ] = ()


def is_open(ceremony: str, listener: AnyListener, enabled: tuple[str, ...]) -> bool:
    """Tell whether a listener serves one of `CEREMONIES` without a token.

    `enabled` is the node's `enable_unauthenticated_access`. It decides unless the listener sets its own key.
    """
    is_closed = getattr(listener, CEREMONIES[ceremony])
    if is_closed is None:
        return ceremony in enabled
    return not is_closed


def listener_name(listener: Listener | UnixListener) -> str:
    """Return how messages name a listener: by its kind and address."""
    if isinstance(listener, UnixListener):
        return f'listener "unix" at {listener.socket_path}'
    return f'listener "tcp" at {listener.address}'


ENVIRONMENT: Final[Mapping[str, str]] = {
    "API_ADDR": "api_addr",
    "REDIRECT_ADDR": "api_addr",
    "ADVERTISE_ADDR": "api_addr",
    "CLUSTER_ADDR": "cluster_addr",
    "DISABLE_USER_LOCKOUT": "disable_user_lockout",
    "LOG_FORMAT": "log_format",
    "UI": "ui",
    "LOG_LEVEL": "log_level",
    "PG_CONNECTION_URL": "storage.connection_url",
    "PKCS11_ALIASES": "pkcs11_aliases",
    "PLUGINS": "plugins",
    "RAFT_NODE_ID": "storage.node_id",
    "RAFT_PATH": "storage.path",
    "RAFT_RETRY_JOIN_AS_NON_VOTER": "storage.retry_join_as_non_voter",
    "WORKERS": "workers",
}
"""Variables, without their prefix `BAO_` or `VAULT_`, and the key that each overrides. Of several for one key, the first
counts."""
ETCD_ENVIRONMENT: Final[Mapping[str, str]] = {
    "ETCD_ADDR": "address",
    "ETCD_API": "etcd_api",
    "ETCD_DISCOVERY_SRV": "discovery_srv",
    "ETCD_DISCOVERY_SRV_NAME": "discovery_srv_name",
    "ETCD_HA_ENABLED": "ha_enabled",
    "ETCD_PASSWORD": "password",
    "ETCD_USERNAME": "username",
}
"""Variables for `storage "etcd"`, and the key that each sets."""
