"""Values with which Vault starts are limited, with a warning."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from conclave.config.reader import Loaded, load

PARTS: dict[str, Callable[[Any], Any]] = {
    "top": lambda config: config,
    "storage": lambda config: config.storage,
    "listener": lambda config: config.listener[0],
}


def loaded(directory: Path, part: str, line: str) -> Loaded:
    lines = dict.fromkeys(PARTS, "") | {part: line}
    (directory / "a.hcl").write_text(
        f'storage "raft" {{\npath = "/d"\n{lines["storage"]}\n}}\n'
        f'listener "tcp" {{\ntls_disable = true\n{lines["listener"]}\n}}\n{lines["top"]}'
    )
    return load([directory], {})


@pytest.mark.parametrize(
    ("part", "line", "used"),
    [
        ("storage", "performance_multiplier = 200", 10),
        ("storage", "performance_multiplier = -1", 0),
        ("storage", 'retry_join { auto_join = "provider=aws" }', ()),
        ("top", 'default_lease_ttl = "500ms"', 1),
        ("top", 'max_lease_ttl = "1000000h"', 100 * 366 * 86400),
        ("top", "log_rotate_max_files = -5", -1),
        ("top", "log_rotate_bytes = -1", 0),
        ("top", 'api_addr = "https://a.example/vault"', "https://a.example"),
        ("top", 'cluster_addr = "tcp://a.example:8201"', "https://a.example:8201"),
        ("top", 'cluster_addr = "a.example:8201"', "https://a.example:8201"),
        ("top", 'enable_unauthenticated_access = ["rekey", "generate-operation-token"]', ("rekey",)),
        ("listener", 'tls_min_version = "tls10"', "tls12"),
        ("listener", 'http_idle_timeout = "-1s"', 300),
        ("listener", 'x_forwarded_for_authorized_addrs = "10.0.0.1:80,::1"', ("10.0.0.1", "::1")),
        ("listener", 'tls_cipher_suites = "TLS_RSA_WITH_3DES_EDE_CBC_SHA"', ()),
    ],
)
def test_a_value_that_vault_takes_is_limited(tmp_path: Path, part: str, line: str, used: Any) -> None:
    key = line.split(maxsplit=1)[0]

    found = loaded(tmp_path, part, line)

    block = PARTS[part](found.config)
    assert getattr(block, key, getattr(block, f"{key}_seconds", None)) == used
    assert len(found.warnings) == 1


def test_the_warning_has_the_place_and_both_values(tmp_path: Path) -> None:
    assert loaded(tmp_path, "storage", "performance_multiplier = 200").warnings == (
        f"{tmp_path}/a.hcl:3: performance_multiplier: 200 is not supported; using 10",
    )
