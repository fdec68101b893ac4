"""Sample results of `python -m bench --peer`."""

from typing import Any

MACHINE: dict[str, Any] = {
    "cpu": "a processor",
    "cores": 2,
    "system": "Linux",
    "python": "3.11.7",
    "conclave": "0.1.0",
    "commit": "0123456789",
    "openbao": "OpenBao v2",
    "vault": "Vault v2",
    "time": "2026-01-02T03:04:05+00:00",
    "load_before": 0.5,
}


def operation(program: str, rate: float, cpu: float) -> dict[str, Any]:
    """Return one program's figures for an operation."""
    return {
        "name": "kv-v2 read",
        "program": program,
        "rate": rate,
        "rate_spread": rate / 10,
        "p50_ms": 1.0,
        "p90_ms": 2.0,
        "p99_ms": 9.0,
        "p999_ms": 12.0,
        "cpu_microseconds": cpu,
        "node_cpu_microseconds": [cpu * 0.7, cpu * 0.2, cpu * 0.1],
        "written_bytes": 8192.0,
    }


OPERATIONS = [operation("conclave", 8000, 100), operation("vault", 500, 1800), operation("openbao", 1000, 900)]
