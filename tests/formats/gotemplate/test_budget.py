"""A template is rejected before its work or its values grow large."""

import tracemalloc

import pytest

from conclave.formats.gotemplate import Record, Template, TemplateError
from conclave.formats.gotemplate.budget import AGENT_BUDGET
from conclave.formats.gotemplate.functions import replace
from conclave.formats.gotemplate.times import formatted

LONG = '{{$x := printf "%20000s" ""}}'


def timestamp(layout: str) -> str:
    return formatted(layout, 0)


def to_hex(text: str) -> str:
    return text.encode().hex()


def render(text: str) -> str:
    return Template.parse(text, {"replace": replace, "hex": to_hex, "timestamp": timestamp}).render(Record(A="a", B=1))


COSTLY = {
    "repeated replace": '{{"aaaaaaaaaa"' + f' | replace "a" "{"a" * 20}"' * 5 + " | len}}",
    "one replace": '{{$x := printf "%9000s" ""}}{{replace " " $x $x | len}}',
    "replace of nothing": '{{$x := printf "%9000s" ""}}{{replace "" $x $x | len}}',
    "a function without a check": '{{"a"' + " | hex" * 24 + " | len}}",
    "doubling": LONG + "{{range 11}}{{$x = print $x $x}}{{end}}",
    "many arguments": LONG + "{{print" + " $x" * 1000 + " | len}}",
    "one argument many times": LONG + '{{printf "' + "%[1]s" * 1000 + '" $x | len}}',
    "widths": '{{printf "' + "%99999[1]d" * 500 + '" 1 | len}}',
    "widths of elements": '{{printf "' + "%30000[1]v" * 500 + '" . | len}}',
    "many values": LONG + "{{range 100}}{{$y := print $x}}{{end}}",
    "comparisons": LONG + "{{range 500}}{{if eq $x $x}}{{end}}{{end}}",
    "an empty loop": "{{range 40000}}{{end}}",
    "operands in a loop": "{{range 100}}{{and" + " 1" * 500 + "}}{{end}}",
    "verbs in a loop": '{{range 50}}{{$y := printf "' + "%%" * 500 + '"}}{{end}}',
    "a layout": '{{timestamp "' + "1" * 10_000 + '"}}',
    "tokens": "{{1}}" * 6000,
    "text": "a" * 100_000,
    "a number": "{{0x" + "f" * 10_000 + "}}",
}


@pytest.mark.parametrize("name", COSTLY)
def test_a_costly_template_is_rejected_before_it_takes_memory(name: str) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(TemplateError, match=r"more than \d+"):
            render(COSTLY[name])
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < 5_000_000


@pytest.mark.parametrize(
    "text",
    [
        "{{if 0}}" + "{{else if 0}}" * 340 + "{{else}}{{template `template`}}{{end}}",
        '{{define "r"}}' + "{{if 1}}" * 50 + '{{template "r"}}' + "{{end}}" * 51 + '{{template "r"}}',
        "{{0x1p99999}}",
        r'{{"\UFFFFFFFF"}}',
        r'{{"\ud800"}}',
    ],
    ids=range(5),
)
def test_what_python_cannot_hold_is_an_error_of_the_template(text: str) -> None:
    with pytest.raises(TemplateError):
        render(text)


def test_a_long_document_with_many_fields_fits() -> None:
    assert len(render("description: of an account named {{.A | hex}}\n" * 250)) == 9000


@pytest.mark.parametrize(
    ("part", "result"), [('{{""}}', ""), ("a{{1}}", "a1"), ("{{.A}}", "a"), ("{{or 0 0 0 1}}", "1")]
)
def test_the_longest_template_of_an_account_fits(part: str, result: str) -> None:
    count = 16_384 // len(part)

    assert render(part * count) == result * count


def test_each_rendering_has_the_whole_budget() -> None:
    template = Template.parse("{{range 6000}}{{end}}a")

    assert template.render(None) + template.render(None) == "aa"


def test_the_agent_has_a_larger_budget() -> None:
    template = Template.parse("{{range 10000}}0123456789{{end}}", budget=AGENT_BUDGET)

    assert len(template.render(None)) == 100_000


def test_a_template_that_a_function_renders_shares_the_budget() -> None:
    inner = Template.parse("{{range 6000}}{{end}}")

    with pytest.raises(TemplateError, match="steps"):
        Template.parse("{{inner}}{{inner}}", {"inner": lambda: inner.render(None)}).render(None)
