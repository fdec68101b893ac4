"""Any value in any field of the methods cert, ldap and radius is accepted or rejected; none causes an internal error."""

from typing import Any

import pytest

from conclave.methods import REGISTRY
from conclave.sdk.errors import InternalError
from tests.clients import client
from tests.support.certificates import CA, issue

VALUES: list[Any] = [
    None,
    "",
    " ",
    "/",
    "a//b",
    "\0",
    "é{{",
    "(&)",
    "x" * 5000,
    -1,
    2**64,
    1.5,
    True,
    [""],
    [[]],
    {"a": 1},
]
VALID = {"certificate": issue("CN=Root", None, CA).pem, "host": "127.0.0.1", "secret": "shared"}


@pytest.mark.parametrize("method", ["cert", "ldap", "radius"])
def test_no_value_causes_an_internal_error(method: str) -> None:
    # Logins come before the configuration, so no provider is called.
    declarations = sorted(REGISTRY[method].declarations(), key=lambda declared: declared.authenticated)
    failed = []
    with client() as vault:
        vault.write(f"sys/auth/{method}", {"type": method})
        for declared in declarations:
            start, has_name, _ = f"auth/{method}/{declared.pattern}".partition("{")
            fields = declared.fields.__struct_fields__ if declared.fields else ()
            requests = [(start + "x" * len(has_name), {field: value}) for field in fields for value in VALUES]
            requests += [(start + name, {}) for name in VALUES if has_name and isinstance(name, str)]
            for path, body in requests:
                if isinstance(vault.ask(declared.operation, path, VALID | body), InternalError):
                    failed.append(f"{declared.operation} {path:.50} {body!s:.50}")

    assert failed == []
