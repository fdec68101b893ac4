from urllib.parse import parse_qs, unquote, urlsplit

import pytest

from conclave.cli.run.templates import VariableTemplate
from conclave.client.errors import CommandError

PASSWORD = "hunter2 +@/:?#&%é"


def rendered(text):
    return VariableTemplate(f"A={text}", []).render({"p": PASSWORD, "a-b": PASSWORD, "host": "db:1"}).text


@pytest.mark.parametrize(
    "action", ["{{.p}}", " {{- .p -}} ", "{{.p | urlquery}}", "{{urlquery .p}}", '{{index . "a-b"}}']
)
def test_a_value_in_an_address_is_escaped_once(action):
    address = urlsplit(rendered("pg://me:X@{{.host}}/shop?a=b&key=X".replace("X", action)))

    assert (unquote(address.password), parse_qs(address.query)["key"], address.port) == (PASSWORD, [PASSWORD], 1)


@pytest.mark.parametrize("text", ["X", "me:X@tcp(db)/shop", "jdbc:sqlserver://db;password=X;user=me@shop"])
def test_a_value_elsewhere_stays_as_it_is(text):
    assert rendered(text.replace("X", "{{.p}}")) == text.replace("X", PASSWORD)


def test_print_prevents_the_escaping():
    assert rendered("pg://{{print .host}}@db") == "pg://db:1@db"


@pytest.mark.parametrize(
    ("text", "message"),
    [("{{.hots}}", 'mean "host"'), ('{{index . "x"}}', 'no path sets "x"'), ("{{range .p}}{{end}}", "can't iterate")],
)
def test_a_failure_shows_no_value(text, message):
    with pytest.raises(CommandError, match=message) as raised:
        rendered(text)

    assert "hunter2" not in str(raised.value)
