"""Every field of the MFA and OIDC routes takes any JSON value without an internal error."""

import re
from typing import Any

import pytest

from conclave.engines.identity.engine import Identity
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InternalError
from tests.clients import client, is_done, rejection
from tests.engines.identity.company import Company

VALUES: list[Any] = [
    "",
    " ",
    "/",
    "a//",
    "é\0",
    "é" * 512,
    "x" * 5000,
    0,
    -1,
    2**63 - 1,
    1.5,
    True,
    [],
    [None],
    ["/"],
    {},
]


def test_odd_values_are_accepted_or_rejected(company: Company) -> None:
    method = company.put("identity/mfa/method/totp", issuer="Corp", qr_size=0)["method_id"]
    company.put("identity/mfa/login-enforcement/x", mfa_method_ids=method, auth_method_types="userpass")
    company.put("identity/oidc/key/x", algorithm="EdDSA", allowed_client_ids="*")
    company.put("identity/oidc/role/x", key="x")
    company.put("identity/oidc/client/x", key="x")
    requests = [
        ("identity/" + re.sub(r"\{\w+\}", "x", declared.pattern.replace("{method_id}", method)), {name: value})
        for declared in Identity.declarations()
        if declared.pattern.startswith(("mfa/", "oidc/")) and declared.operation is Operation.UPDATE and declared.fields
        for name in declared.fields.__struct_encode_fields__
        for value in VALUES
    ]

    assert len(requests) > 1000
    assert [request for request in requests if isinstance(company.vault.write(*request), InternalError)] == []


@pytest.mark.parametrize("path", ["identity/entity/name/", "identity/group/name/"])
def test_an_empty_name_is_not_found_and_cannot_be_written(path):
    with client() as vault:
        assert rejection(vault.read(path)) == "NotFound"
        assert rejection(vault.write(path)) == "InvalidRequest: missing name"
        assert is_done(vault.delete(path))
