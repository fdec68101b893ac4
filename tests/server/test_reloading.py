"""Each subsystem for itself, and what waits for a restart."""

from collections.abc import Awaitable, Callable

import pytest
from msgspec import structs

from conclave.config.reader import ConfigError
from conclave.config.schema import InmemStorage, Listener, ServerConfig
from conclave.sdk.errors import InvalidRequest
from conclave.server.reloading import Reloader, in_use
from tests.support.fakes import on_loop

CONFIG = ServerConfig(storage=InmemStorage(), listener=(Listener(),))


class Steps:
    """Two subsystems, of which the first can be made to fail."""

    def __init__(self) -> None:
        self.done: list[tuple[str, ServerConfig]] = []
        self.fault: Exception | None = None

    def all(self) -> dict[str, Callable[[ServerConfig], Awaitable[None]]]:
        return {"listener": self._listener, "audit": self._audit}

    async def _listener(self, config: ServerConfig) -> None:
        if self.fault is not None:
            raise self.fault
        self.done.append(("listener", config))

    async def _audit(self, config: ServerConfig) -> None:
        self.done.append(("audit", config))


@on_loop
async def test_what_fails_does_not_keep_the_rest_from_being_reloaded(caplog: pytest.LogCaptureFixture) -> None:
    steps = Steps()
    steps.fault = OSError("no such certificate")

    await Reloader(CONFIG, lambda: CONFIG, steps.all()).reload_all()

    assert steps.done == [("audit", CONFIG)]
    assert [record.__dict__["reason"] for record in caplog.records] == ["no such certificate"]


@on_loop
async def test_a_configuration_that_cannot_be_read_stays_as_it_was(caplog: pytest.LogCaptureFixture) -> None:
    steps = Steps()

    def load() -> ServerConfig:
        raise ConfigError("server.hcl:3: no value")

    await Reloader(CONFIG, load, steps.all()).reload_all()

    assert steps.done == [("listener", CONFIG), ("audit", CONFIG)]
    assert caplog.records[0].__dict__["reason"] == "server.hcl:3: no value"


@on_loop
async def test_a_mistake_in_the_configuration_takes_nothing_back_that_was_reloaded_before() -> None:
    steps, configs = Steps(), [structs.replace(CONFIG, log_level=level) for level in ("warn", "error")]

    def load() -> ServerConfig:
        if not configs:
            raise ConfigError("server.hcl:3: no value")
        return configs.pop(0)

    reloader = Reloader(CONFIG, load, steps.all())
    await reloader.reload_all()
    await reloader.reload("audit")
    steps.done.clear()
    await reloader.reload_all()

    assert [(name, config.log_level) for name, config in steps.done] == [("listener", "warn"), ("audit", "error")]


@on_loop
async def test_keys_that_wait_for_a_restart_are_named(caplog: pytest.LogCaptureFixture) -> None:
    after = structs.replace(CONFIG, cluster_name="other", log_level="warn", pid_file="pid")

    await Reloader(CONFIG, lambda: after, {}).reload_all()

    assert caplog.records[0].__dict__["keys"] == "cluster_name, pid_file"


@on_loop
async def test_one_subsystem_is_reloaded_and_an_unknown_one_is_rejected() -> None:
    steps = Steps()
    reloader = Reloader(CONFIG, lambda: CONFIG, steps.all())

    await reloader.reload("audit")
    with pytest.raises(InvalidRequest, match="'license' cannot be reloaded; these can: audit, listener, log"):
        await reloader.reload("license")
    steps.fault = OSError("no such certificate")
    with pytest.raises(InvalidRequest, match="listener cannot be reloaded: no such certificate"):
        await reloader.reload("listener")

    assert steps.done == [("audit", CONFIG)]


def test_a_reloaded_server_has_the_new_values_of_what_can_be_reloaded() -> None:
    after = structs.replace(CONFIG, cluster_name="other", max_lease_ttl_seconds=5.0)

    found = in_use(CONFIG, after)

    assert (found.cluster_name, found.max_lease_ttl_seconds) == ("", 5.0)
