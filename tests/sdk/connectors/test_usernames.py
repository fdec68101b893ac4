"""Templates generate the same names of accounts as in Vault's engines."""

import hashlib
from base64 import b64encode
from random import Random

import pytest

from conclave.sdk.connectors.usernames import account_text
from conclave.sdk.errors import InvalidRequest

NOW_NS = 1_766_398_000_123_456_789
FIELDS = {"DisplayName": "userpass-bob", "RoleName": "app"}


def name(template: str) -> str:
    return account_text(template, FIELDS, NOW_NS, Random(1).randbytes)


def test_the_usual_template_gives_display_name_role_chance_and_time() -> None:
    made = name(
        '{{printf "v-%s-%s-%s-%s" (.DisplayName | truncate 8) (.RoleName | truncate 8) (random 20) (unix_time)'
        " | truncate 63}}"
    )

    head, role, letters, time = made.removeprefix("v-").split("-")
    assert (head, role, time) == ("userpass", "app", "1766398000")
    assert len(letters) == 20
    assert letters.isalnum()


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("{{.RoleName | uppercase}}{{.RoleName | uppercase | lowercase}}", "APPapp"),
        ('{{.DisplayName | replace "-" "_"}}', "userpass_bob"),
        ("{{.DisplayName | truncate_sha256 10}}", "us" + hashlib.sha256(b"erpass-bob").hexdigest()[:8]),
        ("{{.RoleName | truncate_sha256 10}}", "app"),
        ("{{.RoleName | sha256}}", hashlib.sha256(b"app").hexdigest()),
        ("{{.RoleName | base64}} {{.RoleName | base64 | decode_base64}}", "YXBw app"),
        ("{{.RoleName | hex}} {{.RoleName | hex | decode_hex}}", "617070 app"),
        ('{{timestamp "2006-01-02T15:04:05Z07:00"}} {{unix_time_millis}}', "2025-12-22T10:06:40Z 1766398000123"),
        ('{{glob "user*-bob" .DisplayName}}{{glob "user" .DisplayName}}', "truefalse"),
        ("{{len uuid}}", "36"),
    ],
)
def test_each_function_does_its_work(template: str, expected: str) -> None:
    assert name(template) == expected


@pytest.mark.parametrize(
    "template",
    ["{{", "{{nope}}", "{{.Rolename}}", "{{random -1}}", "{{random 1000000}}", '{{"x" | truncate 0}}',
     '{{"x" | truncate_sha256 8}}', '{{"zz" | decode_hex}}', '{{"?" | decode_base64}}', "x" * 20_000],
)  # fmt: skip
def test_a_broken_template_is_rejected(template: str) -> None:
    with pytest.raises(InvalidRequest, match="template"):
        name(template)


def test_an_engine_can_add_functions_whose_bytes_are_no_text() -> None:
    def utf16le(text: str) -> str:
        return text.encode("utf-16-le").decode(errors="surrogateescape")

    made = account_text(
        '{{"é€" | utf16le | base64}} {{"é" | utf16le | hex}}', {}, NOW_NS, Random(1).randbytes, {"utf16le": utf16le}
    )

    assert made == b64encode("é€".encode("utf-16-le")).decode() + " e900"
