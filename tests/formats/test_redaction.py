"""Credentials leave a message, and its other words stay."""

import pytest
from hypothesis import given
from hypothesis.strategies import text

from conclave.agent.errors import AgentError
from conclave.formats.redaction import CHARACTERS_MAX, redacted, shown_address
from conclave.sdk.errors import Unavailable


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("get http://reader:canary@host/keys: rejected", "get http://host/keys: rejected"),
        ("amqps://canary@host:5671", "amqps://host:5671"),
        ("redis://:canary@[::1]:6379/0", "redis://[::1]:6379/0"),
        ("'ldap://a:canary@one,ldap://b:canary@two'", "'ldap://one,ldap://two'"),
        ("postgres://app:ca@na'r\"y@host/db", "postgres://host/db"),
        ("https://app:can/a?r#y@host/a", "https://***@host/a"),
        ("https://app:123/canary@host/a", "https://***@host/a"),
        ("https://app:can ary@host/a is down", "https://***@host/a is down"),
        ("https://app:canary is down", "https://*** is down"),
        ("https://host/a?sig=canary&version=2&k=canary: down", "https://host/a?sig=***&version=2&k=***: down"),
        ("cannot parse app:canary@tcp(host:3306)/db", "cannot parse ***@tcp(host:3306)/db"),
        ("url 'app:c@n:a/ry@unix(/run/db)/'", "url '***@unix(/run/db)/'"),
        ("failed: app:can ary@tcp(host)/", "failed: ***@tcp(host)/"),
        ("app:canary@/db", "***@/db"),
        ("app:canary@host:1521/db", "***@host:1521/db"),
        ("host=db password=can&ary user=app", "host=db password=*** user=app"),
        (r"host=db sslpassword = 'can \' ary' user=app", "host=db sslpassword = *** user=app"),
        ("Server=db;Pwd=canary;", "Server=db;Pwd=***"),
        (r"Illegal header value b'Bearer can\nary'", "Illegal header value ***"),
        ("got Authorization: Basic YTpjYW5hcnk= twice", "got Authorization: Basic *** twice"),
        ("got authorization: bearer 0canary0", "got authorization: bearer ***"),
        (r'400: {"client_secret": "can\"ary","user":"a"}', '400: {"client_secret": "***","user":"a"}'),
        ("{'X-Vault-Token': 'canary'}", "{'X-Vault-Token': '***'}"),
        ("near \"ROLE a PASSWORD 'can''ary' VALID\"", "near \"ROLE a PASSWORD '***' VALID\""),
        ("near IDENTIFIED BY 'canary' at", "near IDENTIFIED BY '***' at"),
        ("unknown: s." + "aB3" * 8, "unknown: ***"),
        ("no token hvs." + "c" * 24, "no token ***"),
        ("expired: eyJ" + "a" * 20 + ".eyJ" + "b" * 20 + ".c-_d", "expired: ***"),
    ],
)
def test_a_credential_is_removed(message: str, expected: str) -> None:
    assert redacted(message) == expected
    assert redacted(expected) == expected


@pytest.mark.parametrize(
    "message",
    [
        "http://host: connection refused for ann@example.com",
        "https://[::1]:8200: rejected",
        "https://host:8200/v1/a does not know ann@example.com",
        "https://host/users/ann@example.com",
        "must be an address like https://host:port",
        "must have the form {{username}}:{{password}}@tcp(HOST:PORT)/",
        "postgresql://{{username}}:{{password}}@host/db?sslmode=require",
        "email:ann@example.com is not allowed",
        "cn=ann,dc=example: set generate_secret=true or token_ttl=1h",
        "the extension Basic Constraints is missing",
        "the field \"password\": must be a text; see the password 'policy'",
        "Basic authentication needs a Bearer token",
        "1 error occurred:\n\t* permission denied\n\n",
    ],
)
def test_other_words_stay(message: str) -> None:
    assert redacted(message) == message


def test_a_long_message_keeps_its_start_and_its_end() -> None:
    shown = redacted("unknown " + "a://b:canary@c " * 100_000 + "names")

    assert (shown[:8], shown[-5:], "canary" in shown) == ("unknown ", "names", False)
    assert len(shown) < CHARACTERS_MAX


@given(text("/?#@:= '\"\\%[]\n1é", max_size=6))
def test_a_shown_address_has_no_password_whatever_its_characters(odd: str) -> None:
    assert "canary" not in shown_address(f"https://app:canary{odd}canary@host/path?key=canary{odd}canary")


def test_errors_of_the_server_and_of_the_agent_lose_credentials() -> None:
    message = "cannot reach amqp://app:canary@host"

    assert Unavailable(message).messages == (str(Unavailable(message)),) == ("cannot reach amqp://host",)
    assert str(AgentError(message)) == "cannot reach amqp://host"
