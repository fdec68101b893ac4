"""Requests as curl commands, and as the policies that allow them."""

import pytest

from conclave.client.dry_run import curl_command, policy_for
from conclave.client.settings import Settings


def test_a_shown_read_has_no_method_and_no_body() -> None:
    assert curl_command("GET", "http://h/v1/a?list=true", {"X-Vault-Request": "true"}, None, Settings()) == (
        'curl -H "X-Vault-Request: true" "http://h/v1/a?list=true"'
    )


@pytest.mark.parametrize(
    ("method", "path", "url", "capabilities"),
    [
        ("GET", "secret/data/x", "http://h/v1/secret/data/x", '"read"'),
        ("GET", "secret/metadata", "http://h/v1/secret/metadata?list=true", '"list"'),
        ("PUT", "secret/data/x", "http://h/v1/secret/data/x", '"create", "update"'),
        ("PATCH", "secret/data/x", "http://h/v1/secret/data/x", '"patch"'),
        ("DELETE", "sys/audit/file", "http://h/v1/sys/audit/file", '"delete", "sudo"'),
        ("PUT", "sys/seal", "http://h/v1/sys/seal", '"create", "update", "sudo"'),
    ],
)
def test_a_policy_allows_just_the_request(method: str, path: str, url: str, capabilities: str) -> None:
    assert policy_for(method, path, url) == f'path "{path}" {{\n  capabilities = [{capabilities}]\n}}'


def test_a_shell_takes_a_shown_path_as_it_is() -> None:
    assert curl_command("GET", "http://h/v1/$(id)", {"X-Own": 'a"`b'}, None, Settings()) == (
        r'curl -H "X-Own: a\"\`b" "http://h/v1/\$(id)"'
    )


def test_a_shown_policy_names_a_path_with_quotes() -> None:
    assert policy_for("GET", 'a"b', "http://h/v1/a%22b").startswith(r'path "a\"b" {')
