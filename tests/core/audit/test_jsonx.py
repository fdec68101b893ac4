"""The format `jsonx` of audit devices."""

from pathlib import Path
from xml.etree import ElementTree as ET

from msgspec import Raw

from conclave.core.audit.broker import AuditDevice, probe
from conclave.core.audit.jsonx import Converted, as_jsonx
from conclave.core.audit.large_records import HashedRequests
from conclave.core.audit.records import Subject, request_record
from conclave.sdk.engine import Operation, Request


def parsed(line: bytes) -> ET.Element:
    return ET.fromstring(b'<record xmlns:json="json">' + line + b"</record>")


def test_each_type_has_the_element_that_vault_writes() -> None:
    assert as_jsonx({"z": None, "l": Raw(b'[1.5,"a",true,null,{}]')}) == (
        b'<json:array name="l"><json:number>1.5</json:number><json:string>a</json:string>'
        b"<json:boolean>true</json:boolean><json:null /><json:object></json:object></json:array>"
        b'<json:null name="z" />'
    )


def test_a_text_cannot_forge_an_element_or_a_line() -> None:
    line = as_jsonx({'a"\n': "</json:string>&\n\x01"})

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


def test_a_large_request_is_converted_in_advance_with_the_same_result() -> None:
    style = AuditDevice("x/", "file", "", {"format": "jsonx"}, b"k" * 32).style()
    request = Request("id", Operation.UPDATE, "a", body=b'{"z":["<",1.50,1e999,{"a":null}],"b":true}')
    ahead = HashedRequests()
    ahead.add(request, [style])
    hashed = ahead.get(request, style)

    lines = {(request_record(Subject(request, Operation.UPDATE), 1, style, None, each)) for each in (hashed, None)}

    assert isinstance(hashed, Converted)
    assert [[each.text for each in parsed(line).iterfind(".//*[@name='z']/{json}number")] for line in lines] == [
        ["1.50", "1e999"]
    ]
