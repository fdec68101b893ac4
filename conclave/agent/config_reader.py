"""Reads the configuration of the agent or the proxy from HCL and JSON files, and checks that its blocks fit together.

A block's label may be written as its key `type`. Lists of blocks are combined from all files; otherwise the last value
applies. Keys may have any case. An unknown key causes a warning. It is an error in templates and `exec`, as in Vault. It is
also an error if it was meant to restrict a listener, because the listener would otherwise run without that restriction.

The structs of `config.py` are the schema: a field's type decides whether its value is read as a block, as a list of blocks,
or as a plain value. `kind` is always such a type. `_Reader` descends through them:

    `collect` (a body) ─▶ `_take` (one key) ─▶ `_blocks` (its blocks, however spelt) ─▶ `_block` (one) ─▶ `collect`
"""

import re
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, get_args, get_origin

from msgspec import Struct, structs

from conclave.agent import config as blocks
from conclave.agent.config import METHODS, Config
from conclave.agent.errors import AgentError
from conclave.client.cloud_logins import CLOUDS, CloudLogin, login_type
from conclave.config.address_templates import TemplateError, resolve
from conclave.config.restrictions import OF_LISTENERS, client_certificate_problem, ignored_restriction
from conclave.config.values import WrongValue, convert, is_empty
from conclave.formats.annotations import unaliased
from conclave.formats.hcl import HclError, Item, Object, parse
from conclave.formats.text import TextError, clean_value, decode_text, read_file

# The key that a block's label stands for: `sink "file" {}` means `sink { type = "file" }`.
_LABELS: Final[Mapping[type, str]] = {
    **dict.fromkeys((blocks.Method, blocks.Sink, blocks.Listener, blocks.Persist), "type"),
    blocks.EnvTemplate: "name",
}
# For each kind of block, other names of its keys: the key `sinks` of `auto_auth` is read as `sink`.
_ALIASES: Final[Mapping[type, Mapping[str, str]]] = {
    Config: {"templates": "template", "openbao": "vault"},
    blocks.AutoAuth: {"sinks": "sink"},
    blocks.SinkFile: {"uid": "owner", "gid": "group"},
    blocks.FileTemplate: {"uid": "user", "gid": "group", "function_blacklist": "function_denylist"},
    blocks.Listener: {"proxy_api": "agent_api"},
}
# In these blocks, an unknown key is an error.
_STRICT: Final = (blocks.FileTemplate, blocks.EnvTemplate, blocks.Exec)
# `use_auto_auth_token` is "true", "false" or "force". It also accepts these short forms of a boolean.
_SHORT_BOOLEANS: Final = {"1": "true", "t": "true", "0": "false", "f": "false"}
_AGENT_ONLY: Final = ("template", "env_template", "exec")
# The values that `disable_idle_connections` and `disable_keep_alives` accept.
_PARTS: Final = frozenset({"auto-auth", "caching", "proxying", "templating"})


def load(paths: Sequence[Path], overrides: Mapping[str, object], *, is_proxy: bool = False) -> tuple[Config, list[str]]:
    """Return the configuration in files or directories, and its warnings; `overrides` replaces top-level keys.

    Raises:
        AgentError: a file cannot be read or is invalid.
    """
    values, warnings = read(Config, paths, overrides)
    if is_proxy:
        for key in _AGENT_ONLY:
            ignored = values.pop(key, None)
            if ignored:
                warnings.append(f"{key} is ignored: it needs `conclave agent`")
    config = Config(**values)
    conflict = next(_conflicts(config), None)
    if conflict is not None:
        raise AgentError("; ".join([conflict, *warnings[:3]]))
    return config, warnings


def read(
    kind: type[Config], paths: Sequence[Path], overrides: Mapping[str, object]
) -> tuple[dict[str, Any], list[str]]:
    """Return the values for the fields of `kind`, and the warnings. The caller checks that the blocks fit together.

    Raises:
        AgentError: a file cannot be read or is invalid.
    """
    values: dict[str, Any] = {}
    warnings: list[str] = []
    try:
        for file in _files(paths):
            document = parse(decode_text(read_file(file), str(file)), str(file), reads_octal=True)
            _Reader(str(file), warnings).collect(kind, document.body.items, values)
        for field in structs.fields(kind):
            if field.encode_name in overrides:
                values[field.name] = convert(field, overrides[field.encode_name])
    except (HclError, TextError, WrongValue, OSError) as error:
        raise AgentError(str(error)) from error
    return values, warnings


def _files(paths: Sequence[Path]) -> Iterator[Path]:
    for path in paths:
        if path.is_dir():
            # Names that start with "." or "#" are left out.
            yield from sorted([*path.glob("[!.#]*.hcl"), *path.glob("[!.#]*.json")])
        else:
            yield path


class _Reader:
    """Converts the items of one file."""

    def __init__(self, source: str, warnings: list[str]) -> None:
        self._source = source
        self._warnings = warnings

    def collect(self, kind: type[Struct], items: Sequence[Item], values: dict[str, Any]) -> None:
        """Add the items to `values`, by the field names of `kind`. At the top level, it has the values of earlier files."""
        fields = {field.encode_name: field for field in structs.fields(kind)}
        aliases = _ALIASES.get(Config if issubclass(kind, Config) else kind, {})
        # `type` comes first, because a method's type determines the fields of its `config`.
        for item in sorted(items, key=lambda item: item.key.lower() != "type"):
            key = item.key.lower()
            field = fields.get(aliases.get(key, key))
            if field is None:
                self._check_ignorable(kind, item, items, fields)
                self._warnings.append(f"{self._source}:{item.line}: {item.key} is not supported and has no effect")
            elif not is_empty(item.value):
                try:
                    self._take(field, item, values)
                except WrongValue as error:
                    raise HclError(str(error), item.line, self._source) from error

    def _check_ignorable(
        self, kind: type[Struct], unknown: Item, items: Sequence[Item], fields: Mapping[str, structs.FieldInfo]
    ) -> None:
        """Raise `HclError` unless a warning is enough for an unknown key among `items`."""
        if kind in _STRICT:
            raise HclError(f"unknown key {unknown.key!r}", unknown.line, self._source)
        if issubclass(kind, Config | blocks.Listener):
            key = unknown.key.lower()
            given = {each.key.lower() for each in items}
            if error := ignored_restriction(key, unknown.value, restricting=OF_LISTENERS, known=fields, given=given):
                raise HclError(error, unknown.line, self._source)

    def _take(self, field: structs.FieldInfo, item: Item, values: dict[str, Any]) -> None:
        """Set a field in `values` from its item. A list of blocks is extended instead."""
        declared = unaliased(field.type)
        kind = next(iter(get_args(declared)), declared)  # `Sink` for `tuple[Sink, ...]`, and `Exec` for `Exec | None`
        if kind is Struct:  # the `config` of a method, whose struct depends on the method's type
            values["type"] = values.get("type", "").lower()
            kind = _method_config(values["type"])
        is_block = isinstance(kind, type) and issubclass(kind, Struct)
        if field.name == "auto_auth_mode":  # the field of `use_auto_auth_token`
            values[field.name] = convert(field, _SHORT_BOOLEANS.get(str(item.value).lower(), item.value))
        elif kind in _CONVERSIONS:  # a plain value with a syntax of its own, such as a file mode
            try:
                values[field.name] = _CONVERSIONS[kind](item.value)
            except WrongValue as error:
                raise WrongValue(f"{item.key}: {error}") from error
        elif not is_block:
            values[field.name] = convert(field, item.value)
        elif get_origin(declared) is tuple:
            values[field.name] = (*values.get(field.name, ()), *self._blocks(kind, item))
        else:
            for block in self._blocks(kind, item):
                if kind is blocks.Method and field.name in values:
                    raise WrongValue("auto_auth takes exactly one method")
                values[field.name] = block

    def _blocks(self, kind: type[Struct], item: Item) -> Iterator[Struct]:
        """Yield the blocks of an item in any of their spellings."""
        if kind is blocks.Wait and isinstance(item.value, str):  # wait = "2s:10s", or only "2s"
            pairs = zip(("min", "max"), item.value.split(":", 1), strict=False)
            yield self._block(kind, item, [Item(key, (), value, item.line) for key, value in pairs])
            return
        # A template may have a label, as in `template "name" {…}`, but that has no effect.
        labels_max = 1 if kind in _LABELS or kind is blocks.FileTemplate else 0
        for body in item.value if isinstance(item.value, list) else [item.value]:
            if not isinstance(body, Object) or len(item.labels) > labels_max:
                raise WrongValue(f"{item.key} must be a block with {'one' if kind in _LABELS else 'no'} label")
            if kind in _LABELS:
                yield from self._labelled_blocks(kind, item, body)
            else:
                yield self._block(kind, item, body.items)

    def _labelled_blocks(self, kind: type[Struct], item: Item, body: Object) -> Iterator[Struct]:
        """Yield the blocks in a body. Their label stands before the body, in it as a value, or in it as a key.

        So `listener "tcp" {…}`, `listener { type = "tcp" … }` and `"listener": {"tcp": {…}}` mean the same.
        """
        label_key = _LABELS[kind]
        # A body with nothing but blocks only wraps the real ones. `config` is a block of a method or a sink itself.
        holds_blocks = bool(body.items) and all(
            isinstance(each.value, Object | list) and each.key != "config" for each in body.items
        )
        # If the body has a value for `label_key` too, that value applies, and the label before the body is only a name.
        if item.labels and not body.get(label_key):
            yield self._block(kind, item, [Item(label_key, (), item.labels[0], item.line), *body.items])
        elif not item.labels and holds_blocks:  # JSON: {"LABEL": {…}}, or "sinks": [{"sink": {…}}]
            for inner in body.items:
                labels = inner.labels if inner.key == "sink" else (inner.key,)
                yield from self._blocks(kind, Item(item.key, labels, inner.value, inner.line))
        else:
            yield self._block(kind, item, body.items)

    def _block(self, kind: type[Struct], item: Item, items: Sequence[Item]) -> Struct:
        """Build and check one block from `items`, its body. `item` gives the key and the line for messages."""
        if kind is blocks.Method and not any(each.key == "config" and each.value for each in items):
            # Read a missing `config` as an empty one, so that it gets its defaults, and its required keys are checked.
            items = [*items, Item("config", (), Object((), item.line), item.line)]
        values: dict[str, Any] = {}
        self.collect(kind, items, values)
        for field in structs.fields(kind):
            if field.required and not values.get(field.name):
                raise WrongValue(f"{item.key}: {field.encode_name} is missing")
        block = kind(**values)
        if fault := _fault(block):
            raise WrongValue(f"{item.key}: {fault}")
        if warning := _warning(block):
            self._warnings.append(f"{self._source}:{item.line}: {warning}")
        return block


def _method_config(name: str) -> type[Struct]:
    if name in CLOUDS:
        return login_type(name)
    if name not in METHODS:
        raise WrongValue(f"the method's type {name!r} is not one of {', '.join(sorted({*METHODS, *CLOUDS}))}")
    return METHODS[name]


def _fault(block: Struct) -> str:
    """Describe a contradiction between the keys of a block; "" if there is none."""
    match block:
        case blocks.AnyTemplate() if bool(block.source) == bool(block.contents):
            return "set either source or contents"
        case CloudLogin():
            return block.fault()
        case blocks.Vault() if block.url and block.addresses:
            return "set either address or addresses"
        case blocks.Wait() if 0 < block.max_seconds < block.min_seconds:
            return "min is greater than max"
        case blocks.Method() if block.min_backoff_seconds > block.max_backoff_seconds:
            return "min_backoff is greater than max_backoff"
        case blocks.Method(config=blocks.TokenFile()) if block.wrap_seconds:
            return "token_file has no login to wrap; set wrap_ttl in the sink"
        case blocks.Sink() if bool(block.dh_type) != bool(block.dh_path):
            return "dh_type and dh_path must be set together"
        case blocks.Sink(dh_type="") if block.aad or block.aad_env_var or block.derive_key:
            return "aad, aad_env_var and derive_key need dh_type"
        case blocks.Listener(type="unix", place=""):
            return "address is missing"
        case blocks.Listener(type="tcp", tls_disable=False, tls_cert_file=""):
            return "set tls_cert_file and tls_key_file, or tls_disable"
        case blocks.Listener(tls_require_and_verify_client_cert=True):
            return client_certificate_problem(
                has_tls=bool(block.tls_cert_file) and not block.tls_disable,
                ca_file=block.tls_client_ca_file,
                is_disabled=block.tls_disable_client_certs,
            )
    return ""


def _warning(block: Struct) -> str:
    """Describe a value that Vault takes, and that does not have the effect that it names; "" if there is none."""
    match block:
        case blocks.FileTemplate() if block.command and block.exec and block.exec.command:
            return "command has no effect, because exec has one too"
        case blocks.Listener(tls_min_version="tls10" | "tls11"):
            return "tls_min_version is raised to tls12"
    return ""


def _conflicts(config: Config) -> Iterator[str]:
    """Describe the ways in which the blocks do not fit together. Users see only the first."""
    if not (config.auto_auth or config.cache or config.listener):
        yield "there is no auto_auth, cache or listener block"
    yield from _exec_conflicts(config)
    yield from _auto_auth_conflicts(config)
    yield from _proxy_conflicts(config)
    for part in {*config.disable_idle_connections, *config.disable_keep_alives} - _PARTS:
        yield f"disable_idle_connections, disable_keep_alives: {part!r} is not one of {', '.join(sorted(_PARTS))}"
    targets = [each.destination for each in config.template] + [each.name for each in config.env_template]
    for target in targets:
        if targets.count(target) > 1:
            yield f"several templates write {target}"


def _exec_conflicts(config: Config) -> Iterator[str]:
    if bool(config.exec) != bool(config.env_template):
        yield "exec and env_template must be used together"
    if config.env_template and (config.template or config.api_proxy):
        yield "env_template cannot be combined with template or api_proxy"


def _auto_auth_conflicts(config: Config) -> Iterator[str]:
    auth = config.auto_auth
    uses_token = _uses_token(config)
    if not auth:
        if uses_token or config.exit_after_auth:
            yield "templates, use_auto_auth_token and exit_after_auth need an auto_auth block"
        return
    if not (auth.sink or uses_token):
        yield "auto_auth needs a sink, a template or use_auto_auth_token"
    # The agent cannot use a wrapped token itself, and only one reader can unwrap it.
    has_one_plain_sink = len(auth.sink) == 1 and not auth.sink[0].wrap_seconds
    if auth.method.wrap_seconds and (uses_token or not has_one_plain_sink):
        yield "a method with wrap_ttl needs exactly one sink without wrap_ttl, and no template or use_auto_auth_token"


def _uses_token(config: Config) -> bool:
    """Tell whether the agent itself sends requests with the token of auto-auth."""
    has_templates = bool(config.template or config.env_template)
    caches_static = bool(config.auto_auth and config.cache and config.cache.cache_static_secrets)
    return has_templates or config.auto_auth_mode != "false" or caches_static


def _proxy_conflicts(config: Config) -> Iterator[str]:
    if config.api_proxy and not config.listener:
        yield "api_proxy needs a listener"
    if config.cache and not (config.listener or config.template or config.env_template):
        yield "cache needs a listener or a template"


def _verbatim(value: object) -> str:
    if not isinstance(value, str):
        raise WrongValue("expected a string")
    return value


def _mode(value: object) -> int:
    if isinstance(value, str) and re.fullmatch("0*[0-7]{1,4}", value.strip()):
        return int(value, 8)
    if type(value) is not int or not 0 <= value <= 0o777:
        raise WrongValue('expected a file mode like "0640"')
    return value


def _command(value: object) -> tuple[str, ...]:
    return tuple(map(_verbatim, value if isinstance(value, list) else [value]))


def _place(value: object) -> str:
    try:
        return resolve(clean_value(_verbatim(value)))
    except TemplateError as error:
        raise WrongValue(str(error)) from error


def _share(value: object) -> float:
    """Read a decimal fraction above 0 and up to 1, such as 0.9. The value 0 selects the default."""
    if str(value) in {"0", "0.0"}:
        return blocks.RENEWAL_THRESHOLD
    if not re.fullmatch(r"0?\.0*[1-9][0-9]*|1(\.0*)?", str(value)):
        raise WrongValue("expected a number above 0 and up to 1")
    return float(str(value))


def _signal(value: object) -> signal.Signals:
    try:
        return signal.Signals[str(value).strip().upper()]
    except KeyError:
        raise WrongValue('expected the name of a signal, like "SIGTERM"') from None


_CONVERSIONS: Final[Mapping[object, Callable[[object], object]]] = {
    blocks.Verbatim: _verbatim,
    blocks.Mode: _mode,
    blocks.Command: _command,
    blocks.Place: _place,
    blocks.Share: _share,
    signal.Signals: _signal,
}
