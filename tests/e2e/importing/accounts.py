"""Steps that the tests of engines with leased accounts share."""

import json

RAW = "raw_storage_endpoint = true\n"


def differences(move, path, *ignored):
    """Return the fields of the source's response that the target shows differently, with both values."""
    old, new = move.source.read(path), move.target.read(path)
    return {name: (old[name], new.get(name)) for name in old if name not in ignored and old[name] != new.get(name)}


def revoke(server, leased):
    server.write("sys/leases/revoke", lease_id=leased["lease_id"], sync=True)


def renew(server, leased, seconds):
    return server.write("sys/leases/renew", lease_id=leased["lease_id"], increment=seconds)["lease_duration"]


def stored(server, mount, path):
    """Return a record of a source that was started with `RAW`; {} if there is none."""
    response = server.send("GET", _raw_path(server, mount, path))
    return json.loads(response.json()["data"]["value"]) if response.is_success else {}


def store(server, mount, path, **fields):
    """Set fields of a record, as another version or a crash would have left them."""
    server.write(_raw_path(server, mount, path), value=json.dumps(stored(server, mount, path) | fields))


def _raw_path(server, mount, path):
    return f"sys/raw/logical/{server.read(f'sys/mounts/{mount}')['uuid']}/{path}"
