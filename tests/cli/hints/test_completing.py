"""Completion, with a real server and real shells."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.servers
ODD = "x $(touch made) `y`"


@pytest.fixture
def tab(served):
    for path in ("one/web", "two/web", "two/work/db", f"two/{ODD}"):
        served("kv", "put", path, "a=1")

    def words(line):
        served.set(CONCLAVE_LINE=f"conclave {line}")
        return served("completion", "-words", "fish").out.splitlines()

    return words


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("kv enable", "enable-versioning"),
        ("kv get two/x -outp", "-output-curl-string -output-policy"),
        ("kv get ", "cubbyhole/ one/ two/"),
        ("kv get two/w", "two/web two/work/"),
        ("kv copy one/web two/work/", "two/work/db"),
        ("kv metadata get -mount two wo", "work/"),
        ("kv get -mount=t", "-mount=two/"),
        ("run -path one/", "one/web"),
        ("read two/d", "two/data/"),
        ("read two/data/we", "two/data/web"),
        ("policy read ro", "root"),
        ("token create -policy=ro", "-policy=root"),
        ("auth tune ", "token/"),
        ("kv get nowhere/", ""),
    ],
)
def test_a_word_is_completed(tab, line, words):
    assert tab(line) == words.split()


def test_servers_are_completed(tab, served, single):
    served("servers", "add", "staging", single.nodes[0].address)

    assert (tab("servers use "), tab("status -server=")) == (["staging"], ["-server=staging"])


def test_completion_spends_no_use_of_a_token(tab, served):
    served.set(BAO_TOKEN=served("token", "create", "-use-limit=1", "-field=token").out)

    assert (tab("kv get two/w"), served("token", "lookup").code) == ([], 0)


@pytest.mark.usefixtures("tab")
@pytest.mark.parametrize(
    ("line", "start", "word"),
    [
        ("kv get two/x", "two/x", f"two/{ODD}"),
        ("run -path=one/w", "one/w", "one/web"),
        ("kv get cubbyhole/bob@e", "@e", "@example.org"),
    ],
)
def test_bash_inserts_a_stored_name_as_text(served, tmp_path, line, start, word):
    served("write", "cubbyhole/bob@example.org", "a=1")
    script = f"""
        conclave() {{ '{sys.executable}' -m conclave "$@"; }}
        {served("completion", "bash").out}
        COMP_POINT=${{#COMP_LINE}}; _conclave conclave {start}; eval "printf %s ${{COMPREPLY[0]}}"
    """
    environment = os.environ | {"COMP_LINE": f"conclave {line}"}

    done = subprocess.run(
        ["bash", "-c", script], env=environment, cwd=tmp_path, capture_output=True, text=True, check=True
    )

    assert (done.stdout, done.stderr) == (word, "")
