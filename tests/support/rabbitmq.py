"""A RabbitMQ broker that tests start for themselves, with only its management API."""

import signal
from contextlib import contextmanager

import httpx

from tests.support.programs import program
from tests.support.servers import Server, free_port

ADMIN = ("operator", "admin-password")
CONFIG = """\
listeners.tcp = none
management.tcp.ip = 127.0.0.1
management.tcp.port = {port}
default_user = {user}
default_pass = {password}
"""


class Broker(Server):
    def boot(self, epmd_port):
        """Start the broker, which registers with Erlang's port mapper."""
        config = CONFIG.format(port=self.port, user=ADMIN[0], password=ADMIN[1])
        variables = {
            "HOME": self.directory,
            "ERL_EPMD_PORT": epmd_port,
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODENAME": "test@localhost",
            "RABBITMQ_DIST_PORT": free_port(),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1 +sbwt none -kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_CONFIG_FILE": self.write("rabbitmq.conf", config),
            "RABBITMQ_ENABLED_PLUGINS_FILE": self.write("plugins", "[rabbitmq_management].\n"),
            "RABBITMQ_MNESIA_BASE": self.directory / "data",
            "RABBITMQ_LOG_BASE": self.directory / "logs",
        }
        self.start(
            "/usr/bin/env", *(f"{name}={value}" for name, value in variables.items()), program("rabbitmq-server")
        )

    @property
    def address(self):
        return f"http://127.0.0.1:{self.port}"

    def get(self, path, login=ADMIN):
        return httpx.get(f"{self.address}/api/{path}", auth=login, trust_env=False, timeout=60)

    def stop(self, how=signal.SIGKILL):
        super().stop(how)


@contextmanager
def rabbitmq_server():
    """Yield a running broker, and remove it."""
    mapper, broker = Server("nobody"), Broker("nobody")
    try:
        mapper.start(program("epmd"), "-address", "127.0.0.1", "-port", str(mapper.port))
        broker.boot(mapper.port)
        yield broker
    finally:
        broker.remove()
        mapper.stop(signal.SIGKILL)  # it ignores SIGINT if the tests run in the background
        mapper.remove()
