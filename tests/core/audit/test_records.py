"""What an audit log may show: nothing that a client could have meant to keep to itself."""

import hmac
from typing import Any

import pytest
from hypothesis import given
from hypothesis.strategies import binary, integers, text
from msgspec import Raw, json, structs

from conclave.core.audit.hashing import PREFIX, hasher, hidden
from conclave.core.audit.records import Style, Subject, request_record, response_record
from conclave.core.login.issue import auth_of
from conclave.core.request import outcomes
from conclave.core.tokens.store import USES_SPENT, TokenRecord
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import AuditedHeader, Lease, Operation, Request, Response
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, RequestError, Unavailable

STYLE = Style(hasher(b"k" * 32), hasher(b"k" * 32))


def test_every_text_is_hashed_and_keys_are_not() -> None:
    shown = hidden({"a": "secret", "b": [1, True, None, "secret"], "c": {"d": "secret"}}, STYLE)

    assert list(shown) == ["a", "b", "c"]
    assert shown["b"][:3] == [1, True, None]
    assert all(text.startswith(PREFIX) for text in (shown["a"], shown["b"][3], shown["c"]["d"]))


def test_a_key_that_is_left_legible_is_so_at_the_top_alone() -> None:
    shown = hidden({"name": "x", "data": {"name": "secret"}, "more": [{"name": "secret"}]}, STYLE, ["name"])

    assert shown["name"] == "x"
    assert shown["data"]["name"].startswith(PREFIX)
    assert shown["more"][0]["name"].startswith(PREFIX)


def test_times_stay_legible() -> None:
    time = "2026-11-24T00:06:01.344931012Z"

    assert hidden({"created_time": time}, STYLE) == {"created_time": time}


@pytest.mark.parametrize("text", ["1234correct horse Z", "2026-11-24 00:06:01Z", "2026-11-24T00:06:01Z\n", "", "Z"])
def test_a_secret_under_the_name_of_a_time_is_hashed(text: str) -> None:
    assert hidden({"created_time": text}, STYLE)["created_time"].startswith(PREFIX)


def subject(token: TokenRecord, *policies: str, text: str = "hvs.secret") -> Subject:
    request = Request("id", Operation.READ, "secret/data/a", token=text, remote_address="127.0.0.1", remote_port=4)
    return Subject(request, Operation.READ, token=token, policies=policies)


def token_record(**changes: Any) -> TokenRecord:
    return structs.replace(TokenRecord("name", "accessor", ["default"], "auth/token/create", 1), **changes)


def shown(record: bytes) -> dict[str, Any]:
    """What a device writes."""
    decoded: dict[str, Any] = json.decode(record)
    return decoded


def raw_style() -> Style:
    return Style(str, str)


def test_both_records_of_a_request_say_the_same_of_it() -> None:
    of_read = subject(token_record(), "default")

    request = shown(request_record(of_read, 1, STYLE))
    response = shown(response_record(of_read, 2, STYLE, Response()))

    assert (request["auth"], request["request"]) == (response["auth"], response["request"])
    assert (request["time"], response["time"]) == ("1970-01-01T00:00:00.000000001Z", "1970-01-01T00:00:00.000000002Z")


def test_each_device_writes_in_its_own_style() -> None:
    of_read = subject(token_record(), "default")

    hashed, raw = (shown(request_record(of_read, 1, style)) for style in (STYLE, raw_style()))

    assert hashed["auth"]["client_token"] == hashed["request"]["client_token"] == STYLE.hide("hvs.secret")
    assert raw["auth"]["client_token"] == raw["request"]["client_token"] == "hvs.secret"


def test_a_changed_token_is_recorded_as_it_is_now() -> None:
    style, before = raw_style(), token_record()
    after = token_record(policies=["other"], display_name="changed")

    texts = [
        (auth["display_name"], auth["policies"])
        for record, policies in [(before, ["default"])] * 3 + [(before, ["default", "more"]), (after, ["other"])] * 2
        for auth in [shown(request_record(subject(record, *policies), 1, style))["auth"]]
    ]

    assert texts == [("", ["default"])] * 3 + [("", ["default", "more"]), ("changed", ["other"])] * 2


def test_batch_tokens_are_told_apart_and_have_no_accessor() -> None:
    style, batch = raw_style(), token_record(name="", accessor="", type="batch")

    records = [shown(request_record(subject(batch, text=text), 1, style)) for text in ("hvb.a", "hvb.b", "hvb.b")]

    assert [record["auth"]["client_token"] for record in records] == ["hvb.a", "hvb.b", "hvb.b"]
    assert all("accessor" not in record["auth"] for record in records)
    assert all("client_token_accessor" not in record["request"] for record in records)


def test_a_rejected_request_is_recorded_as_that_though_its_token_is_known() -> None:
    style = raw_style()
    for _ in range(3):
        request_record(subject(token_record(), "default"), 1, style)

    about, error = subject(token_record(), "default"), PermissionDenied("permission denied")

    for record in (request_record(about, 1, style, error), response_record(about, 1, style, error, is_admitted=False)):
        rejected = shown(record)
        assert rejected["auth"]["policy_results"] == {"allowed": False}
        assert rejected["error"] == "permission denied"


@pytest.mark.parametrize(("uses", "error", "shown_uses"), [(2, None, 3), (USES_SPENT, None, 1), (2, NotFound(), 2)])
def test_the_use_of_a_request_counts_as_one_that_is_left(
    uses: int, error: RequestError | None, shown_uses: int
) -> None:
    record = shown(request_record(subject(token_record(num_uses=uses), "default"), 1, STYLE, error))

    assert record["auth"]["remaining_uses"] == shown_uses


@pytest.mark.parametrize(("lease_id", "secret"), [("pki/issue/r/x", {"lease_id": "pki/issue/r/x"}), ("", {})])
def test_the_response_that_hands_out_a_lease_is_recorded_with_its_id(lease_id: str, secret: dict[str, str]) -> None:
    response = Response({"a": "b"}, lease=Lease(lease_id, 60, renewable=True))

    record = shown(response_record(subject(token_record(), "default"), 1, STYLE, response))

    assert record["response"]["secret"] == secret
    assert "secret" not in shown(response_record(subject(token_record()), 1, STYLE, Response()))["response"]


def test_what_is_not_there_is_no_error() -> None:
    record = shown(response_record(subject(token_record(), "default"), 1, STYLE, NotFound()))

    assert "error" not in record
    assert "data" not in record["response"]


@pytest.mark.parametrize(
    ("changes", "client_id"),
    [
        ({"policies": ["root"]}, "0DHqvq2D77kL2/JTPSZkTMJbkFVmUu0TzMi0jiXcFy8="),
        ({"policies": ["default"]}, "g0A6QFkmfBoCzvwgAWlrwXxqmnxezsz9P+RmbKWtbTM="),
        ({"entity_id": "of-somebody"}, "of-somebody"),
    ],
)
def test_clients_are_told_apart_as_by_a_real_server(changes: dict[str, Any], client_id: str) -> None:
    record = shown(request_record(subject(token_record(**changes), "default"), 1, STYLE))

    assert record["request"]["client_id"] == client_id


def test_the_response_of_a_login_is_recorded_with_who_logged_in() -> None:
    login = Subject(Request("id", Operation.UPDATE, "auth/userpass/login/u"), Operation.UPDATE, is_authenticated=False)
    given = auth_of(token_record(meta={"username": "u"}, num_uses=3), "hvs.new", 60)

    record = shown(response_record(login, 1, STYLE, Response(auth=given)))

    assert record["auth"] == record["response"]["auth"]
    assert record["auth"]["metadata"] == {"username": "u"}
    assert record["auth"]["num_uses"] == 3


@pytest.mark.parametrize("error", [InvalidRequest('no accessor "typed secret"'), NotFound('no "typed secret"')])
def test_a_rejection_that_may_quote_the_client_is_hashed(error: RequestError) -> None:
    about = subject(token_record(), "default")

    records = [request_record(about, 1, STYLE, error), response_record(about, 1, STYLE, error)]

    assert "typed secret" not in str([shown(record) for record in records])
    assert shown(records[0])["error"] == f"{type(error).__name__}: {STYLE.hide(error.messages[0])}"


def test_a_device_that_logs_all_in_clear_shows_the_rejection() -> None:
    record = request_record(subject(token_record(), "default"), 1, raw_style(), InvalidRequest("as it is"))

    assert shown(record)["error"] == "as it is"


def test_headers_are_shown_hashed_or_clear() -> None:
    about = subject(token_record(), "default")
    about.request.headers = {"x-b": AuditedHeader(["1", "2"], True), "x-a": AuditedHeader(["c"], False)}

    record = shown(request_record(about, 1, STYLE))

    assert record["request"]["headers"] == {"x-a": ["c"], "x-b": [STYLE.hide("1"), STYLE.hide("2")]}


def test_a_number_that_no_double_holds_is_shown_as_it_was_sent() -> None:
    about = subject(token_record(), "default")
    about.request.body = b'{"a":1e999}'

    request = request_record(about, 1, STYLE)
    response = response_record(about, 1, STYLE, Response(Raw(b'{"b":1e999}')))

    assert b'"data":{"a":1e999}' in request
    assert b'"data":{"b":1e999}' in response


def test_json_text_within_a_response_is_hashed() -> None:
    response = Response({"paths": {"get": Raw(b'{"summary":"secret"}')}})

    line = response_record(subject(token_record(), "default"), 1, STYLE, response)

    assert json.decode(line)["response"]["data"]["paths"]["get"]["summary"].startswith(PREFIX)


@given(key=binary(min_size=32, max_size=32), text=text())
def test_a_text_is_hashed_by_hmac(key: bytes, text: str) -> None:
    assert hasher(key)(text) == PREFIX + hmac.digest(key, text.encode(), "sha256").hex()


def test_the_words_of_an_unavailable_system_are_hashed() -> None:
    record = response_record(subject(token_record()), 1, STYLE, Unavailable("the broker says canary"))

    assert shown(record)["error"] == "Unavailable: " + STYLE.hide("the broker says canary")


def test_a_warning_has_no_credential() -> None:
    record = response_record(subject(token_record()), 1, STYLE, Response(warnings=["http://a:canary@host is down"]))

    assert shown(record)["response"]["warnings"] == ["http://host is down"]


def test_the_data_of_a_forwarded_error_is_hashed() -> None:
    error = InvalidRequest("refused")
    error.data = {"common_name": "ann"}

    record = response_record(subject(token_record()), 1, STYLE, outcomes.decode(outcomes.encode(error)))

    assert shown(record)["response"]["data"] == {"common_name": STYLE.hide("ann"), "error": STYLE.hide("refused")}


def test_the_strings_of_a_tuple_are_hashed() -> None:
    record = response_record(subject(token_record()), 1, STYLE, Response({"names": ("canary",)}))

    assert shown(record)["response"]["data"] == {"names": [STYLE.hide("canary")]}


@given(seconds=integers(0, 1 << 33), nanoseconds=integers(0, 10**9))
def test_times_have_the_form_of_the_api(seconds: int, nanoseconds: int) -> None:
    created_ns = seconds * 10**9

    record = shown(request_record(subject(token_record(created_ns=created_ns)), created_ns + nanoseconds, STYLE))

    assert record["time"] == rfc3339(created_ns + nanoseconds)
    assert record["auth"]["token_issue_time"] == rfc3339(created_ns)
