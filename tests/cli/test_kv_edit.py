"""`kv edit`, on a node in memory and on the real Vault and OpenBao."""

import json
import shlex
import signal

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from conclave.cli.commands import kv_edit
from conclave.cli.run.platforms import native
from conclave.client.errors import CommandError
from conclave.formats.documents.json_text import Literal, compact_json
from tests.cli.test_kv_trees import kv

__all__ = ["kv"]


@pytest.fixture
def drafts(tmp_path):
    (tmp_path / "my drafts").mkdir()
    return tmp_path / "my drafts"


@pytest.fixture
def script(kv, shell, drafts):
    """Edit with a shell script, whose file is $1."""
    shell.set(BAO_ADDR=kv.client.settings.address, BAO_TOKEN=kv.client.settings.token, TMPDIR=str(drafts))

    def run(path, text, *flags, answers=None):
        shell.set(EDITOR=shlex.join(["sh", "-c", text, "editor"]))
        return shell("kv", "edit", *flags, path, stdin=answers or "", is_terminal=answers is not None)

    return run


@pytest.fixture
def edit(script, monkeypatch):
    """Edit with functions from the old text to the new one, one for each start of the editor."""

    def run(path, *changes, answers=None, encoding="utf-8", flags=()):
        def editor(_call, _line, file):
            file.write_text(left.pop(0)(file.read_text("utf-8")), encoding)

        left = list(changes)
        monkeypatch.setattr(kv_edit, "_run_editor", editor)
        return script(path, "", *flags, answers=answers)

    return run


def stored(kv, data, mount="two"):
    (path,) = kv.new(mount)
    kv.put(path, data)
    return path


def kept(drafts):
    return [file.read_text() for file in drafts.glob("*/*")]


def test_the_file_is_private_and_removed_with_the_editor_s_backup(kv, script, drafts, tmp_path):
    path = stored(kv, {"k": "a&b"})
    text = 'ls -ld "${1%/*}" "$1" > ~/modes; sed -i.bak "s/a&b/c/" "$1"'

    run = script(path[4:], text, "-mount=two", "-field=version")

    assert (run, kv.get(path), list(drafts.iterdir())) == ((0, "2", ""), {"k": "c"}, [])
    assert [line[:10] for line in (tmp_path / "modes").read_text().splitlines()] == ["drwx------", "-rw-------"]


@pytest.mark.threads
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(
    data=st.data(), mount=st.sampled_from(["one", "two"]), encoding=st.sampled_from(["utf-8", "utf-8-sig", "utf-16"])
)
def test_any_value_arrives_unchanged(kv, edit, data, mount, encoding):
    numbers = st.integers(-(10**30), 10**30) | st.sampled_from(["1.50", "1e400", "1E-2"]).map(Literal)
    texts = st.text() | st.sampled_from(["\\u0026<&", ",}", '",]', "\r\n", "\ufeff\u2028", "\\\x7f\U000e0001"])
    leaves = st.none() | st.booleans() | texts | (numbers if kv.product == "conclave" else st.integers(0, 9))
    values = st.recursive(leaves, lambda inner: st.lists(inner) | st.dictionaries(texts, inner), max_leaves=4)
    old, typed = data.draw(st.dictionaries(texts, values, min_size=1, max_size=4)), data.draw(values)
    path, key = stored(kv, old, mount), "+" + "".join(old)
    start = compact_json({key: typed})[:-1]

    run = edit(path, lambda text: f"{start},{text[1:]}".replace("\n", "\r\n"), encoding=encoding)

    assert (run.code, compact_json(kv.get(path))) == (0, compact_json(old | {key: typed}))


@pytest.mark.parametrize(
    ("text", "code"),
    [("true", 0), (': > "$1"', 0), ('echo >> "$1"', 0), ("kill -INT $PPID", 0), ("false", 1), ('rm "$1"', 1)],
)
def test_without_a_change_nothing_is_written_or_kept(kv, script, drafts, text, code):
    path = stored(kv, {"k": 1})

    assert (script(path, text).code, kv.values(path), list(drafts.iterdir())) == (code, [{"k": 1}], [])


def test_a_termination_ends_the_editor_and_removes_the_file(kv, script, drafts):
    with pytest.raises(SystemExit, match="143"):
        script(stored(kv, {"k": 1}), "kill -TERM $PPID; exec sleep 60")

    assert list(drafts.iterdir()) == []


@pytest.mark.own_process
def test_a_termination_during_the_start_of_the_editor_ends_it_too(kv, script, monkeypatch):
    start, editors = native.start_editor, []

    def interrupted(*arguments, **options):
        editors.append(start(*arguments, **options))
        signal.raise_signal(signal.SIGTERM)
        return editors[0]

    monkeypatch.setattr(native, "start_editor", interrupted)

    with pytest.raises(SystemExit, match="143"):
        script(stored(kv, {"k": 1}), "exec sleep 60")

    assert editors[0].returncode == -signal.SIGTERM


@pytest.mark.usefixtures("script")
@pytest.mark.parametrize("editor", ["~/my\\ editor", '"$HOME/my editor"', "{home}/my editor"])
def test_the_editor_is_a_path_or_a_shell_s_command(kv, shell, editor):
    (path,), file = kv.new("two"), shell.home / "my editor"
    file.write_text("""echo '{"k": 2}' > "$1" """)
    file.chmod(0o700)
    shell.set(EDITOR=editor.format(home=shell.home))

    assert (shell("kv", "edit", path).code, kv.get(path)) == (0, {"k": 2})


def test_the_printed_command_stores_the_kept_text_only_over_the_edited_version(kv, shell, script):
    path = stored(kv, {"k": 1})
    run = script(path, """echo '{"k": 2}' > "$1"; false""")

    words = shlex.split(run.err.partition("  conclave ")[2].splitlines()[0])

    assert (shell(*words).code, shell(*words).code, kv.get(path)) == (0, 2, {"k": 2})


def test_a_missing_or_deleted_secret_starts_empty(kv, edit):
    paths = [stored(kv, {"old": 1}), *kv.new("one", "two")]
    kv.write("delete", paths[0], versions=[1])

    for path in paths:
        assert (edit(path, lambda text: text.replace("{}", '{"k": 1,}')).code, kv.get(path)) == (0, {"k": 1})


@pytest.mark.parametrize(
    "text", ['{"k": "hunter2"', '["hunter2"]', '{"k": "hunter2", "k": 2}', '{"k": NaN}', "hunter2\0"]
)
def test_invalid_text_is_kept_and_not_shown(kv, edit, drafts, text):
    path = stored(kv, {"k": 1})

    run = edit(path, lambda _: text)

    assert (run.code, kept(drafts), kv.get(path)) == (1, [text], {"k": 1})
    assert (str(drafts) in run.err, "hunter2" in run.err) == (True, False)


def test_a_person_corrects_the_same_text(kv, edit, drafts):
    path = stored(kv, {"k": 1})

    run = edit(path, lambda _: '{"k": true', lambda text: text + "}", answers="\n")

    assert (run.code, compact_json(kv.get(path)), kept(drafts)) == (0, '{"k":true}', [])


@pytest.mark.parametrize(("end", "code"), [("true", 2), ("false", 1)])
def test_a_denied_write_or_a_failed_editor_keeps_the_text(kv, shell, script, drafts, end, code):
    shell.set(BAO_TOKEN=kv.token({"two/data/*": "read"}))

    run = script(stored(kv, {"k": 1}), f"""echo '{{"k": 2}}' > "$1"; {end}""")

    assert (run.code, kept(drafts)) == (code, ['{"k": 2}\n'])


@pytest.mark.parametrize("mount", ["one", "two"])
@pytest.mark.parametrize("answers", [None, "", "y\n\n", "y\ny\n"])
def test_another_writer_s_change_is_merged_only_with_consent(kv, edit, drafts, mount, answers):
    path = stored(kv, {"mine": 0, "theirs": 0, "both": 0, "gone": None}, mount)
    theirs, mine = {"mine": 0, "theirs": 2, "both": 2}, json.dumps({"theirs": 0, "both": 1, "gone": None})

    run = edit(path, lambda _: (kv.put(path, theirs), mine)[1], str, answers=answers)

    expected = (0, {"theirs": 2, "both": 1}, []) if answers == "y\ny\n" else (2, theirs, [mine])
    assert (run.code, kv.get(path), kept(drafts)) == expected


@pytest.mark.parametrize(
    ("family", "versions"), [("data", []), ("metadata", [{"theirs": 1}])], ids=["deleted", "created again"]
)
def test_a_change_that_keeps_the_version_number_is_a_conflict(kv, edit, drafts, family, versions):
    path = stored(kv, {"k": 0})

    def change(_):
        kv.client.request("DELETE", kv.api(family, path))
        kv.put(path, *versions)
        return '{"k": 1}'

    run = edit(path, change)

    assert (run.code, kept(drafts), "was changed while you edited it" in run.err) == (2, ['{"k": 1}'], True)
    assert {"k": 1} not in kv.values(path)


@pytest.mark.parametrize("depth", [700, 5000])
def test_very_deep_nesting_is_an_error_that_keeps_the_text(kv, edit, drafts, depth):
    text = '{"k": ' + "[" * depth + "]" * depth + "}"

    run = edit(stored(kv, {"k": 0}), lambda _: text)

    assert "not valid JSON" in run.err or "exceeded max depth" in run.err  # by the version of Python
    assert kept(drafts) == [text]


@pytest.mark.usefixtures("script")
def test_the_editor_s_line_may_start_with_variables(kv, shell):
    path = stored(kv, {"k": "old"})
    shell.set(EDITOR="""NEW=new sh -c 'sed -i "s/old/$NEW/" "$1"' editor""")

    assert (shell("kv", "edit", path).code, kv.get(path)) == (0, {"k": "new"})


@pytest.mark.parametrize("path", ["two", "two/a/", "sys/mounts"])
def test_only_a_secret_can_be_edited(script, path):
    assert script(path, "true").code == 1


def test_a_path_that_is_spelt_as_in_a_policy_starts_no_editor(script, kv):
    done = script(stored(kv, {"a": "b"}).replace("two/", "two/data/"), "exit 9")

    assert (done.code, "spelt as in a policy" in done.err) == (1, True)


def test_yes_merges_a_conflict_without_a_question(kv, edit):
    path = stored(kv, {"both": 0})

    run = edit(path, lambda _: (kv.put(path, {"both": 2, "theirs": 2}), '{"both": 1}')[1], str, flags=["-yes"])

    assert (run.code, kv.get(path), "?" in run.err) == (0, {"both": 1, "theirs": 2}, False)


def test_yes_does_not_repeat_an_editor_that_writes_no_json(kv, edit, drafts):
    run = edit(stored(kv, {"k": 0}), lambda _: "{", flags=["-yes"])

    assert (run.code, kept(drafts)) == (1, ["{"])


def test_the_printed_command_stores_the_kept_text_over_the_merged_version(kv, shell, edit):
    path = stored(kv, {"k": 0})

    def fail(_):
        raise CommandError("The editor exited with 1.")

    run = edit(path, lambda _: (kv.put(path, {"k": 0, "theirs": 2}), '{"k": 1}')[1], fail, flags=["-yes"])
    words = shlex.split(run.err.partition("  conclave ")[2].splitlines()[0])

    assert (shell(*words).code, shell(*words).code, kv.get(path)) == (0, 2, {"k": 1, "theirs": 2})
