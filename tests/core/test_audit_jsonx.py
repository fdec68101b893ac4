"""core/audit_jsonx.py: the format `jsonx` of audit devices."""

from pathlib import Path
from xml.etree import ElementTree as ET

from conclave.core.audit import AuditDevice, probe
from conclave.core.audit_jsonx import as_jsonx
from conclave.core.audit_records import Subject
from conclave.core.contract import Operation, Request


def parsed(line: bytes) -> ET.Element:
    return ET.fromstring(b'<record xmlns:json="json">' + line + b"</record>")


def test_each_type_has_the_element_that_vault_writes() -> None:
    assert as_jsonx(b'{"z":null,"l":[1.5,"a",true,null,{}]}') == (
        b'<json:array name="l"><json:number>1.5</json:number><json:string>a</json:string>'
        b"<json:boolean>true</json:boolean><json:null /><json:object></json:object></json:array>"
        b'<json:null name="z" />'
    )


def test_a_text_cannot_forge_an_element_or_a_line() -> None:
    line = as_jsonx(rb'{"a\"\n":"</json:string>&\n\u0001"}')

    assert [(each.get("name"), each.text) for each in parsed(line)] == [('a"\n', "</json:string>&\n\ufffd")]
    assert b"\n" not in line


def test_a_device_appends_to_its_own_log_with_hashed_values(tmp_path: Path) -> None:
    file = tmp_path / "audit.log"
    device = AuditDevice("x/", "file", "", {"file_path": str(file), "format": "JSONx"}, b"k" * 32)
    subject = Subject(Request("id", Operation.UPDATE, "a", body=b'{"password":"canary"}'), Operation.UPDATE)

    probe(device, subject, (), 1)
    probe(device, subject, (), 2)

    values = [parsed(line).findtext(".//*[@name='password']", "") for line in file.read_bytes().splitlines()]
    assert [value[:12] for value in values] == ["hmac-sha256:"] * 2
