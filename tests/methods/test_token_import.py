"""The import of tokens and leases in states that are hard to reach in a real server, and of malformed tokens."""

import base64
import hashlib
import hmac
import json
import os
import random

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct

from conclave.formats import import_stream
from conclave.formats.timestamps import rfc3339
from conclave.sdk import Engine, Response
from conclave.sdk.engine import Operation
from conclave.sdk.importing import ImportedLease, Importer
from tests.clients import client, rejection
from tests.support.fakes import data_of, request_for
from tests.support.providers import okta
from tests.support.vault_snapshots import varint
from tests.system.snapshot_files import pieces_of

SECOND = 10**9
HOUR, DAY = 3600, 24 * 3600
SALT, KEYS = b"salt", {1: b"1" * 32, 2: b"2" * 32}


class Account(Struct):
    name: str


class AccountsImporter(Importer):
    def import_records(self, ctx):
        del ctx

    def import_lease(self, ctx, lease):
        del ctx
        return ImportedLease(Account(lease.internal_data["name"]))


class Accounts(Engine):
    """Notes the leases that it revokes."""

    type = "accounts"
    importer = f"{__name__}:AccountsImporter"

    def __init__(self):
        super().__init__()
        self.revoked = set()

    def end_lease(self, ctx, lease):
        del ctx
        self.revoked.add(lease.id.rpartition("/")[2])


def text_of(content):
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()


def message(fields):
    """Return a protobuf message; the values are integers or bytes."""
    return b"".join(
        varint(number << 3) + varint(value)
        if isinstance(value, int)
        else varint(number << 3 | 2) + varint(len(value)) + value
        for number, value in fields.items()
    )


def long_form(token):
    return "hvs." + text_of(message({1: 1, 2: bytes(32), 3: message({1: token.encode(), 2: 7})}))


def jwt_form(token):
    claims = json.dumps({"type": "wrapping", "jti": token}).encode()
    return f"eyJhbGciOiJFUzUxMiJ9.{text_of(claims)}.{text_of(bytes(132))}"


def mount(path, kind, **more):
    return {"path": path, "type": kind, "uuid": f"uuid-of-{kind}", "accessor": f"{kind}_1234", **more}


class Old:
    """The records of a source, and the server that imports them."""

    def __init__(self, vault, accounts):
        self.vault, self.accounts = vault, accounts
        self.now = vault.fake.view().now_ns // SECOND
        self.methods = [mount("token/", "token")]
        self.records = {"sys/token/salt": SALT}

    def time(self, seconds):
        return rfc3339((self.now + seconds) * SECOND)

    def token(self, label, *, left=HOUR, age=60, lease=None, **fields):
        """Add a token that expires in `left` seconds; None: it has no lease."""
        text = "hvs." + label.ljust(24, "x")
        name = "h" + hmac.new(SALT, text.encode(), hashlib.sha256).hexdigest()
        token = {"id": text, "accessor": label.ljust(24, "a"), "policies": ["default"], "path": "auth/token/create"}
        token |= {"creation_time": self.now - age, "ttl": HOUR * SECOND, **fields}
        self.records[f"sys/token/id/{name}"] = token
        if left is not None:
            self._lease(f"{token['path']}/{name}", left, {"auth": {"renewable": True}, **(lease or {})})
        return text

    def batch(self, changes=None, term=1):
        fields = {4: b"default", 5: b"auth/token/create", 9: self.now - 60, 10: HOUR * SECOND, 16: b"root", 18: 2}
        nonce = os.urandom(12)
        encrypted = AESGCM(KEYS[term]).encrypt(nonce, message(fields | (changes or {})), None)
        return "hvb." + text_of(term.to_bytes(4) + b"\2" + nonce + encrypted)

    def secret(self, name, holder, *, left=HOUR, at="accounts", **more):
        secret = {"renewable": True, "lease": HOUR * SECOND, "internal_data": {"name": name}}
        fields = {"client_token": holder, "path": f"{at}/creds", "secret": secret, "data": {"password": "hunter2"}}
        self._lease(f"{at}/creds/{name}", left, fields | more)

    def _lease(self, lease_id, left, fields):
        times = {"issue_time": self.time(-60), "expire_time": self.time(left)}
        self.records[f"sys/expire/id/{lease_id}"] = {"lease_id": lease_id, **times, **fields}

    def run(self):
        """Import the records, and return the report."""
        keys = [{"Term": term, "Value": base64.b64encode(key).decode()} for term, key in KEYS.items()]
        mounts = [mount("cubbyhole/", "cubbyhole"), mount("accounts/", "accounts"), mount("atlas/", "mongodbatlas")]
        core = {
            "core/keyring": {"Keys": keys},
            "core/mounts": {"entries": mounts},
            "core/auth": {"entries": self.methods},
        }
        records = sorted(
            (k, v if isinstance(v, bytes) else json.dumps(v).encode()) for k, v in (self.records | core).items()
        )
        request = request_for(Operation.UPDATE, "sys/import", token=self.vault.fake.root)
        header = import_stream.Header(import_stream.VERSION, "vault", "source", 7, 3)
        request.upload = pieces_of(b"".join(import_stream.encode(header, records)))
        return data_of(self.vault.send(request))

    def valid(self, *tokens):
        return [isinstance(self.vault.read("auth/token/lookup-self", token=each), Response) for each in tokens]

    def revoked(self):
        self.vault.pass_time(2)
        return self.accounts.revoked


@pytest.fixture
def old():
    accounts = Accounts()
    with client({"accounts": accounts}) as vault:
        yield Old(vault, accounts)


def reasons(findings, prefix):
    return [each["reason"] for each in findings if each["path"].startswith(prefix)]


@pytest.mark.parametrize(
    "state",
    [{"left": -5}, {"left": None}, {"num_uses": -1}, {"lease": {"revokeErr": "failed"}}, {"path": "auth/gone/login"}],
    ids=["expired", "without a lease", "being revoked", "irrevocable", "of a method that is being disabled"],
)
def test_a_dead_token_ends_with_its_children_and_leases(old, state):
    old.methods.append(mount("gone/", "userpass", tainted=True))
    dead = old.token("dead", **state)
    child, other = old.token("child", parent=dead), old.token("other")
    for name, holder in {"dead": dead, "child": child, "other": other}.items():
        old.secret(name, holder)

    old.run()

    assert old.valid(dead, child, other) == [False, False, True]
    assert old.revoked() == {"dead", "child"}
    assert len(old.vault.keys("auth/token/accessors")) == 2  # with the cluster's root token


def test_a_token_whose_parent_is_missing_becomes_an_orphan(old):
    token = old.token("child", parent="hvs." + "m" * 24)
    old.run()
    assert old.vault.data("auth/token/lookup-self", token=token)["orphan"]


def test_a_token_may_seem_older_than_its_ancestors(old):
    parent = old.token("parent", age=20, parent=old.token("first", age=10))
    child = old.token("child", age=30, parent=parent)
    old.run()
    assert old.valid(parent, child) == [True, True]


@pytest.mark.parametrize(
    "fields",
    [
        {"inline_policy": 'path "*" { capabilities = ["deny"] }'},
        {"no_identity_policies": True, "entity_id": "someone"},
        {"policies": ["response-wrapping"], "internal_meta": {"control_group": "{}"}},
        {"bound_cidrs": ["/run/socket"]},
        {"num_uses": "many"},
    ],
)
def test_a_token_with_a_restriction_that_is_lacking_is_reported_with_its_children(old, fields):
    token = old.token("odd", **fields)
    child = old.token("child", parent=token)

    report = old.run()

    assert old.valid(token, child) == [False, False]
    assert len(reasons(report["skipped"], "auth/token/accessors/")) == 2
    assert "hvs." not in str(report)


def test_a_token_of_the_cluster_is_never_replaced(old):
    old.vault.new_token(id="chosen", display_name="ours")
    old.token("theirs", id="chosen")
    assert "same text" in reasons(old.run()["skipped"], "auth/token/")[0]
    assert old.vault.data("auth/token/lookup-self", token="chosen")["display_name"] == "token-ours"


def test_a_circle_of_parents_is_reported(old):
    old.token("one", parent=old.token("two", parent=old.token("one")))
    assert reasons(old.run()["skipped"], "auth/token/") == ["it has 128 ancestors or more"] * 2


def test_an_unknown_field_of_a_token_is_reported(old):
    old.token("new", bound_device="laptop")
    assert "bound_device" in reasons(old.run()["changed"], "auth/token/accessors/new")[0]


def test_an_accessor_may_be_a_uuid(old):
    accessor = "8a1b6c2e-4f5d-4e3a-9b7c-0d1e2f3a4b5c"
    token = old.token("early", accessor=accessor)
    old.run()
    assert accessor in old.vault.keys("auth/token/accessors")
    old.vault.write("auth/token/revoke-accessor", {"accessor": accessor})
    assert old.valid(token) == [False]


@pytest.mark.usefixtures("loopback_only")
def test_a_token_of_okta_is_renewed_with_its_stored_password(old):
    old.methods.append(mount("okta/", "okta", table="auth"))
    lease = {"auth": {"renewable": True, "internal_data": {"password": okta.PASSWORD}}}
    token = old.token("ada", path=f"auth/okta/login/{okta.USER}", meta={"username": okta.USER}, lease=lease)
    old.run()

    with okta.okta_server() as server:
        old.vault.write("auth/okta/config", {"org_name": "acme", "base_url": server.address})

        assert old.vault.write("auth/token/renew-self", token=token).auth.client_token == token
        assert server.asked[0].body["password"] == okta.PASSWORD


def test_tokens_of_a_skipped_method_work_but_do_not_renew(old):
    old.methods.append(mount("kerberos/", "kerberos"))
    tokens = [old.token(label, path="auth/kerberos/login") for label in ("one", "two")]

    report = old.run()

    assert len(reasons(report["changed"], "auth/kerberos/")) == 1
    assert old.valid(*tokens) == [True, True]
    assert "not renewable" in rejection(old.vault.write("auth/token/renew-self", token=tokens[0]))


def test_a_revoked_prefix_ends_an_imported_token(old):
    tokens = [old.token("one", path="auth/token/create/ci"), old.token("two")]
    old.run()
    old.vault.write("sys/leases/revoke-prefix/auth/token/create/ci")
    assert old.valid(*tokens) == [False, True]


def test_a_long_token_is_accepted_wherever_its_id_is(old):
    token = long_form(old.token("long"))
    old.run()
    assert old.vault.data("auth/token/lookup-self", token=token)["id"] == token
    assert data_of(old.vault.write("sys/capabilities", {"token": token, "path": "cubbyhole/a"}))["capabilities"] != [
        "deny"
    ]
    old.vault.write("auth/token/revoke", {"token": token})
    assert old.valid(token) == [False]


@pytest.mark.parametrize("form", [long_form, jwt_form])
def test_only_an_imported_token_has_other_forms(old, form):
    own = [old.vault.fake.root, old.vault.new_token().client_token, old.vault.new_token(id="chosen").client_token]
    imported = [old.token("leased"), old.token("root", left=None, policies=["root"], ttl=0)]
    assert old.valid(*map(form, own)) == [False] * 3

    old.run()

    assert old.valid(*map(form, own + imported)) == [False] * 3 + [True] * 2


def test_a_batch_token_in_use_ends_at_once_with_its_parent_or_the_old_keys(old):
    parent = old.token("parent")
    tokens = old.batch({3: long_form(parent).encode()}), old.batch()
    old.run()
    assert old.valid(*tokens, *tokens) == [True] * 4

    old.vault.write("auth/token/revoke", {"token": parent})
    assert old.valid(*tokens) == [False, True]
    old.vault.delete("auth/token/imported-keys")
    assert old.valid(*tokens) == [False, False]


def test_a_batch_token_in_use_ends_at_once_when_its_entity_is_disabled(old):
    old.run()
    entity_id = data_of(old.vault.write("identity/entity", {"name": "ada"}))["id"]
    token = old.batch({14: entity_id.encode()})
    assert old.valid(token, token) == [True, True]

    old.vault.write(f"identity/entity/id/{entity_id}", {"disabled": True})

    assert old.valid(token) == [False]


def test_the_audit_log_has_no_form_of_a_token_in_clear(old, tmp_path):
    token, file = old.token("audited"), tmp_path / "audit.log"
    forms = [token, long_form(token), jwt_form(token), old.batch({3: token.encode()})]
    old.run()
    data_of(old.vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(file)}}))

    for text in forms:
        assert old.valid(text, text[:30] + "!" + text[30:]) == [True, False]
        data_of(old.vault.write("auth/token/lookup", {"token": text}))

    assert "lookup-self" in file.read_text()
    assert [text for text in forms if text[:30] in file.read_text()] == []


def test_malformed_tokens_get_the_ordinary_denial(old):
    long, batch = long_form(old.token("long")), old.batch()
    old.run()
    denial = rejection(old.vault.read("auth/token/lookup-self", token="unknown"))
    draw = random.Random(0)
    texts = [text[:end] for text in (long[:-4], batch) for end in range(1, len(text), 3)]
    texts += [start + text_of(draw.randbytes(draw.randrange(200))) for start in ("hvs.CAES", "hvb.AAAAAQI", "b.") * 30]
    texts += [
        "hvs.CAES" + "_" * 200,
        "hvs.CAES" + "é" * 90,
        long + "A" * 20_000,
        "hvs." + text_of(message({1: 1, 2: bytes(60)})),
    ]
    payloads = (b"[" * 1400, b"{}", b'{"type":"wrapping","jti":7}', b'{"type":"wrapping","jti":""}', b"\xff" * 60)
    texts += [f"eyJ{'a' * 60}.{text_of(payload)}.c" for payload in payloads]

    assert {rejection(old.vault.read("auth/token/lookup-self", token=text)) for text in texts} == {denial}


def test_batch_tokens_of_every_term_work_unless_they_would_grant_more(old):
    good = [old.batch(term=1), old.batch(term=2), old.batch().replace("hvb.", "b.")]
    changes = [
        {9: old.now - 2 * HOUR},
        {9: old.now + 60},
        {4: b"root"},
        {20: b"a policy"},
        {21: 1},
        {18: 1},
        {16: b"abcdef"},
    ]
    bad = [old.batch(each) for each in (*changes, {3: b"hvs.missing"}, {15: b"10.0.0.0/8"}, {15: b"/run/socket"})]

    old.run()

    assert old.valid(*good) == [True] * len(good)
    assert old.valid(*bad) == [False] * len(bad)


def test_an_access_token_of_an_oidc_provider_gets_the_fields_of_ours_and_no_policy(old):
    client_id = message({1: b"client_id", 2: b"wiki"})
    text = old.batch({5: b"oidc/provider/shop/token", 14: b"ada", 19: client_id, 20: b"a policy", 21: 1})
    old.run()

    found = data_of(old.vault.write("auth/token/lookup", {"token": text}))

    assert found["meta"] == {"client_id": "wiki", "sub": "ada", "scope": "openid"}
    assert (found["path"], found["policies"], found["entity_id"]) == ("identity/oidc/provider/shop/token", [], "")


def test_the_old_keys_are_deleted_after_the_longest_lifetime_of_a_batch_token(old):
    old.methods.append(mount("kerberos/", "kerberos", table="auth", config={"max_lease_ttl": 90 * DAY * SECOND}))
    token = old.batch({10: 90 * DAY * SECOND})
    old.run()

    old.vault.pass_time(89 * DAY)
    assert old.valid(token) == [True]
    old.vault.pass_time(2 * DAY)
    assert rejection(old.vault.read("auth/token/imported-keys")) == "NotFound"


def test_a_lease_keeps_its_id_and_times(old):
    old.secret("one", old.token("holder"), last_renewal_time=old.time(-30))

    assert old.run()["counts"]["leases"] == 1

    found = data_of(old.vault.write("sys/leases/lookup", {"lease_id": "accounts/creds/one"}))
    times = [found[name] for name in ("issue_time", "last_renewal", "expire_time")]
    assert (times, found["renewable"]) == ([old.time(-60), old.time(-30), old.time(HOUR)], True)


def test_leases_that_have_run_out_or_are_irrevocable_are_revoked(old):
    holder = old.token("holder")
    old.secret("expired", holder, left=-5)
    old.secret("irrevocable", holder, revokeErr="the database is down")
    old.secret("live", holder)
    old.secret("of-nobody", "hvs.missing")
    old.run()
    assert old.revoked() == {"expired", "irrevocable"}


def test_the_lease_of_a_batch_token_ends_with_that_tokens_parent(old):
    parent = old.token("parent")
    old.secret("of-child", old.batch({3: parent.encode()}))
    old.secret("of-orphan", old.batch())
    old.run()
    old.vault.write("auth/token/revoke", {"token": parent})
    assert old.revoked() == {"of-child"}


def test_each_lease_of_a_skipped_mount_is_reported_without_its_secrets(old):
    for name in ("one", "two"):
        old.secret(name, old.token("holder"), at="atlas")

    report = old.run()

    assert {"atlas/creds/one", "atlas/creds/two"} <= {each["path"] for each in report["skipped"]}
    assert "leases" not in report["counts"]
    assert "hunter2" not in str(report)
    assert "hvs." not in str(report)


@pytest.mark.parametrize("ahead", [DAY, -DAY])
def test_lifetimes_stay_true_in_a_cluster_whose_time_was_reset(old, ahead):
    fake = old.vault.fake
    fake.store.ahead_ns = fake.pipeline.ahead_ns = ahead * SECOND
    old.now -= ahead
    parent = old.token("parent", explicit_max_ttl=HOUR * SECOND)
    tokens = parent, old.batch({3: parent.encode()}), old.token("dead", left=-5), old.batch({10: SECOND})
    old.secret("valid", parent)
    old.secret("expired", parent, left=-5)
    with pytest.raises(AssertionError, match="sys/clock/reset"):
        old.run()

    old.vault.write("sys/clock/reset", {"revoke_expired": True})
    old.run()

    assert old.valid(*tokens) == [True, True, False, False]
    assert old.revoked() == {"expired"}
    assert old.vault.write("auth/token/renew", {"token": parent}).auth.lease_duration > HOUR - 100
    old.vault.pass_time(HOUR)
    assert not any(old.valid(*tokens))
