"""Errors and side effects of one rendering. `test_with_openbao.py` covers the output."""

from pathlib import Path
from typing import Any

import pytest

from conclave.agent.config import AnyTemplate
from conclave.agent.errors import AgentError
from conclave.agent.templates.functions import FUNCTIONS
from conclave.agent.templates.rendering import Rendering


def rendering(text: str, **keys: Any) -> Rendering:
    head = '{{ $d := (secret "a").Data }}{{ $p := $d.p }}'
    return Rendering(AnyTemplate(**keys), head + text, lambda _: {"data": {"p": "[hunter2"}})


def fault(text: str, **keys: Any) -> str:
    try:
        rendering(text, **keys).render()
    except AgentError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("arguments", ["$p", "$d $d", "$p $p", "-1 $p", "$p $p $p"])
def test_no_error_quotes_a_secret(arguments: str) -> None:
    names = {*FUNCTIONS, "eq", "secret"} - {"mustEnv", "plugin", "sockaddr", "sprig_fail"}  # these take no secrets
    faults = [fault("{{ range " + f"{name} {arguments}" + " }}{{ end }}") for name in names]

    assert any(faults)
    assert [text for text in faults if "hunter2" in text] == []


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{{ key "a" }}', 'function "key" not defined'),
        ("{{ loop 1000000 }}", "between 0 and 100000"),
        ('{{ regexMatch "(?~a)" "a" }}', "error parsing regexp: invalid perl operator"),
        ('{{ $x := printf "%9000s" "" }}{{ replaceAll " " $x $x }}', "more than 16777216 characters"),
        ('{{ $x := printf "%9000s" "" }}{{ regexReplaceAll " " $x $x }}', "more than 16777216 characters"),
        ("{{ divide 0 1 }}", "division by zero"),
        ("{{ scratch.Put 1 }}", "can't evaluate field Put"),
        ('{{ sprig_env "A" }}', "function is disabled"),
        ('{{ file "inside/../outside" }}', "outside of sandbox"),
        ('{{ define "a" }}{{ executeTemplate "a" }}{{ end }}{{ template "a" }}', "RecursionError"),
    ],
)
def test_an_error_names_its_cause(text: str, message: str) -> None:
    assert message in fault(text, sandbox_path="inside", function_denylist=("sprig_*",))


@pytest.mark.parametrize(
    ("pattern", "result"), [("(?<=:)[^@]+", "uu:x@db"), (r"(u)\1", "x:pw@db"), ("[[:alpha:]]+(?=@db$)", "uu:x@db")]
)
def test_a_pattern_may_have_look_around_and_back_references(pattern: str, result: str) -> None:
    assert rendering("{{ regexReplaceAll `" + pattern + '` "x" "uu:pw@db" }}').render() == result.encode()


def test_side_files_are_written_whole_after_the_rendering(tmp_path: Path) -> None:
    file = tmp_path / "new" / "chain"
    call = f'writeToFile "{file}" "" "" "0600"'
    run = rendering('{{ "a" | ' + call + ' }}{{ "b" | ' + call + ' "append,newline" }}')

    run.render()

    assert not file.exists()
    assert [run.write_side_files(), run.write_side_files()] == [True, False]
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("ab\n", 0o600)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{{ regexMatch "^([a-z]+-?)+$" "' + "a" * 200 + '!" }}', b"false"),
        ('{{ sprig_regexFind "(a*)*b" "' + "a" * 200 + '" }}', b""),
        (r'{{ regexReplaceAll `\p{Greek}+` "<$0>" "aβδd" }}', "a<βδ>d".encode()),
        (r'{{ regexReplaceAll `\Q.\E(?i)B` "-" "a.b" }}', b"a-"),
        ('{{ base64Decode "Yf9i" | regexReplaceAll "a(.)" "$1$1" }}', b"\xff\xffb"),
    ],
    ids=range(5),
)
def test_regular_expressions_are_linear_and_have_the_syntax_of_go(text: str, expected: bytes) -> None:
    assert rendering(text).render() == expected
