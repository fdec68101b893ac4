"""Leases of a sealed namespace that expire while the primary may have a successor."""

import pytest

from conclave.sdk.errors import InvalidRequest
from tests.support.fakes import on_loop
from tests.system.replication.test_ownership import (
    _usual_pauses,  # noqa: F401  (a fixture)
    run_for,
)
from tests.system.replication.test_waiting_jobs import without_bucket

SEAL = 'seal "shamir" {\n shares = 1\n threshold = 1\n}'


async def one_time_password(site, mount, token):
    await site.write(f"{mount}/roles/r", {"key_type": "otp", "default_user": "u", "cidr_list": "10.0.0.0/8"})
    return (await site.write(f"{mount}/creds/r", {"ip": "10.0.0.1"}, token=token))["key"]


async def seal_with_expiring_leases(site):
    """Return the share, accounts and passwords of a namespace. They belong to tokens above it and in it."""
    (share,) = (await site.write("sys/namespaces/safe", {"seal": SEAL}))["key_shares"]
    await site.write("sys/namespaces/safe/unseal", {"key": share})
    await site.write("safe/sys/mounts/ssh", {"type": "ssh"})
    await site.write("safe/sys/mounts/accounts", {"type": "accounts"})
    await site.write("safe/sys/policies/acl/all", {"policy": 'path "*" { capabilities = ["create", "update"] }'})
    above = (await site.fake.write("auth/token/create", {"ttl": 2})).auth.client_token
    child = await site.fake.write("safe/auth/token/create", {"ttl": "1h", "policies": ["all"]}, token=above)
    own = await site.fake.write("safe/auth/token/create", {"ttl": 2, "policies": ["all"]})
    accounts, passwords = {(await site.write("safe/accounts/creds", {"ttl": 2}))["username"]}, []
    for token in (above, child.auth.client_token, own.auth.client_token):
        accounts.add((await site.write("safe/accounts/creds", {"ttl": 3600}, token=token))["username"])
        passwords.append(await one_time_password(site, "safe/ssh", token))
    await site.write("sys/namespaces/safe/seal")
    return share, accounts, passwords


@pytest.mark.parametrize("resumes_first", [False, True])
@on_loop
async def test_passwords_wait_for_the_unseal_and_accounts_also_for_the_resume(tmp_path, resumes_first):
    async with without_bucket(tmp_path) as (site, database):
        share, accounts, passwords = await seal_with_expiring_leases(site)
        await run_for(site, 4)
        if resumes_first:
            await site.dr("primary/resume")
            await run_for(site, 3)

        await site.write("sys/namespaces/safe/unseal", {"key": share})
        await run_for(site, 3)

        assert accounts & database == (set() if resumes_first else accounts)
        for password in passwords:
            with pytest.raises(InvalidRequest, match="OTP not found"):
                await site.write("safe/ssh/verify", {"otp": password})
        await site.dr("primary/resume")
        await run_for(site, 3)
        assert not accounts & database


@on_loop
async def test_a_sealed_namespace_holds_up_no_other(tmp_path):
    async with without_bucket(tmp_path) as (site, _):
        await seal_with_expiring_leases(site)
        await site.write("sys/mounts/ssh", {"type": "ssh"})
        token = (await site.fake.write("auth/token/create", {"ttl": 4})).auth.client_token
        password = await one_time_password(site, "ssh", token)

        await run_for(site, 7)

        with pytest.raises(InvalidRequest, match="OTP not found"):
            await site.write("ssh/verify", {"otp": password})
