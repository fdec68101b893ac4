"""Wrapping, lookup and unwrapping of responses. Messages and fields are those of a real server."""

import json

import pytest
from msgspec import Raw, structs

from conclave.core.context.attempts import Attempt
from conclave.core.context.permissions import find_token
from conclave.core.context.request_context import RequestContext
from conclave.core.request import wrapping
from conclave.core.request.outcomes import Outcome
from conclave.core.request.wrapping import NOTHING_GIVEN
from conclave.core.routing.namespaces import Namespace
from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.formats.durations import DURATION_NS_MAX, NANOSECONDS
from conclave.sdk.engine import Lease, Operation, Response, WrapInfo
from conclave.sdk.errors import InvalidRequest, TooLarge, Unavailable
from conclave.sdk.fields.values import SENT_BYTES_MAX
from tests.clients import Client, client, rejection
from tests.support.fakes import data_of, on_loop, request_for, started_standby, started_vault

NINETY_DAYS = 90 * 86_400
NODE_PATHS = ["sys/host-info", "sys/loggers", "sys/config/state/sanitized"]


def wrap_info_of(outcome: Outcome) -> WrapInfo:
    """Return where a response was put, of which nothing else may be told."""
    assert isinstance(outcome, Response), outcome
    assert outcome.wrap_info is not None
    assert (outcome.data, outcome.auth) == (None, None)
    return outcome.wrap_info


def unwrapped(vault: Client, outcome: Outcome) -> Response:
    """Return what was wrapped."""
    response = vault.write("sys/wrapping/unwrap", token=wrap_info_of(outcome).token)
    assert isinstance(response, Response), response
    return response


def test_a_wrapped_secret_id_is_told_by_its_accessor() -> None:
    with client() as vault:
        vault.write("sys/auth/approle", {"type": "approle"})
        vault.write("auth/approle/role/r", {"token_policies": ["default"]})

        made = vault.write("auth/approle/role/r/secret-id", {}, wrap_ttl_seconds=60)

        accessor = wrap_info_of(made).wrapped_accessor
        assert data_of(unwrapped(vault, made))["secret_id_accessor"] == accessor
        assert accessor


@pytest.mark.parametrize("is_own", [True, False])
def test_a_response_is_unwrapped_once_with_its_own_token_or_another(*, is_own: bool) -> None:
    with client() as vault:
        token = wrap_info_of(vault.write("sys/wrapping/wrap", {"a": 1}, wrap_ttl_seconds=60)).token

        first = vault.write("sys/wrapping/unwrap", {"token": token}, **({"token": token} if is_own else {}))
        second = vault.write("sys/wrapping/unwrap", {"token": token})

        assert data_of(first) == {"a": 1}
        assert isinstance(second, InvalidRequest)


@pytest.mark.parametrize("verb", ["unwrap", "rewrap"])
def test_a_wrapping_token_ends_when_another_token_takes_its_response(verb):
    with client() as vault:
        wrapped = wrap_info_of(vault.write("sys/wrapping/wrap", {"a": 1}, wrap_ttl_seconds=60))
        assert wrapped.accessor in data_of(vault.list("auth/token/accessors"))["keys"]

        assert isinstance(vault.write(f"sys/wrapping/{verb}", {"token": wrapped.token}), Response)

        assert wrapped.accessor not in data_of(vault.list("auth/token/accessors"))["keys"]


def test_the_creation_path_keeps_the_spelling_of_its_client() -> None:
    with client() as vault:
        vault.write("sys/auth/approle", {"type": "approle"})
        vault.write("auth/approle/role/prod")

        made = vault.write("auth/approle/role/Prod/secret-id", {}, wrap_ttl_seconds=60)

        assert wrap_info_of(made).creation_path == "auth/approle/role/Prod/secret-id"


def test_other_answers_with_an_accessor_are_not_told_by_it() -> None:
    with client() as vault:
        outcome = vault.read("auth/token/lookup-self", wrap_ttl_seconds=60)

        assert wrap_info_of(outcome).wrapped_accessor == ""


def test_a_wrapped_listing_is_of_a_directory() -> None:
    with client() as vault:
        vault.write("secret/data/a", {"data": {}})

        outcome = vault.list("secret/metadata", wrap_ttl_seconds=60)

        assert wrap_info_of(outcome).creation_path == "secret/metadata/"
        assert data_of(unwrapped(vault, outcome)) == {"keys": ["a"]}


def test_what_is_told_of_a_deleted_version_is_wrapped_and_comes_out_as_that() -> None:
    with client() as vault:
        vault.write("secret/data/a", {"data": {"v": 1}})
        vault.delete("secret/data/a")

        response = unwrapped(vault, vault.read("secret/data/a", wrap_ttl_seconds=60))

        assert response.status == 404
        assert data_of(response)["metadata"]["version"] == 1


def test_a_batch_with_errors_comes_out_with_its_code() -> None:
    with client() as vault:
        vault.write("sys/mounts/transit", {"type": "transit"})
        batch = {"batch_input": [{"plaintext": "aGk="}, {"plaintext": "!"}], "partial_failure_response_code": 207}

        moved = vault.write("transit/encrypt/k", batch, wrap_ttl_seconds=60)
        moved = vault.write("sys/wrapping/rewrap", token=wrap_info_of(moved).token)

        assert unwrapped(vault, moved).status == 207


@pytest.mark.parametrize("path", ["unwrap", "rewrap", "lookup"])
def test_without_any_token_the_rejection_says_that_one_is_missing(path: str) -> None:
    with client() as vault:
        assert rejection(vault.write(f"sys/wrapping/{path}", {}, token="")) == f"PermissionDenied: {NOTHING_GIVEN}"


@pytest.mark.parametrize("path", NODE_PATHS)
@on_loop
async def test_what_a_node_tells_of_itself_is_wrapped_by_the_leader(path: str) -> None:
    async with started_vault() as leader, started_standby(leader) as standby:
        for asked in (leader, standby):
            told = data_of(await asked.read(path, token=leader.root))

            info = wrap_info_of(await asked.read(path, token=leader.root, wrap_ttl_seconds=60))

            assert info.creation_path == path
            assert set(data_of(await leader.write("sys/wrapping/unwrap", token=info.token))) == set(told)


@on_loop
async def test_a_wrapped_response_of_a_node_is_not_lost_with_its_leader() -> None:
    async with started_vault() as leader, started_standby(leader) as standby:
        leader.replica.follow()
        standby.replica.is_leased = False
        future = standby.read("sys/host-info", token=leader.root, wrap_ttl_seconds=60)
        leader.replica.lead()

        wrap_info_of(await future)


@pytest.mark.parametrize("path", ["secret/config", "team/kv/config", "sys/loggers", "sys/internal/ui/mounts"])
def test_a_wrapping_lasts_as_long_as_its_client_asks(path: str) -> None:
    with client() as vault:
        vault.write("sys/mounts/secret/tune", {"max_lease_ttl": 600})
        vault.write("sys/namespaces/team")
        vault.write("team/sys/mounts/kv", {"type": "kv-v2", "config": {"max_lease_ttl": 300}})
        timely, late = (vault.read(path, wrap_ttl_seconds=NINETY_DAYS) for _ in range(2))

        vault.pass_time(NINETY_DAYS - 60)
        response = unwrapped(vault, timely)
        vault.pass_time(60)

        assert wrap_info_of(timely).ttl == NINETY_DAYS
        assert response.data is not None
        assert "not valid" in rejection(vault.write("sys/wrapping/unwrap", token=wrap_info_of(late).token))


@pytest.mark.parametrize("seconds", [NINETY_DAYS, DURATION_NS_MAX // NANOSECONDS + 1])
def test_rewrapping_keeps_a_long_lifetime(seconds: int) -> None:
    with client() as vault:
        info = wrap_info_of(vault.read("secret/config", wrap_ttl_seconds=seconds))

        moved = vault.write("sys/wrapping/rewrap", token=info.token)
        vault.pass_time(NINETY_DAYS - 60)

        found = data_of(vault.write("auth/token/lookup-accessor", {"accessor": wrap_info_of(moved).accessor}))
        assert found["creation_ttl"] == seconds
        assert unwrapped(vault, moved).data is not None


def test_a_wrapping_token_is_an_orphan_with_one_use_one_policy_and_a_lease():
    with client() as vault:
        info = wrap_info_of(vault.read("secret/config", wrap_ttl_seconds=60))

        found = data_of(vault.write("auth/token/lookup-accessor", {"accessor": info.accessor}))

        assert (found["policies"], found["num_uses"], found["orphan"]) == (["response-wrapping"], 1, True)
        assert (found["ttl"], found["explicit_max_ttl"], found["renewable"]) == (60, 60, False)
        assert len(vault.keys("sys/leases/lookup/secret/config")) == 1


def test_a_wrapping_token_can_name_itself_in_the_body():
    with client() as vault:
        token = wrap_info_of(vault.write("sys/wrapping/wrap", {"a": 1}, wrap_ttl_seconds=60)).token

        assert data_of(vault.write("sys/wrapping/unwrap", {"token": token}, token=token)) == {"a": 1}


def test_another_token_cannot_forge_a_wrapping_in_its_cubbyhole():
    with client() as vault:
        token = vault.new_token(policies=["default"]).client_token
        vault.write("cubbyhole/response", {"response": '{"data": {"a": 1}}'}, token=token)

        outcomes = vault.write("sys/wrapping/unwrap", token=token), vault.write("sys/wrapping/unwrap", {"token": token})

        assert {rejection(each) for each in outcomes} == {f"InvalidRequest: {wrapping.NOT_VALID}"}


@pytest.mark.parametrize(
    ("response", "is_wrappable"),
    [
        (Response({}), True),
        (Response(auth="any"), True),  # type: ignore[arg-type]  # any value will do
        (Response(warnings=["w"]), False),
        (Response({}, is_bare=True), False),
        (Response({}, wrap_info="any"), False),  # type: ignore[arg-type]  # as above
    ],
)
def test_only_an_envelope_with_content_is_wrapped(response, is_wrappable):
    assert wrapping.is_wrappable(response) == is_wrappable


# -- within one transaction, which is never committed --


@pytest.fixture(scope="module")
def shared():
    """A vault with the unsealed namespace `safe/`."""
    with client() as vault:
        made = data_of(vault.write("sys/namespaces/safe", {"seal": 'seal "shamir" { shares = 1 threshold = 1 }'}))
        data_of(vault.write("sys/namespaces/safe/unseal", {"key": made["key_shares"][0]}))
        yield vault


@pytest.fixture(scope="module")
def auth(shared):
    return shared.new_token()


@pytest.fixture
def view(shared):
    return shared.fake.view()


@pytest.fixture
def safe(view):
    return view.within(view.namespaces.child(view.namespace, "safe"))


def wrap(view, response, operation=Operation.READ, path="kv/a"):
    request = structs.replace(request_for(operation, path, wrap_ttl_seconds=60), id="id")
    return wrapping.wrap(view, response, request)


def context(view, verb="unwrap", **more):
    request = request_for(Operation.UPDATE, f"sys/wrapping/{verb}", **more)
    return RequestContext(None, request, view, None, None, Attempt(b"", None))


def stored(view, info):
    return wrapping.cubbyholes(view).get(f"{cubbyhole_of(info.accessor)}/response")


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"data": Raw(b'{"a":1}'), "warnings": ["w"], "mount_type": "kv"},
        {"lease": Lease("id", 0, renewable=True)},
        {"lease": Lease("", 5, renewable=False)},
        {"status": 404},
        {"status": 207},
    ],
)
def test_a_response_comes_out_unchanged_and_only_once(view, auth, fields):
    first = wrap(view, Response(auth=auth, **fields)).token
    second = wrapping.rewrap(context(view), first).wrap_info.token

    assert wrapping.unwrap(context(view), second) == Response(auth=auth, **fields)
    for token in (first, second):
        with pytest.raises(InvalidRequest):
            wrapping.unwrap(context(view), token)


@pytest.mark.parametrize(("status", "end"), [(0, ""), (404, ',"is_absent":true'), (207, ',"batch_failure_code":207')])
def test_a_stored_response_has_this_text(view, status, end):
    info = wrap(view, Response({"a": 1}, status=status))

    assert json.loads(stored(view, info))["response"] == (
        '{"request_id":"id","lease_id":"","renewable":false,"lease_duration":0,"data":{"a":1},'
        f'"wrap_info":null,"warnings":null,"auth":null,"mount_type":""{end}}}'
    )


def test_a_listing_keeps_its_one_slash(view):
    assert wrap(view, Response({}), Operation.LIST, "kv/").creation_path == "kv/"


def test_the_creation_time_is_that_of_the_wall_clock(view):
    view.ahead_ns = view.now_ns

    assert wrap(view, Response({})).creation_time.startswith("1970-01-01T00:00:00")


def test_a_huge_response_is_rejected_before_anything_is_stored(view):
    with pytest.raises(TooLarge):
        wrap(view, Response(Raw(b"1" * (SENT_BYTES_MAX + 1))))

    assert not view.transaction.has_changes


def test_an_unfinished_login_cannot_be_prolonged_by_rewrapping(view, auth):
    info = wrap(view, Response(auth=structs.replace(auth, mfa_requirement={})))

    with pytest.raises(InvalidRequest, match="second factor"):
        wrapping.rewrap(context(view), info.token)


def test_a_login_is_recognized_in_the_cubbyhole_of_its_wrapping(view, auth):
    read = Response(Raw(stored(view, wrap(view, Response(auth=auth)))))

    assert wrapping.auth_in_cubbyhole(read, "cubbyhole/response") == auth
    assert wrapping.auth_in_cubbyhole(read, "cubbyhole/responses") is None
    assert wrapping.auth_in_cubbyhole(Response({"response": "no JSON"}), "cubbyhole/response") is None


@pytest.mark.parametrize(("name", "use"), [("response", wrapping.unwrap), ("wrapinfo", wrapping.lookup)])
def test_a_wrapping_without_its_record_is_invalid(view, name, use):
    info = wrap(view, Response({}))
    wrapping.cubbyholes(view).delete(f"{cubbyhole_of(info.accessor)}/{name}")

    with pytest.raises(InvalidRequest):
        use(context(view), info.token)


def test_an_imported_response_must_be_one_that_can_be_unwrapped(view):
    token = wrap(view, Response({})).token
    record, ctx = find_token(view, token), context(view, token=token)

    with pytest.raises(ValueError, match="object"):
        wrapping.add_imported(view, record, "[]", "old/path", "then")
    wrapping.add_imported(view, record, '{"data": {"a": 1}}', "old/path", "then")

    assert wrapping.lookup(ctx) == {"creation_path": "old/path", "creation_time": "then", "creation_ttl": 60}
    assert data_of(wrapping.unwrap(ctx)) == {"a": 1}


def test_a_display_name_alone_makes_no_holder_of_a_request(view):
    _, record = wrapping.wrap_request(view, request_for(Operation.READ, "kv/a"), "wait", 60, "")

    assert wrapping.holds_request(record)
    assert not wrapping.holds_request(structs.replace(record, policies=["default"]))


def test_a_namespace_that_is_being_deleted_wraps_nothing(view):
    with pytest.raises(InvalidRequest, match="being deleted"):
        wrap(view.within(Namespace("Team01", "1", "team/", is_deleting=True)), Response({}))


def test_a_wrapping_of_a_locked_namespace_cannot_be_opened_from_outside(view, safe):
    info = wrap(safe, Response({}))

    view.namespaces.put(structs.replace(safe.namespace, lock="hash"))

    with pytest.raises(Unavailable):
        wrapping.unwrap(context(view), info.token)


def test_rewrapping_leaves_a_response_in_its_namespace(view, safe):
    moved = wrapping.rewrap(context(view), wrap(safe, Response({})).token)

    assert stored(safe, moved.wrap_info)


@pytest.mark.parametrize(("verb", "is_confidential"), [("unwrap", True), ("rewrap", True), ("lookup", False)])
def test_only_a_response_from_a_sealable_namespace_stays_out_of_the_log(view, safe, verb, is_confidential):
    for owner, expected in ((view, False), (safe, is_confidential)):
        getattr(wrapping, verb)(ctx := context(view, verb), wrap(owner, Response({})).token)

        assert ctx.attempt.is_confidential == expected
