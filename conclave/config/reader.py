"""Reads configuration files and environment variables into a `ServerConfig`.

The fields of the Structs in `schema.py` define the keys; this module only knows the grammar, and the blocks with a *label*,
such as "raft" in `storage "raft" { … }`. Later files override earlier ones; listeners, audit devices and seals are combined.

An invalid value is an error, and an unknown or ineffective key causes a warning, each with file and line. The exception is
a *restriction*, a key that closes something (`restrictions.py`). Ignoring it would leave that open, so it is an error, too.

`values.py` converts single values, `formats/text.py` decodes files.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, get_args, get_origin
lazy from difflib import get_close_matches

from msgspec import NODEFAULT, Struct, structs

from conclave.config.etcd_rules import complete_etcd
from conclave.config.restrictions import OF_SERVERS, SIMILARITY_MIN, client_certificate_problem, ignored_restriction
from conclave.config.schema import (
    ENVIRONMENT,
    AuditDevice,
    ConsulRegistration,
    EtcdStorage,
    ExternalStorage,
    FileStorage,
    HeaderTable,
    Initialize,
    InmemStorage,
    KubernetesRegistration,
    Listener,
    MigrationConfig,
    PostgreSqlStorage,
    RaftStorage,
    ServerConfig,
    Storage,
    UnixListener,
    UserLockout,
    listener_name,
)
from conclave.config.seal_rules import complete_seals
from conclave.config.seals import SEALS, PluginSeal, Seal
from conclave.config.trace_rules import complete_traces
from conclave.config.unsupported import unsupported_key
from conclave.config.values import WrongValue, convert, headers, is_empty, meta_of, options, plain_type
from conclave.formats.files import is_directory
from conclave.formats.hcl import HclError, Item, Object, parse
from conclave.formats.text import (
    FILE_BYTES_MAX,
    TextError,
    clean_value,
    decode_text,
    plain_lines,
    read_file,
    variable,
    without_last_commas,
)

FILE_SUFFIXES: Final = (".hcl", ".json")
"""The files that are read from a directory."""
ENVIRONMENT_PREFIXES: Final = ("BAO_", "VAULT_")
"""Each variable can have either prefix. If both forms are set, the first counts."""
WARNINGS_MAX: Final = 50
"""Further warnings are only counted, because such a file is hardly a configuration."""

type _Kinds = Mapping[str, type[Struct]]
_BLOCKS: Final[Mapping[str, _Kinds]] = {
    "service_registration": {"kubernetes": KubernetesRegistration, "consul": ConsulRegistration},
    "storage": {
        "raft": RaftStorage,
        "file": FileStorage,
        "postgresql": PostgreSqlStorage,
        "etcd": EtcdStorage,
        "inmem": InmemStorage,
    },
    "listener": {"tcp": Listener, "unix": UnixListener},
    "seal": SEALS,
    "user_lockout": dict.fromkeys(("all", "approle", "ldap", "userpass"), UserLockout),
}
"""Blocks with a label, and the type for each label."""
_VARIABLE_BLOCKS: Final = {"RAFT": RaftStorage, "PG": PostgreSqlStorage}
"""The block whose key a variable overrides, by the first word after its prefix. All other variables are for the top level."""
_ALIASES: Final = {"backend": "storage", "ha_backend": "ha_storage"}
_BLOCK_ADDRESSES: Final = {"redirect_addr": "api_addr", "advertise_addr": "api_addr", "cluster_addr": "cluster_addr"}
"""Addresses that may also stand in `storage` or `ha_storage`, in order of precedence, each with its key at the top level.

Such an address is used only if that key is not set.
"""
_READ_LAST: Final = frozenset({"ha_storage", *(f"storage.{key}" for key in _BLOCK_ADDRESSES)})
"""Valid keys without a field in the schema. `_fields` skips them, and `finish` fills other fields from them."""
_COMBINED: Final = ("listener", "audit", "seal", "initialize")
"""Blocks that are combined from all files."""
_RESTRICTED: Final = ("", "listener.", "listener.telemetry.", "telemetry.", "user_lockout.")
"""The blocks in which a restriction is expected. In the others, a key such as `tls_min_version` is about a client."""
_MIGRATED: Final = ("storage_source", "storage_destination")
"""The two storage blocks in the file of `operator migrate`."""
_RESERVED_HEADERS: Final = "x-vault-"
_SECRETS_OF_INIT: Final = frozenset({"unseal_keys_b64", "keys_base64", "recovery_keys_b64", "root_token"})
"""Keys in the output of `operator init -format=json`, which people save beside the configuration."""
_NEEDS: Final = {
    "x_forwarded_for_hop_skips": "x_forwarded_for_authorized_addrs",
    "x_forwarded_for_reject_not_authorized": "x_forwarded_for_authorized_addrs",
    "x_forwarded_for_reject_not_present": "x_forwarded_for_authorized_addrs",
    "proxy_protocol_authorized_addrs": "proxy_protocol_behavior",
    "tls_auto_reload_interval": "tls_auto_reload",
    "retry_join_as_non_voter": "retry_join",
    "interval": "path",
    "retain": "path",
}
"""Keys that need another key."""


class ConfigError(Exception):
    """The configuration is invalid; the message has the position, the reason, and the earlier warnings."""


class Loaded(Struct, frozen=True):
    """A configuration and its warnings, one sentence with its position each."""

    config: ServerConfig
    warnings: tuple[str, ...]


def load(paths: Sequence[Path], environment: Mapping[str, str], base: ServerConfig | None = None) -> Loaded:
    """Read configuration files, or directories of them, and apply the environment.

    Args:
        paths: files, or directories, whose `.hcl` and `.json` files are read in alphabetical order.
        environment: of the process.
        base: a configuration to start from, as with `-dev`. The files are read on top of it.

    Raises:
        ConfigError: a file cannot be read, a value is invalid, or there is no storage or listener.
    """
    reader = _Reader({} if base is None else structs.asdict(base), overriding=environment)
    try:
        for file in _files(paths):
            reader.read(file)
        return Loaded(reader.finish(environment), tuple(reader.warnings()))
    except (ConfigError, HclError, TextError) as error:
        raise ConfigError("\n  ".join([str(error), *reader.warnings()])) from error
    except OSError as error:  # an unreadable directory
        raise ConfigError(f"{error.filename}: {error.strerror}") from error


def load_seal_blocks(path: Path, environment: Mapping[str, str]) -> tuple[tuple[Seal, ...], list[str]]:
    """Return the `seal` blocks of another server's configuration, and their warnings. Its other keys are not looked at.

    Raises:
        ConfigError: a file cannot be read, or a block is invalid.
    """
    reader = _Reader({}, overriding={})
    try:
        blocks = [block for file in _files([path]) for block in reader.seal_blocks(file)]
        return complete_seals(blocks, environment), list(reader.warnings())
    except (HclError, TextError, WrongValue) as error:
        raise ConfigError(str(error)) from error
    except OSError as error:  # an unreadable directory
        raise ConfigError(f"{error.filename}: {error.strerror}") from error


def load_migration(file: Path, environment: Mapping[str, str]) -> tuple[MigrationConfig, list[str]]:
    """Return the file of `operator migrate`, and its warnings.

    Raises:
        ConfigError: it cannot be read, or is invalid.
    """
    reader = _Reader({}, overriding={})
    try:
        config = reader.migration(file, environment)
        _check_migration(config)
    except (ConfigError, HclError, TextError) as error:
        raise ConfigError("\n  ".join([str(error), *reader.warnings()])) from error
    return config, list(reader.warnings())


def _files(paths: Sequence[Path]) -> Iterator[Path]:
    for path in paths:
        if not is_directory(path):
            yield path
            continue
        # Files with a leading dot or hash belong to editors or the file system.
        found = sorted(file for file in path.iterdir() if file.suffix in FILE_SUFFIXES and file.name[0] not in ".#")
        if not found:
            raise ConfigError(f"{path}: this directory has no files ending in {' or '.join(FILE_SUFFIXES)}")
        yield from found


def _text(file: Path) -> str:
    text = plain_lines(decode_text(read_file(file, FILE_BYTES_MAX), str(file)))
    return without_last_commas(text) if text.lstrip().startswith("{") else text


class _StorageBlock(NamedTuple):
    source: str
    block: Item


class _Reader:
    """Collects values of `ServerConfig` by field name, and warnings.

    It walks a file and the Structs together: `_fields` reads a block's keys, `_value` reads one key, and for a nested block,
    `_block` calls `_fields` again. Their `prefix` names the enclosing blocks without labels, such as "listener.telemetry.",
    and is "" at the top level. Only a field with a description is a key. `finish` does the work that needs all files.

    Args:
        values: those to start from.
        overriding: the environment whose `ENVIRONMENT` variables override the files, each in its block.
    """

    def __init__(self, values: dict[str, Any], *, overriding: Mapping[str, str]) -> None:
        self._values = values
        self._overriding = overriding
        self._warnings: list[str] = []
        self._warnings_count = 0
        self._source = ""  # the file that errors and warnings name
        self._storage_blocks: dict[str, _StorageBlock] = {}  # the last `storage` and `ha_storage`
        # The error about the first `seal` block with an unknown label. A plugin may provide that seal, and a later file may
        # name the plugin. So `finish` raises the error, and only if there are no plugins.
        self._unknown_seal: HclError | None = None

    def _overrides(self, kind: type[Struct]) -> dict[str, Any]:
        """Return the values of the variables for one kind of block. Those for other kinds are not looked at."""
        values: dict[str, Any] = {}
        fields = {field.encode_name: field for field in structs.fields(kind)}
        for name, target in ENVIRONMENT.items():
            key = target.rpartition(".")[2]  # "path" of "storage.path"
            if kind is not _VARIABLE_BLOCKS.get(name.partition("_")[0], ServerConfig):
                continue
            set_name, value = variable(self._overriding, *(prefix + name for prefix in ENVIRONMENT_PREFIXES))
            if not set_name or fields[key].name in values:  # Of several variables for one key, the first counts.
                continue
            try:
                values[fields[key].name] = convert(fields[key], value, partial(self._warn_at, set_name))
            except WrongValue as error:
                raise ConfigError(f"{set_name}: {error}") from error
        return values

    def _open(self, file: Path) -> Object:
        """Return the content of a file, and let later messages name that file."""
        self._source = str(file)
        return parse(_text(file), self._source).body

    def read(self, file: Path) -> None:
        """Read one file."""
        body = self._open(file)
        if any(item.key in _SECRETS_OF_INIT for item in body.items):
            self._warn(
                f"{file} contains unseal keys or a root token instead of a configuration; store it on another machine"
            )
            return
        if not body.items:
            self._warn(f"{file} is empty")
        values = self._fields(ServerConfig, body, "")
        for name in _COMBINED:
            if name in values:
                values[name] = self._values.get(name, ()) + values[name]
        self._values |= values
        # Keep the storage blocks as they are written, because `finish` takes the keys of `_READ_LAST` from them.
        given = Object(tuple(item for item in body.items if not is_empty(item.value)), body.line)
        for key in ("backend", "storage", "ha_backend", "ha_storage"):
            for block in self._blocks(given, key, labels=1):
                self._storage_blocks[_ALIASES.get(key, key)] = _StorageBlock(self._source, block)

    def seal_blocks(self, file: Path) -> tuple[Seal, ...]:
        """Read only the `seal` blocks of one file."""
        body = self._open(file)
        seals = Object(tuple(item for item in body.items if item.key == "seal"), body.line)
        blocks = tuple(self._fields(ServerConfig, seals, "").get("seal", ()))
        if self._unknown_seal is not None:
            raise self._unknown_seal
        return blocks

    def migration(self, file: Path, environment: Mapping[str, str]) -> MigrationConfig:
        """Read the file of `operator migrate`; its two blocks are `storage` blocks by other names."""
        body = self._open(file)
        others = Object(tuple(item for item in body.items if item.key not in _MIGRATED), body.line)
        values = self._fields(MigrationConfig, others, "migration.")
        for key in _MIGRATED:
            blocks = self._blocks(body, key, labels=1)
            if len(blocks) != 1:
                raise ConfigError(f"{file}: expected one {key} block, not {len(blocks)}")
            try:
                kind = self._kind("storage", blocks[0])
            except HclError as error:
                raise ConfigError(
                    f"{error}; for the data of Vault or OpenBao, use `conclave operator import`"
                ) from error
            storage = self._block(kind, blocks[0], "storage.")
            assert isinstance(storage, Storage), "the requested type"
            values[key] = self._complete_storage(_with_url(storage, environment), environment)
        (destination,) = self._blocks(body, "storage_destination", labels=1)
        values |= self._missing_addresses(values, MigrationConfig, _StorageBlock(self._source, destination))
        return MigrationConfig(**values)

    def finish(self, environment: Mapping[str, str]) -> ServerConfig:
        """Return the complete configuration.

        Raises:
            ConfigError: something is missing, or contradictory.
        """
        self._source = ""
        values = self._values | self._overrides(ServerConfig)
        if self._unknown_seal is not None and not values.get("plugins"):
            raise self._unknown_seal
        if "storage" not in values:
            raise ConfigError('there is no storage block; add `storage "raft" { path = "…" }`')
        if not values.get("listener"):
            raise ConfigError('there is no listener block; add `listener "tcp" { address = "…" }`')
        try:
            values["seal"] = complete_seals(values.get("seal", ()), environment)
        except WrongValue as error:
            raise ConfigError(str(error)) from error
        values["storage"] = self._with_ha_storage(self._complete_storage(values["storage"], environment))
        for key in ("ha_storage", "storage"):  # The first block with an address supplies it.
            if key in self._storage_blocks:
                values |= self._missing_addresses(values, ServerConfig, self._storage_blocks[key])
        if values.get("traces") is not None:
            try:
                values["traces"] = complete_traces(values["traces"], environment, self._warn)
            except WrongValue as error:
                raise ConfigError(f"traces: {error}") from error
        config = ServerConfig(**values)
        _check(config)
        return config

    def _missing_addresses(self, values: Mapping[str, Any], kind: type[Struct], found: _StorageBlock) -> dict[str, str]:
        """Return the addresses that `values` lacks, as a storage block has them."""
        fields = {field.name: field for field in structs.fields(kind)}
        addresses: dict[str, str] = {}
        for key, name in _BLOCK_ADDRESSES.items():
            if name in fields and not values.get(name) and not addresses.get(name):
                addresses[name] = self._value_in(found, key, fields[name]) or ""
        return addresses

    def _with_ha_storage(self, storage: Storage) -> Storage:
        """Enable HA if there is an `ha_storage` block. Its label does not matter: the system that it names is not used."""
        found = self._storage_blocks.get("ha_storage")
        if found is None:
            return storage
        place = f"{found.source}:{found.block.line}: {found.block.key}"
        if not isinstance(storage, ExternalStorage):
            self._warn(f'{place}: only its addresses are used; nodes cannot share a storage "{storage.name}"')
            return storage
        self._warn(f'{place}: only its addresses and ha_enabled are used; storage "{storage.name}" records the leader')
        field = next(field for field in structs.fields(ExternalStorage) if field.name == "ha_enabled")
        is_disabled = self._value_in(found, field.name, field) is False
        return storage if is_disabled else structs.replace(storage, ha_enabled=True)

    def _value_in(self, found: _StorageBlock, key: str, field: structs.FieldInfo) -> Any:
        """Return the value of a block's key, converted for a field; None if it is not set."""
        self._source = found.source
        items = [item for item in found.block.value.items if item.key == key and not is_empty(item.value)]
        return self._scalar(field, items[-1]) if items else None

    def _complete_storage(self, storage: Storage, environment: Mapping[str, str]) -> Storage:
        if not isinstance(storage, EtcdStorage):
            return storage
        try:
            return complete_etcd(storage, environment, partial(self._warn_at, 'storage "etcd"'))
        except WrongValue as error:
            raise ConfigError(f'storage "etcd": {error}') from error

    def warnings(self) -> Iterator[str]:
        """Yield the warnings in order."""
        yield from self._warnings
        if self._warnings_count > len(self._warnings):
            yield f"and {self._warnings_count - len(self._warnings)} more"

    def _fields(self, kind: type[Struct], body: Object, prefix: str) -> dict[str, Any]:
        """Return the values of one block, by field name."""
        fields = {field.encode_name: field for field in structs.fields(kind) if meta_of(field).description}
        by_key: dict[str, list[Item]] = {}
        for item in body.items:
            by_key.setdefault(_ALIASES.get(item.key, item.key), []).append(item)
        values: dict[str, Any] = {}
        for key, items in by_key.items():
            if prefix + key in _READ_LAST:
                continue
            if key not in fields:
                self._require_no_restriction(items[0], prefix, fields, by_key)
                self._warn_of(items[0], prefix, fields)
            elif not all(is_empty(item.value) for item in items):
                values[fields[key].name] = self._value(fields[key], items, prefix)
                if key in _NEEDS and _NEEDS[key] not in by_key:
                    self._warn(f"{self._place(items[0])} has no effect without {_NEEDS[key]}")
        if not prefix:  # The variables of the top level are applied by `finish`, after all files.
            return values
        return values | self._overrides(kind)

    def _value(self, field: structs.FieldInfo, items: list[Item], prefix: str) -> Any:
        """Return the value of a field from all items with its key. Of several plain values, the last one counts."""
        key = field.encode_name
        kind = plain_type(field)
        inner = f"{prefix}{key}."  # the prefix of the keys within its blocks
        body = Object(tuple(items), items[0].line)
        if key in _BLOCKS:
            spellings = dict.fromkeys(item.key for item in items)  # the key and its `_ALIASES`
            blocks = [block for spelling in spellings for block in self._blocks(body, spelling, labels=1)]
            if get_origin(kind) is Mapping:  # The field has its blocks by label, as `user_lockout` does.
                return {block.labels[0].lower(): self._labelled(key, block, inner) for block in blocks}
            return self._one_or_all(kind, key, [self._labelled(key, block, inner) for block in blocks], items)
        if key == "audit":
            return tuple(self._audit(block, inner) for block in self._blocks(body, key, labels=2))
        if key == "initialize":
            return tuple(self._initialize(block, inner) for block in self._blocks(body, key, labels=1))
        is_repeated = get_origin(kind) is tuple
        struct = get_args(kind)[0] if is_repeated else kind
        if isinstance(struct, type) and issubclass(struct, Struct):  # a block without a label
            blocks = self._without_discovery(self._blocks(body, key, labels=0), inner)
            found_blocks = [self._block(struct, block, inner) for block in blocks]
            return self._one_or_all(kind, key, found_blocks, items)
        return self._scalar(field, items[-1])

    def _without_discovery(self, blocks: Iterable[Item], prefix: str) -> list[Item]:
        """Drop each `retry_join` block that has `auto_join` instead of an address, with a warning."""
        kept = []
        for block in blocks:
            items = {item.key: item for item in block.value.items if not is_empty(item.value)}
            if block.key == "retry_join" and "auto_join" in items and "leader_api_addr" not in items:
                self._warn_of(items["auto_join"], prefix, fields=())
            else:
                kept.append(block)
        return kept

    def _blocks(self, body: Object, key: str, labels: int) -> list[Item]:
        return body.blocks(key, labels=labels, source=self._source)

    def _one_or_all(self, kind: Any, key: str, found: Sequence[Struct], items: Sequence[Item]) -> Any:
        if get_origin(kind) is tuple:
            return tuple(found)
        if len(found) != 1:
            raise HclError(f"{key}: expected one block, not {len(found)}", items[-1].line, self._source)
        return found[0]

    def _labelled(self, key: str, block: Item, prefix: str) -> Struct:
        try:
            kind = self._kind(key, block)
        except HclError as error:
            if key != "seal":
                raise
            self._unknown_seal = self._unknown_seal or error
            return self._plugin_seal(block)
        return self._block(kind, block, prefix)

    def _plugin_seal(self, block: Item) -> PluginSeal:
        # Only `disabled` is a key of every seal. The other keys are the plugin's own, so they are kept as text.
        common = Object(tuple(item for item in block.value.items if item.key == "disabled"), block.line)
        own = {item.key: _plain(item.value) for item in block.value.items if item.key != "disabled"}
        try:
            settings = options({key: value for key, value in own.items() if not is_empty(value)})
        except WrongValue as error:
            raise HclError(f'seal "{block.labels[0]}": {error}', block.line, self._source) from error
        cleaned = tuple((key, clean_value(value)) for key, value in settings.items())
        return PluginSeal(label=block.labels[0].lower(), settings=cleaned, **self._fields(Seal, common, "seal."))

    def _kind(self, key: str, block: Item) -> type[Struct]:
        kinds = _BLOCKS[key]
        label = block.labels[0].lower()
        if label not in kinds:
            known = " or ".join(f'"{name}"' for name in kinds)
            known += ", or name its package in the key plugins" if key == "seal" else ""
            raise HclError(f'{key} "{label}" is not supported: use {known}', block.line, self._source)
        return kinds[label]

    def _block(self, kind: type[Struct], block: Item, prefix: str, **from_labels: str) -> Struct:
        values = self._fields(kind, block.value, prefix) | from_labels
        names = {field.name for field in structs.fields(kind)}
        for field in structs.fields(kind):
            if field.name not in values and field.default is NODEFAULT and field.default_factory is NODEFAULT:
                raise HclError(f"{block.key}: {field.encode_name} is missing", block.line, self._source)
        return kind(**{name: value for name, value in values.items() if name in names})

    def _audit(self, block: Item, prefix: str) -> AuditDevice:
        device = self._block(AuditDevice, block, prefix, type=block.labels[0], path=block.labels[1])
        assert isinstance(device, AuditDevice), "the requested type"
        return device

    def _initialize(self, block: Item, prefix: str) -> Initialize:
        for item in block.value.items:
            if item.key not in ("request", "when"):
                self._warn_of(item, prefix, ("request", "when"))
        requests = tuple(
            (each.labels[0], each.value.plain()) for each in self._blocks(block.value, "request", labels=1)
        )
        return Initialize(block.labels[0], requests, block.value.plain().get("when", True))

    def _scalar(self, field: structs.FieldInfo, item: Item) -> Any:
        value = item.value.plain() if isinstance(item.value, Object) else item.value
        try:
            if plain_type(field) == HeaderTable:
                return self._headers(headers(_plain(value)), item)
            if plain_type(field) == Mapping[str, str]:
                return options(_plain(value))
            return convert(field, _plain(value), partial(self._warn_at, self._place(item)))
        except WrongValue as error:
            problem = str(error).removeprefix(f"{field.encode_name}: ")
            raise HclError(f"{item.key}: {problem}", item.line, self._source) from error

    def _headers(self, table: HeaderTable, item: Item) -> HeaderTable:
        """Remove empty headers, and with a warning those that are reserved for the server."""
        names = {name for lines in table.values() for name in lines}
        reserved = {name for name in names if name.startswith(_RESERVED_HEADERS)}
        for name in sorted(reserved):
            self._warn(f"{self._place(item)}: {name} is ignored: names that begin with X-Vault- are the server's own")
        allowed = {}
        for status, lines in table.items():
            allowed[status] = {name: text for name, text in lines.items() if text and name not in reserved}
        return allowed

    def _require_no_restriction(self, item: Item, prefix: str, fields: Iterable[str], given: Collection[str]) -> None:
        """Raise `HclError` if ignoring a key would leave the server less restricted than its configuration says."""
        if prefix not in _RESTRICTED:
            return
        value = _plain(item.value)
        # A key of Vault or OpenBao that this server lacks is *unsupported*. Its `silent_values` ask for what the server
        # does anyway. Any other key here is unknown, and may be a misspelt or misplaced restriction.
        unsupported = unsupported_key(prefix + item.key)
        if unsupported is None:
            error = ignored_restriction(item.key, value, restricting=OF_SERVERS, known=fields, given=given)
            if error:
                raise HclError(error, item.line, self._source)
        elif item.key in OF_SERVERS and value not in unsupported.silent_values:
            error = f"{item.key}: this restriction would not apply, so remove it: {unsupported.reason}"
            raise HclError(error, item.line, self._source)

    # -- warnings --

    def _warn_of(self, item: Item, prefix: str, fields: Iterable[str]) -> None:
        """Warn of a key without effect, unless the server already does what its value says."""
        known = unsupported_key(prefix + item.key)
        if known is not None:
            if _plain(item.value) not in known.silent_values:
                self._warn(f"{self._place(item)} has no effect: {known.reason}")
            return

        warning = f"{self._place(item)}: unknown key, ignored"
        if self._warnings_count < WARNINGS_MAX:  # Further warnings are not shown, so they need no suggestion.
            near = get_close_matches(item.key, fields, n=1, cutoff=SIMILARITY_MIN)
            if near:
                warning += f"; did you mean {near[0]}?"
        self._warn(warning)

    def _warn_at(self, place: str, text: str) -> None:
        self._warn(f"{place}: {text}")

    def _warn(self, text: str) -> None:
        self._warnings_count += 1
        if len(self._warnings) < WARNINGS_MAX:
            self._warnings.append(text)

    def _place(self, item: Item) -> str:
        return f"{self._source}:{item.line}: {item.key}"


def _plain(value: Any) -> Any:
    """Convert a value of the HCL reader to plain types."""
    if isinstance(value, Object):
        return value.plain()
    return [_plain(each) for each in value] if isinstance(value, list) else value


# -- consistency --


def _check(config: ServerConfig) -> None:
    """Check that a configuration does not contradict itself.

    Raises:
        ConfigError: it does.
    """
    if config.default_lease_ttl_seconds > config.max_lease_ttl_seconds:
        raise ConfigError("default_lease_ttl is longer than max_lease_ttl")
    audit_paths = [device.path.strip("/") for device in config.audit]
    for path in audit_paths:
        if audit_paths.count(path) > 1:
            raise ConfigError(f'there are several audit blocks with the path "{path}"')
    for listener in config.listener:
        problem = _problem(listener)
        if problem:
            raise ConfigError(f"{listener_name(listener)}: {problem}")
    managed = [each for each in config.listener if isinstance(each, Listener) and each.tls_managed]
    if len({each.tls_cert_file for each in managed}) > 1:
        raise ConfigError("all listeners with tls_managed need the same tls_cert_file")
    _check_retry_join(config.storage)


def _check_retry_join(storage: Storage) -> None:
    for target in storage.join_through:
        for name in ("leader_ca_cert", "leader_client_cert", "leader_client_key"):
            if getattr(target, name) and getattr(target, f"{name}_file"):
                raise ConfigError(f"retry_join {target.leader_api_addr}: give {name} or {name}_file, not both")


def _with_url(storage: Storage, environment: Mapping[str, str]) -> Storage:
    """Fill in a missing `connection_url`. In a migration the variable does not override, because there are two blocks."""
    if not isinstance(storage, PostgreSqlStorage) or storage.connection_url:
        return storage
    _, url = variable(environment, *(f"{prefix}PG_CONNECTION_URL" for prefix in ENVIRONMENT_PREFIXES))
    return structs.replace(storage, connection_url=url)


def _check_migration(config: MigrationConfig) -> None:
    source = config.storage_source
    destination = config.storage_destination
    for key, storage in zip(_MIGRATED, (source, destination), strict=True):
        if not storage.is_durable:
            raise ConfigError(f'{key} "{storage.name}" keeps no data')
    if directory := destination.data_directory:
        if source.data_directory and source.data_directory.resolve() == directory.resolve():
            raise ConfigError("storage_source and storage_destination have the same path")
        if destination.has_peers and not config.cluster_addr:
            raise ConfigError(f'storage_destination "{destination.name}" needs the cluster_addr of its first node')


def _problem(listener: Listener | UnixListener) -> str:
    """Return the missing or contradictory setting of a listener; "" if there is none."""
    if listener.telemetry.metrics_only and listener.telemetry.disallow_metrics:
        return "metrics_only and disallow_metrics exclude each other"
    if isinstance(listener, UnixListener):
        return ""
    if listener.tls_managed:
        if listener.tls_disable or listener.tls_key_file or Path(listener.tls_cert_file).name in ("", "ca.pem"):
            return "tls_managed needs a tls_cert_file other than ca.pem, and excludes tls_key_file and tls_disable"
    elif not listener.tls_disable and not (listener.tls_cert_file and listener.tls_key_file):
        return "set tls_cert_file and tls_key_file, or tls_disable = true"
    if listener.tls_min_version > listener.tls_max_version:
        return "tls_min_version is newer than tls_max_version"
    if listener.proxy_protocol_behavior not in ("", "use_always") and not listener.proxy_protocol_authorized_addrs:
        return f"{listener.proxy_protocol_behavior} needs proxy_protocol_authorized_addrs"
    if listener.tls_require_and_verify_client_cert:
        return client_certificate_problem(
            has_tls=not listener.tls_disable,
            ca_file=listener.tls_client_ca_file,
            is_disabled=listener.tls_disable_client_certs,
        )
    return ""
