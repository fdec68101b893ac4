"""Keeps the imports working that the manuals of releases document for engines. Nothing in this tree uses them."""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

MODULES = {
    "conclave.core.account_names": "conclave.sdk.connectors.usernames",
    "conclave.core.base64_text": "conclave.formats.base64_text",
    "conclave.core.bodies": "conclave.sdk.fields.bodies",
    "conclave.core.cidrs": "conclave.sdk.fields.cidrs",
    "conclave.core.clients": "conclave.sdk.auth.clients",
    "conclave.core.contract": "conclave.sdk.engine",
    "conclave.core.critical_extensions": "conclave.crypto.critical_extensions",
    "conclave.core.cron": "conclave.sdk.fields.cron",
    "conclave.core.crypto": "conclave.crypto.primitives",
    "conclave.core.directory": "conclave.sdk.connectors.ldap_client",
    "conclave.core.durations": "conclave.formats.durations",
    "conclave.core.errors": "conclave.sdk.errors",
    "conclave.core.field_marks": "conclave.sdk.fields.marks",
    "conclave.core.globs": "conclave.formats.globs",
    "conclave.core.http_calls": "conclave.sdk.connectors.http_client",
    "conclave.core.idle_fields": "conclave.sdk.fields.marks",
    "conclave.core.kubernetes_api": "conclave.sdk.connectors.kubernetes_client",
    "conclave.core.kubernetes_objects": "conclave.sdk.connectors.kubernetes_objects",
    "conclave.core.listing": "conclave.sdk.listing",
    "conclave.core.managed_keys": "conclave.sdk.fields.managed_keys",
    "conclave.core.mounts": "conclave.core.routing.mounts",
    "conclave.core.one_time_codes": "conclave.sdk.totp",
    "conclave.core.open_things": "conclave.sdk.connectors.resources",
    "conclave.core.policies": "conclave.core.policy.store",
    "conclave.core.private_keys": "conclave.crypto.private_keys",
    "conclave.core.provider_health": "conclave.sdk.auth.provider_health",
    "conclave.core.records": "conclave.sdk.records",
    "conclave.core.redirect_uris": "conclave.sdk.auth.redirect_uris",
    "conclave.core.role_templates": "conclave.sdk.fields.role_templates",
    "conclave.core.root_rotation": "conclave.sdk.fields.root_rotation",
    "conclave.core.signed_tokens": "conclave.sdk.jwt",
    "conclave.core.timestamps": "conclave.formats.timestamps",
    "conclave.core.token_fields": "conclave.sdk.auth.token_fields",
    "conclave.core.turns": "conclave.sdk.cooperative",
    "conclave.core.values": "conclave.sdk.fields.values",
    "conclave.core.yaml_text": "conclave.sdk.fields.yaml_text",
    "conclave.gotemplate": "conclave.formats.gotemplate",
    "conclave.key_wrapping": "conclave.crypto.key_wrapping",
    "conclave.methods.common": "conclave.sdk.auth.checks",
    "conclave.methods.named_roles": "conclave.sdk.auth.named_roles",
    "conclave.methods.patterns": "conclave.sdk.auth.patterns",
    "conclave.pem": "conclave.formats.pem",
    "conclave.redaction": "conclave.formats.redaction",
    "conclave.sdk.connectors.acl_client": "conclave.providers.acl_client",
    "conclave.sdk.connectors.aws": "conclave.providers.aws",
    "conclave.sdk.connectors.azure": "conclave.providers.azure",
    "conclave.sdk.connectors.google": "conclave.providers.google",
    "conclave.sdk.feature_gates": "conclave.sdk.engine.feature_gates",
    "conclave.sdk.importing.azure": "conclave.providers.azure.importing",
    "conclave.sdk.importing.google": "conclave.providers.google.importing",
    "conclave.text": "conclave.formats.text",
    "conclave.x509_reader": "conclave.formats.x509.reader",
    "conclave.x509_repair": "conclave.formats.x509.repair",
}
"""The current module for each documented one."""
_POLICY_CONSTANTS = ("CAPABILITIES", "POLICY_CHARACTERS_MAX", "QUOTED_CHARACTERS_MAX", "SECONDS_DIGITS_MAX")
_POLICY_FUNCTIONS = ("decode_text", "is_read_by_earlier_versions", "parse_time_ns")
NAMES: dict[str, dict[str, object]] = {
    "conclave.core.base64_text": {name: f"conclave.sdk.formats:{name}" for name in ("DATA_KIND", "Data")},
    "conclave.core.bodies": {"decode_object": "conclave.sdk.body_check:decode_object", "refuse_long": "reject_long"},
    "conclave.core.contract": {"Ending": "JobResult", "Open": "Resource"},
    "conclave.core.directory": {"DirectoryRefusal": "DirectoryRejection"},
    "conclave.core.durations": {
        name: f"conclave.formats.duration_fields:{name}"
        for name in ("SECONDS_KIND", "SIGNED_SECONDS_KIND", "Seconds", "SignedSeconds")
    },
    "conclave.core.field_marks": {"needed_features": "conclave._moved:needed_features"},
    "conclave.core.http_calls": {"refused": "rejected"},
    "conclave.core.idle_fields": {
        "idle": "ignored",
        "idle_fields": "conclave._moved:idle_fields",
        "idle_warnings": "conclave._moved:idle_warnings",
    },
    "conclave.core.kubernetes_api": {
        "POD_FOLDER": "POD_DIRECTORY",
        "Requirement": "conclave.sdk.connectors.kubernetes_objects:Requirement",
        "Selector": "conclave.sdk.connectors.kubernetes_objects:Selector",
        "read_object": "conclave._moved:read_object",
    },
    "conclave.core.managed_keys": {"refuse_managed_key": "reject_managed_key"},
    "conclave.core.open_things": {"OpenThings": "ResourcePool"},
    "conclave.core.policies": {name: f"conclave.core.policy.rules:{name}" for name in ("Rule", "Scalar")}
    | {name: f"conclave.core.policy.language:{name}" for name in (*_POLICY_CONSTANTS, *_POLICY_FUNCTIONS)},
    "conclave.core.root_rotation": {"refuse_schedule": "reject_schedule"},
    "conclave.core.turns": {"in_turns": "cooperatively"},
    "conclave.methods.patterns": {"any_in_turns": "any_cooperatively", "TURN_SECONDS": "STEP_SECONDS"},
    "conclave.sdk.connectors.locks": {"LOCK_SECONDS_MAX": 1.5},
    "conclave.sdk.connectors.retries": {"RETRY_SECONDS_MAX": 5.0},
    "conclave.sdk.fields.yaml_text": {"YAML_VALUES_MAX": 65_536},
    "conclave.sdk.root_credentials.credential": {
        name: f"conclave.sdk.root_credentials.schedule:{name}" for name in ("PERIOD_SECONDS_MAX", "REPLACED_MAX")
    },
}
"""The current name of each renamed member, with its module if that is another one; or an obsolete constant's value."""


class Finder:
    """An import finder and loader that returns the current module itself, so that classes keep their identity."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        """Claim a documented name, a name below a documented package, or a module with renamed members."""
        if name in _OLD_NAMES and (spec := PathFinder.find_spec(name, path)):
            if isinstance(spec.loader, SourceFileLoader):  # not in conclave.pyz, which runs no engines
                spec.loader = _Loader(name, spec.loader.path)
            return spec
        return ModuleSpec(name, self) if _current_name(name) else None  # type: ignore[arg-type]  # importlib.abc is slow to import

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let Python create a placeholder."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the placeholder; `import` returns the entry of `sys.modules`."""
        sys.modules[module.__name__] = import_module(_current_name(module.__name__))


class _Loader(SourceFileLoader):
    """Loads a module that resolves its old names when they are used (PEP 562)."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module)["__getattr__"] = self._renamed

    def _renamed(self, old: str) -> object:
        new = _OLD_NAMES[self.name].get(old)
        if new is None:
            raise AttributeError(f"module {self.name!r} has no attribute {old!r}")
        if not isinstance(new, str):
            return new
        place, _, name = new.rpartition(":")
        return getattr(import_module(place or self.name), name)


def read_object(text: str, as_type: type) -> object:
    """Return JSON or YAML as a type. The current module has a function for each type instead."""
    return import_module("msgspec").convert(import_module("conclave.sdk.fields.yaml_text").read_yaml(text), as_type)


def idle_fields(declared: type) -> list[tuple[str, str, str]]:
    """Return attribute, name and reason of each ignored field."""
    marked = import_module("conclave.sdk.fields.marks").marked_fields(declared, "ignored")
    return [(field.name, field.encode_name, reason) for field, reason in marked]


def idle_warnings(fields: object) -> list[str]:
    """Return a warning for each ignored field with a value."""
    marked = idle_fields(type(fields))
    return [f"'{name}' has no effect: {reason}" for attribute, name, reason in marked if getattr(fields, attribute)]


def needed_features(fields: object) -> list[tuple[str, object]]:
    """Return name and feature of each field that `needs` marks and the request sets."""
    marked = import_module("conclave.sdk.fields.marks").marked_fields(type(fields), "needs")
    return [
        (each.encode_name, needed)
        for each, needed in marked
        if (getattr(fields, each.name) or each.default) != each.default
    ]


def _current_name(name: str) -> str:
    package, _, child = name.rpartition(".")
    return MODULES.get(name) or (f"{MODULES[package]}.{child}" if package in MODULES else "")


_OLD_NAMES: dict[str, dict[str, object]] = {}
"""`NAMES`, by the current module."""
for _module, _names in NAMES.items():
    _OLD_NAMES.setdefault(_current_name(_module) or _module, {}).update(_names)
