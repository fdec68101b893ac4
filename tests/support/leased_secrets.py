"""A secret with a renewable lease on a running site, from a RabbitMQ broker that accepts every request."""

from contextlib import contextmanager

from tests.support.outside import outside_server


@contextmanager
def leased_secret(site, namespace=""):
    """Yield the id of the lease, and the broker's server. `namespace` ends with a slash."""
    mount = site.name("rabbitmq")
    with outside_server(lambda asked: (200, []) if asked.method == "GET" else (204, None)) as broker:
        site.write(f"{namespace}sys/mounts/{mount}", type="rabbitmq", config={"default_lease_ttl": "1h"})
        site.write(f"{namespace}{mount}/config/connection", connection_uri=broker.address, username="a", password="b")
        site.write(f"{namespace}{mount}/roles/app", tags="management")
        yield site.api("GET", f"{namespace}{mount}/creds/app")["lease_id"], broker
