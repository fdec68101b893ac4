"""Reads of a loaded snapshot: which handlers run, on which node, and their audit records."""

import json
from pathlib import Path
from typing import Any

import pytest

from conclave.sdk.engine.recovery import NOT_IN_SNAPSHOTS
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from tests.clients import auth_of, rejection
from tests.support.fakes import data_of, on_loop, on_real_loop, started_standby, started_vault
from tests.system.loaded_snapshots import Past, loaded, put, value_in
from tests.system.snapshot_files import saved


@on_loop
async def test_a_disabled_mount_is_read_and_listed() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a")
        past = await loaded(fake)

        await fake.delete("sys/mounts/secret")

        assert value_in(await past.read("secret/data/a")) == "old"
        assert data_of(await past.read("secret/metadata", list=1))["keys"] == ["a"]
        assert "secret/" in data_of(await past.read("sys/mounts"))


@on_loop
async def test_a_drill_with_paused_jobs_reads_and_recovers() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a")
        past = await loaded(fake)

        fake.vault.jobs.is_paused = True

        assert value_in(await past.read("secret/data/a")) == "old"
        assert data_of(await past.recover("secret/data/a"))["version"] == 2


@on_loop
async def test_the_recovery_of_a_mount_needs_its_path() -> None:
    async with started_vault() as fake:
        assert isinstance(await (await loaded(fake)).recover("sys/mounts/"), InvalidRequest)


@on_loop
async def test_neither_state_is_served_from_the_caches_of_the_other() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a")
        past = await loaded(fake)
        await put(fake, "new", "secret/data/a")

        assert [value_in(await each.read("secret/data/a")) for each in (fake, past) * 3] == ["new", "old"] * 3


@on_loop
async def test_a_version_expires_by_the_time_of_the_snapshot() -> None:
    async with started_vault() as fake:
        await fake.write("secret/config", {"delete_version_after": "1h"})
        await put(fake, "old", "secret/data/a")
        content = await saved(fake)
        fake.clock.advance(7200)

        assert value_in(await (await loaded(fake, content)).read("secret/data/a")) == "old"


@pytest.mark.parametrize(
    "path",
    [
        "sys/health",
        "sys/policies/password/a/generate",
        "sys/internal/ui/mounts/secret",
        "auth/token/lookup-self",
        "identity/oidc/token/a",
        "totp/code/a",
        "transit/wrapping_key",
        "transit/export/encryption-key/a",
        "pki/crl/rotate",
        "database/creds/a",
    ],
)
@on_loop
async def test_other_handlers_do_not_run(path: str) -> None:
    async with started_vault() as fake:
        for kind in ("totp", "transit", "pki", "database"):
            await fake.mount(f"{kind}/", kind)

        assert NOT_IN_SNAPSHOTS in rejection(await (await loaded(fake)).read(path))


@on_loop
async def test_the_token_must_be_valid_today_even_for_a_public_path() -> None:
    async with started_vault() as fake:
        await fake.mount("pki/", "pki")
        token = auth_of(await fake.write("auth/token/create")).client_token
        past = Past(fake, (await loaded(fake)).id, token)

        await fake.write("auth/token/revoke", {"token": token})

        assert isinstance(await past.read("pki/cert/ca"), PermissionDenied)


@on_loop
async def test_the_policies_of_today_filter_the_mounts() -> None:
    async with started_vault() as fake:
        await fake.mount("other/", "kv")
        past = await (await loaded(fake)).granted({"secret/*": "read"})
        await fake.delete("sys/mounts/secret")

        assert data_of(await past.read("sys/internal/ui/mounts"))["secret"].keys() & {"secret/", "other/"} == {
            "secret/"
        }


@on_loop
async def test_a_read_is_wrapped_on_request() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a")
        request = (await loaded(fake)).request("GET", "secret/data/a")
        request.wrap_ttl_seconds = 60

        wrapped: Any = await fake.start(request)

        assert value_in(await fake.write("sys/wrapping/unwrap", token=wrapped.wrap_info.token)) == "old"


@on_loop
async def test_a_redirect_keeps_the_snapshot() -> None:
    async with started_vault() as fake, started_standby(fake) as standby:
        request = Past(standby, "a").request("PUT", "secret/data/b", recover_source_path="c")
        request.is_forwarding_rejected = True

        redirect: Any = await standby.start(request)

        assert redirect.location.endswith("b?recover_snapshot_id=a&recover_source_path=c")


@on_real_loop
async def test_each_access_is_audited_with_the_snapshot(tmp_path: Path) -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a/x", "secret/data/a/y")
        past = await (await loaded(fake)).granted({"secret/*": "read list recover", "secret/data/b/y": "deny"})
        data_of(await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "log")}}))

        await past.read("secret/data/a/x")
        await past.recover("secret/data/b/", "secret/data/a/")

        records = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
        shown = [
            (*map(each["request"].get, ("operation", "path", "recover_source_path")), "error" in each)
            for each in records
            if each["type"] == "response" and each["request"].get("snapshot_id") == past.id
        ]
        assert sorted(shown) == [
            ("read", "secret/data/a/x", None, False),
            ("recover", "secret/data/b/", "secret/data/a/", False),
            ("recover", "secret/data/b/x", "secret/data/a/x", False),
            ("recover", "secret/data/b/y", "secret/data/a/y", True),
        ]
