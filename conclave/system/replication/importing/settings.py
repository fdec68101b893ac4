"""Imports the settings of a whole Vault or OpenBao server: CORS, headers, and the rotation of the encryption key.

Each setting is imported in a `run.item` block, under its API path. If the setting is invalid, the block undoes its writes,
reports it as skipped, and swallows the error (`importing/context.py`).

If this cluster has a value that is neither the default nor the imported one, that is an *obstacle*. It is overwritten here
all the same, but only in the import's temporary state: any obstacle later fails the whole import (`target.py`).
"""

from collections.abc import Mapping
from typing import Final

from conclave.core.seal import rotation
from conclave.core.state.cluster_settings import (
    CORS_HEADERS,
    Cors,
    HeaderNames,
    Settings,
    UiHeaders,
    check_header_name,
    check_header_value,
)
from conclave.core.state.view import AREA_SETTINGS
from conclave.importing.context import Import
from conclave.sdk.importing import Record
from conclave.system.replication.importing.target import Obstacles

_CORS: Final = "sys/config/cors"
_AUDITED_HEADERS: Final = "sys/audited-headers-config/audited-headers"
_UI_HEADERS: Final = "sys/uiconfig"
KNOWN_PATHS: Final = (_CORS, _AUDITED_HEADERS, _UI_HEADERS)
"""Paths in the source's storage that are imported here, so that `leftovers.py` does not report them."""


def import_settings(run: Import, obstacles: Obstacles) -> None:
    settings = Settings(run.view.area(AREA_SETTINGS))
    if record := run.source.record(_CORS):
        with run.item(_CORS, "", record):
            _import_cors(settings, record, obstacles)
    if record := run.source.record(_AUDITED_HEADERS):
        with run.item("sys/config/auditing/request-headers", "", record):
            hashed = {name.lower(): record.child(name).flag("hmac") for name in record.fields}
            merged = _merged(settings.audited_headers.hashed, hashed, "the audited header", obstacles)
            settings.audited_headers = HeaderNames(merged, settings.audited_headers.deleted)
    if record := run.source.record(_UI_HEADERS):
        with run.item("sys/config/ui/headers", "", record):
            values = _ui_headers_of(run, record.child("headers"))
            settings.ui_headers = UiHeaders(_merged(settings.ui_headers.values, values, "the UI header", obstacles))
    if record := run.source.record("core/keyring"):
        config = record.child("RotationConfig")
        with run.item("sys/rotate/config", "", config):
            _import_rotation(run, config, obstacles)


def _import_cors(settings: Settings, record: Record, obstacles: Obstacles) -> None:
    # The fields are read even if CORS is disabled, because the report names each field that has a value and was not read.
    origins = record.texts("allowed_origins")
    headers = record.texts("allowed_headers")
    cors = Cors(
        allowed_origins=origins,
        allowed_headers=[name for name in headers if name not in CORS_HEADERS],  # Those are always allowed.
        allow_credentials=record.flag("allow_credentials"),
    )
    if not record.integer("enabled"):
        return
    for origin in origins:
        check_header_value("allowed_origins", origin)
    for name in headers:
        check_header_name(name)
    if settings.cors not in (cors, Cors()):
        obstacles.add(f"the settings in {_CORS}")
    settings.cors = cors


def _ui_headers_of(run: Import, headers: Record) -> dict[str, list[str]]:
    found = {}
    for name in headers.fields:
        with run.item(f"sys/config/ui/headers/{name}"):
            values = headers.texts(name)
            check_header_name(name)
            for value in values:
                check_header_value(name, value)
            found[name] = values
    return found


def _merged[T](own: Mapping[str, T], imported: Mapping[str, T], kind: str, obstacles: Obstacles) -> dict[str, T]:
    """Combine this cluster's headers with the imported ones. A name with different values in both is an obstacle."""
    for name, value in own.items():
        if imported.get(name, value) != value:
            obstacles.add(f"{kind} {name}")
    return {**own, **imported}


def _import_rotation(run: Import, record: Record, obstacles: Obstacles) -> None:
    default = rotation.RotationConfig()
    # The default is also the highest value that Conclave allows. In the source, 0 stands for the default.
    operations = min(record.integer("MaxOperations") or default.max_operations, default.max_operations)
    config = rotation.RotationConfig(
        enabled=not record.flag("Disabled"),
        interval_seconds=record.seconds("Interval"),
        max_operations=max(operations, rotation.OPERATIONS_MIN),
    )
    if record.integer("MaxOperations") not in (0, config.max_operations):
        text = f"max_operations becomes {config.max_operations}, the nearest value that Conclave allows"
        run.report.note("sys/rotate/config", text)
    if config != default:
        if rotation.read_config(run.view) not in (config, default):
            obstacles.add("the settings in sys/rotate/config")
        rotation.write_config(run.view, config)
