"""The records of a client without a usable token are small, whatever it sends."""

import pytest

from conclave.core.audit.bounds import DATA_BYTES_MAX
from conclave.core.audit.broker import AuditBroker
from conclave.sdk.messages import AuditedHeader
from tests.core.request.test_request_audit import Log, logged_in
from tests.support.fakes import data_of, on_real_loop, started_vault

LONG = "a" * 60_000
LOGIN = "auth/userpass/login/bob"
REQUESTS = {
    "a list": (LOGIN, {"k": ["a"] * 100_000}, {}),
    "a short list": (LOGIN, {"k": [""] * 500}, {}),
    "many keys": (LOGIN, {f"k{number}": 1 for number in range(20_000)}, {}),
    "long keys of a login": (LOGIN, {"password": "first", LONG: 1, LONG + "b": 2}, {}),
    "a long key": ("secret/data/a", {"data": {LONG: 1}}, {}),
    "a field in clear": (LOGIN, {"clear": LONG, "accessor": LONG}, {}),
    "a large body": ("nowhere", {"k": "a" * (3 << 20)}, {}),
    "a path": (f"auth/userpass/login/{LONG}", {"password": "x"}, {}),
    "a path in an error": (f"auth/userpass/login/{LONG}", None, {}),
    "a query": ("sys/internal/ui/mounts", None, {"query": {LONG: "a"}}),
    "a large response": ("sys/internal/specs/openapi", None, {}),
    "a reason": ("secret/data/a", None, {"approval_reason": LONG}),
    "a header": ("secret/data/a", None, {"headers": {"user-agent": AuditedHeader([LONG], False)}}),
    "many headers": ("secret/data/a", None, {"headers": {"x-ticket": AuditedHeader(["a"] * 5000, True)}}),
}


@pytest.mark.parametrize("options", [{}, {"log_raw": "true"}, {"format": "jsonx", "hmac_accessor": "false"}], ids=str)
@on_real_loop
async def test_nothing_that_a_stranger_sends_makes_a_large_record(tmp_path, options):
    async with started_vault() as fake:
        await logged_in(fake, "bob")
        await fake.write("sys/auth/userpass/tune", {"audit_non_hmac_request_keys": ["clear"]})
        await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "log"), **options}})
        sizes = {}

        for name, (path, body, more) in REQUESTS.items():
            sent = {"token": f"hvs.{LONG}" if name == "a reason" else "", **more}
            await (fake.read(path, **sent) if body is None else fake.write(path, body, **sent))
            sizes[name] = max(map(len, (tmp_path / "log").read_bytes().splitlines()[-2:]))

    assert {name: size for name, size in sizes.items() if size > 3 * DATA_BYTES_MAX} == {}


@on_real_loop
async def test_a_long_credential_keeps_its_hash_beside_a_field_that_is_omitted(tmp_path):
    async with started_vault() as fake:
        await fake.write("sys/auth/jwt", {"type": "jwt"})
        await (log := Log(tmp_path)).enable(fake)

        await fake.write("auth/jwt/login", {LONG: 1, "jwt": "a" * 500_000}, token="")

        data = log.news()[0]["request"]["data"]
        assert data.pop("omitted_bytes") > len(LONG) - 100
        assert data == {"jwt": data_of(await fake.write("sys/audit-hash/file", {"input": "a" * 500_000}))["hash"]}


@pytest.mark.parametrize(("is_disabled", "key"), [(False, "k"), (True, "omitted_bytes")])
@on_real_loop
async def test_only_a_usable_token_gets_a_large_body_hashed(tmp_path, monkeypatch, is_disabled, key):
    hashed, hash_ahead = [], AuditBroker.hash_ahead
    monkeypatch.setattr(AuditBroker, "hash_ahead", lambda *given: hashed.append(hash_ahead(*given)))
    async with started_vault() as fake:
        bob = await logged_in(fake, "bob")
        await fake.write(f"identity/entity/id/{bob.entity_id}", {"disabled": is_disabled})
        await (log := Log(tmp_path)).enable(fake)

        await fake.write("secret/data/a", {"k": ["a"] * 20_000}, token=bob.client_token)

        assert [list(each["request"]["data"]) for each in log.news()] == [[key]] * 2
        assert len(hashed) == (not is_disabled)
