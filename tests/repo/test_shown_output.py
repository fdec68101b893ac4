"""`check_output` accepts the output that a page shows, and nothing else."""

import os
from textwrap import indent

import pytest

from tests.support.manual import check_output, follow_blocks


def step(output):
    return f"```sh\ncommand\n```\n\n```text\n{output}\n```\n\n"


@pytest.fixture
def page(tmp_path):
    def written(text):
        (tmp_path / "page.md").write_text(text, "utf-8")
        return str(tmp_path / "page.md")

    return written


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("a\nc", "a\nb\nc\nd"),
        ("a\n…\n\nb", "a\nb"),
        ("Key  Value", "\tKey      Value\r\n"),
        ("token hvs.… (…)", "token hvs.abc (1h)"),
        ("Success!", "\x1b[0;32mSuccess!\x1b[0m"),
    ],
)
def test_a_page_may_leave_out_lines_spaces_colours_and_varying_text(page, shown, printed):
    check_output(page(step(shown)), printed)


@pytest.mark.parametrize(
    ("shown", "printed"),
    [("a", ""), ("a\nb", "b\na"), ("a\na", "a"), ("version 1", "version 12"), ("a.c", "abc"), ("a…b", "a\nb")],
)
def test_a_missing_misplaced_or_different_line_fails(page, shown, printed):
    with pytest.raises(AssertionError, match="but the output is"):
        check_output(page(step(shown)), printed)


@pytest.mark.parametrize("second", [step("b"), indent(step("b"), "    "), step("b").replace("\n\n", "\n")])
def test_every_block_is_checked_also_in_a_list(page, second):
    with pytest.raises(AssertionError, match="shows 'b'"):
        check_output(page(step("a") + second), "a")


@pytest.mark.parametrize("text", ["", step("…"), step("a").replace("```text", "A file:\n\n```text")])
def test_a_page_without_output_fails(page, text):
    with pytest.raises(AssertionError, match="shows no output"):
        check_output(page(text), "a")


def test_a_line_under_the_wrong_block_fails(page):
    with pytest.raises(AssertionError, match="shows 'b'"):
        check_output(page(step("a") + step("b")), ["a\nb", ""])


def test_a_block_that_was_not_run_fails(page):
    with pytest.raises(ValueError, match="shorter"):
        check_output(page(step("a") + step("b")), ["a"])


def test_blocks_share_a_shell_and_have_their_own_output(tmp_path):
    variables = {"HOME": str(tmp_path), "PATH": os.defpath}

    assert follow_blocks(["A=1", "printf $A", "echo error >&2"], variables) == ["", "1", "error\n"]
