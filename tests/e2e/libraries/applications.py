"""Builds and runs an example with the commands of its guide, and asks the database and the audit log what it has done."""

import os
import shutil
import subprocess
from contextlib import contextmanager

from tests.e2e.libraries.deployment import TTL_SECONDS
from tests.support.harness import WAIT_SECONDS_MAX
from tests.support.manual import DOCS, blocks_of, follow, shell_for

LANGUAGES = ("go", "java", "node")
_MARGIN_SECONDS = TTL_SECONDS // 3
_QUICK_START = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
_FOR_SHORT_TTLS = {
    "VAULT_MAX_RETRIES": "0",  # Go's client would spend three seconds on a refused request.
    "SPRING_CLOUD_VAULT_SESSION_LIFECYCLE_REFRESHBEFOREEXPIRY": f"{_MARGIN_SECONDS}s",
    "SPRING_CLOUD_VAULT_SESSION_LIFECYCLE_EXPIRYTHRESHOLD": f"{_MARGIN_SECONDS + 2}s",
    "SPRING_CLOUD_VAULT_CONFIG_LIFECYCLE_EXPIRYTHRESHOLD": f"{_MARGIN_SECONDS}s",
    "SPRING_CLOUD_VAULT_CONFIG_LIFECYCLE_MINRENEWAL": "1s",
}


def build(language, checkout):
    """Build a copy of the example, with the developer's own caches and registries."""
    results = shutil.ignore_patterns("target", "node_modules")
    shutil.copytree(DOCS.parent / "examples" / language, checkout / "examples" / language, ignore=results)
    building, _ = blocks_of(f"guides/clients/{language}.md")
    follow(building.commands, {**os.environ, "VAULT_TOKEN": ""}, cwd=checkout)


class Application:
    def __init__(self, deployment, name, process, variables):
        self.deployment, self.name, self.process, self.variables = deployment, name, process, variables

    def __repr__(self):
        return self.name

    def output(self):
        return (self.deployment.directory / f"{self.name}.out").read_text()

    def failures(self):
        return [line for line in self.output().splitlines() if "query failed" in line]

    def ask(self, columns, more=""):
        """Select from its successful queries."""
        return self.deployment.database.ask(f"SELECT {columns} FROM queries WHERE application = '{self.name}' {more}")

    def queries(self):
        return int(self.ask("count(*)"))

    def responses(self, path=None):
        return [
            each
            for each in self.deployment.responses()
            if each.get("auth", {}).get("metadata", {}).get("application") == self.name
            and path in (None, each["request"]["path"])
        ]

    def tokens_of(self, path):
        """Return the accessor for each of its successful requests."""
        return [each["auth"]["accessor"] for each in self.responses(path) if not each.get("error")]

    def stop(self):
        self.process.terminate()
        self.process.wait(WAIT_SECONDS_MAX)


@contextmanager
def running(deployment, checkout, language, name, more=""):
    """Yield an instance. `more` has commands that change its variables."""
    _, starting = blocks_of(f"guides/clients/{language}.md")
    named = {
        "PGAPPNAME": name,
        "JDK_JAVA_OPTIONS": f"{_QUICK_START} -Dspring.datasource.hikari.data-source-properties.ApplicationName={name}",
    }
    variables = deployment.variables_for(name, more) | _FOR_SHORT_TTLS | named
    command, directory = shell_for(f"exec {starting.commands}", variables), checkout / "examples" / language
    with (
        (deployment.directory / f"{name}.out").open("wb") as log,
        subprocess.Popen(command, cwd=directory, env=variables, stdout=log, stderr=log) as process,
    ):
        application = Application(deployment, name, process, variables)
        try:
            yield application
        finally:
            process.kill()
