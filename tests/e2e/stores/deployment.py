"""Real nodes with one storage block, and their operator."""

import contextlib
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

from tests.e2e.seals.forked import ForkedNode
from tests.support.harness import conclave, environment, wait_until

STATIC_SEAL = f'seal "static" {{\n current_key_id = "one"\n current_key = "{"ab" * 32}"\n}}\n'
ONE_SHARE = {"secret_shares": 1, "secret_threshold": 1}


def with_storage(config, block):
    """Return the text of a node's configuration with another storage block."""
    return block + re.sub(r'storage "raft" \{.*?\n\}\n', "", config, count=1, flags=re.DOTALL)


class StoreNode(ForkedNode):
    """A node whose temporary files, and so its cache, go to `temporary`."""

    def __init__(self, directory, name, block, more=""):
        self.temporary = directory / "tmp"
        self.temporary.mkdir(exist_ok=True)
        super().__init__(directory, name, {"TMPDIR": str(self.temporary)})
        self._base = with_storage(self._base, block)
        self.configure(more)

    def configure(self, seals, peers=()):
        del peers  # Nodes on a store do not join.
        super().configure(seals)

    def caches(self):
        return sorted(self.temporary.glob("conclave-cache-*"))

    def run(self, *command):
        """Run a command with this node's configuration, such as a server that does not start."""
        variables = environment(self.directory, **self.more_environment)
        arguments = conclave(*command, f"-config={self.config}")
        return subprocess.run(arguments, env=variables, capture_output=True, text=True, check=False, timeout=90)


class Deployment:
    def __init__(self, directory, block, names="abc", more=""):
        self.nodes = [StoreNode(directory, name, block, more) for name in names]
        self.key = self.token = ""

    def start(self):
        for node in self.nodes:
            node.start()

    def set_up(self):
        """Start, initialise and unseal all nodes, and mount kv at secret/."""
        self.start()
        made = self.must(self.nodes[0], "PUT", "sys/init", ONE_SHARE)
        self.key, self.token = made["keys_base64"][0], made["root_token"]
        self.unseal(*self.nodes)
        self.must(self.nodes[0], "POST", "sys/mounts/secret", {"type": "kv"})

    def unseal(self, *nodes):
        for node in nodes:
            self.must(node, "PUT", "sys/unseal", {"key": self.key})
        for node in nodes:
            wait_until(lambda node=node: node.health() in (200, 429), f"{node.name} serves")

    def restart(self):
        """Kill all nodes, and start them without local data."""
        self.stop()
        self.start()

    def must(self, node, method, path, body=None):
        """Return the response to a request that must succeed; repeat it while a busy machine has deposed the leader."""

        def response():
            status, content = node.request(method, path, body, self.token)
            assert status in (200, 204, 503), (status, content)
            return status != 503 and [content]

        return wait_until(response, f"{node.name} serves {path}")[0]

    def read(self, node, path):
        return self.must(node, "GET", path)["data"]

    def leader(self):
        return wait_until(lambda: next((node for node in self.nodes if node.health() == 200), None), "one leads")

    def standby(self):
        leader = self.leader()
        return next(node for node in self.nodes if node is not leader)

    def at_once(self, work):
        """Return what `work` gives for each node."""
        with ThreadPoolExecutor(len(self.nodes)) as threads:
            return list(threads.map(work, self.nodes))

    def logs(self):
        return "".join(node.log.read_text() for node in self.nodes if node.log.exists())

    def stop(self):
        for node in self.nodes:
            node.end()


@contextlib.contextmanager
def deployed(directory, block, names="abc", more=""):
    """Yield nodes that are not started yet; afterwards, end them and check their logs."""
    deployment = Deployment(directory, block, names, more)
    try:
        yield deployment
    finally:
        deployment.stop()
    assert "Traceback" not in deployment.logs(), deployment.logs()
