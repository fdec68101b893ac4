"""The spellings of the configuration, and its errors."""

from pathlib import Path

import pytest

from conclave.agent.config import Config, Wait
from conclave.agent.config_reader import load
from conclave.agent.errors import AgentError

METHOD = 'method "kubernetes" { config = { role = "app" } }'
AUTH = "auto_auth { " + METHOD + ' sink "file" { config { path = "t" mode = 0600 } } }\n'
TEMPLATE = 'template { contents = " x " destination = "d" %s }\n'


def loaded(directory: Path, text: str, encoding: str = "utf-8") -> tuple[Config, list[str]]:
    (directory / "b.hcl").write_text(text, encoding=encoding)
    return load([directory], {})


@pytest.mark.parametrize(
    "text",
    [
        'auto_auth { method { config { role = "app" } type = "kubernetes" } sink { type = "file" config = %s } }',
        '{"auto_auth":{"method":{"type":"kubernetes","config":{"role":"app"}},"sink": [{"type": "file", "config": %s}]}}',
        '{"auto_auth": [{"method": [{"kubernetes": [{"config": [{"role": "app"}]}]}],\r\n"sink": {"file": {"config": %s}}}]}',
        "auto_auth { " + METHOD + ' sinks = [{ sink = { type = "file" config = %s } }] }',
    ],
)
def test_all_spellings_mean_the_same(tmp_path: Path, text: str) -> None:
    assert loaded(tmp_path, text % '{"path": "t", "mode": 384}', "utf-16") == loaded(tmp_path, AUTH)


def test_files_are_merged_and_unknown_keys_are_named(tmp_path: Path) -> None:
    (tmp_path / "a.json").write_text('{"pid_file": "old", "template": {"source": "s", "destination": "e"}}')

    config, warnings = loaded(tmp_path, AUTH + TEMPLATE % 'wait = "1s:3s"' + 'pid_file = "new" colour = 1')

    assert config.pid_file == "new"
    assert [(each.contents, each.wait) for each in config.template] == [("", Wait()), (" x ", Wait(1, 3))]
    assert warnings == [f"{tmp_path}/b.hcl:3: colour is not supported and has no effect"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no auto_auth, cache or listener"),
        ("vault {", "b.hcl:1"),
        ("vault = 1", "vault must be a block"),
        ("auto_auth {}", "method is missing"),
        ('auto_auth { method "oci" {} }', "'oci' is not one of approle"),
        ('auto_auth { method "approle" {} }', "role_id_file_path is missing"),
        ("auto_auth { " + METHOD + " }", "needs a sink"),
        ("auto_auth { " + METHOD * 2 + " }", "exactly one method"),
        (AUTH + TEMPLATE % "perm = 1", "b.hcl:2: unknown key 'perm'"),
        (AUTH + TEMPLATE % "perms = 644", "perms: expected a file mode"),
        (AUTH + TEMPLATE % 'source = "s"', "either source or contents"),
        (AUTH + TEMPLATE % "" * 2, "several templates write d"),
        (AUTH + 'exec { command = ["a"] }', "must be used together"),
        (AUTH + 'exec { restart_stop_signal = "X" }', "name of a signal"),
        (AUTH + "template_config { lease_renewal_threshold = 2 }", "up to 1"),
        (AUTH + "api_proxy {}", "needs a listener"),
        ('listener "tcp" {}', "or tls_disable"),
    ],
)
def test_an_error_names_its_cause(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(AgentError, match=message):
        loaded(tmp_path, text)


LISTENER = 'listener "tcp" { tls_disable = true %s }\n'


@pytest.mark.parametrize(
    ("text", "usual"),
    [
        (AUTH + TEMPLATE % "Backup = true", AUTH + TEMPLATE % "backup = true"),
        (AUTH + TEMPLATE.replace("template", 'template "name"') % "", AUTH + TEMPLATE % ""),
        (AUTH.replace('"kubernetes"', '"Kubernetes"'), AUTH),
        (AUTH.replace('sink "file" {', 'sink "name" { type = "file"'), AUTH),
        (AUTH + "template_config { lease_renewal_threshold = 0 }", AUTH),
        (
            AUTH + LISTENER % "" + "cache { use_auto_auth_token = 1 }",
            AUTH + LISTENER % "" + "cache { use_auto_auth_token = true }",
        ),
        (LISTENER % r'address = "{{ \"127.0.0.1\" }}:0"', LISTENER % 'address = "127.0.0.1:0"'),
    ],
    ids=range(7),
)
def test_other_spellings_that_vault_takes_mean_the_usual(tmp_path: Path, text: str, usual: str) -> None:
    assert loaded(tmp_path, text) == loaded(tmp_path, usual)


@pytest.mark.parametrize(
    ("text", "warning_count"),
    [
        (TEMPLATE % 'command = "a" exec { timeout = "3s" }', 0),
        (TEMPLATE % 'command = "a" exec { command = ["b"] }', 1),
        ("vault { retry { num_retries = -5 } }", 0),
        (LISTENER % "max_request_size = -1", 0),
        (LISTENER % 'tls_min_version = "tls10"', 1),
    ],
)
def test_unusual_values_that_vault_takes_are_taken(tmp_path: Path, text: str, warning_count: int) -> None:
    assert len(loaded(tmp_path, AUTH + text)[1]) == warning_count


@pytest.mark.parametrize(
    ("heredoc", "contents"),
    [
        ("<<-EOT\n    a\n  EOT", "  a\n"),
        ("<<-EOT\n  a\n\n  b\n  EOT", "  a\n\n  b\n"),
        ("<<EOT\na\n  EOT", "a\n  "),
        ("<<-EOT\n  a\n    b\n  EOT", "a\n  b\n"),
        ("<<EOT\n  a\nEOT", "  a\n"),
    ],
)
def test_a_heredoc_is_read_as_by_vault(tmp_path, heredoc, contents):
    config, warnings = loaded(tmp_path, AUTH + f'template {{ destination = "d"\ncontents = {heredoc}\n}}')

    assert config.template[0].contents == contents
    assert not warnings
