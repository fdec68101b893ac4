"""A mock of Google Cloud. Each service is below a path of its own: `/iam/v1/…`.

Paths, methods, queries and fields follow the discovery documents in google-api-python-client 2.204.1. Those do not describe
errors, delays, the token address, the published certificates or the metadata server.

It checks signatures, tokens, paths, queries and the fields of bodies. A request that Google would not understand is a
`mistake`, and fails the test. New accounts and keys can stay invisible for a while, and any call can fail before or after
it has had its effect. The errors follow Google's page on organization policies, and reports of users: issues 10227 and 19624
of terraform-provider-google, and issue 37 of vault-plugin-secrets-gcp. The lengths of delays are assumptions.
"""

import base64
import copy
import datetime as dt
import json
import re
import secrets
import threading
import time
from contextlib import contextmanager
from functools import cache
from urllib.parse import parse_qsl, unquote

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.outside import outside_server

PROJECT = "shop"
ZONE = "europe-west1-b"
SCOPE = "https://www.googleapis.com/auth/cloud-platform"
DENIAL = "Permission denied on resource (or it may not exist)."
ACCOUNT = r"v1/projects/([^/]+)/serviceAccounts/([^/:]+)"
COMPUTE = r"compute/v1/projects/shop"
IN_BODY, IN_QUERY = (None, {"options": {"requestedPolicyVersion": 3}}), ({"options.requestedPolicyVersion": "3"}, None)
IN_OLD_QUERY = {"optionsRequestedPolicyVersion": "3"}, None
POSTS, GETS, FILES = (
    ("POST :getIamPolicy", "POST :setIamPolicy"),
    ("GET :getIamPolicy", "POST :setIamPolicy"),
    ("GET /iam", "PUT /iam"),
)
POLICIES = (
    ("crm/v3/(projects/*)", POSTS, IN_BODY),
    ("pubsub/v1/(projects/*/topics/*)", GETS, IN_QUERY),
    ("iam/v1/(projects/*/serviceAccounts/*)", POSTS, IN_QUERY),
    ("iam/v1/(projects/*/locations/*/workloadIdentityPools/*|locations/*/workforcePools/*)", POSTS, IN_BODY),
    ("compute/compute/v1/(projects/*/zones/*/disks/*)", ("GET /getIamPolicy", "POST /setIamPolicy"), IN_OLD_QUERY),
    ("storage/storage/v1/(b/*|b/*/managedFolders/*)", FILES, IN_OLD_QUERY),
    ("storage/storage/v1/(b/*/o/*)", FILES, (None, None)),
    ("bigquery/bigquery/v2/(projects/*/datasets/*)", ("GET ", "PATCH "), ({"accessPolicyVersion": "3"}, None)),
    (
        "bigquery/bigquery/v2/(projects/*/datasets/*/tables/*)",
        POSTS,
        (None, {"options": {"requestedPolicyVersion": 1}}),
    ),
)
"""The encoded path of a resource, the methods that read and write its policy, and the query and the body of a read."""


@cache
def private_key(number):
    """Return one of the keys that tests share, because generating them takes long."""
    del number
    return rsa.generate_private_key(65537, 2048)


@cache
def certificate(number):
    key, name = private_key(number), x509.Name.from_rfc4514_string("CN=google")
    times = (dt.datetime(year, 1, 1, tzinfo=dt.UTC) for year in (2020, 2090))
    built = x509.CertificateBuilder(name, name, key.public_key(), 1, *times).sign(key, hashes.SHA256())
    return built.public_bytes(Encoding.PEM).decode()


def email_of(name, project=PROJECT):
    return f"{name}@{project}.iam.gserviceaccount.com"


class Failure(Exception):
    def __init__(self, code, message, **more):
        self.response = code, {"error": {"code": code, "message": message, **more}}


def require(condition, message, status=400):
    if not condition:
        raise Failure(status, message)


class GoogleCloud:
    """The state of the mock.

    Attributes:
        accounts: by email; each has `keys`, by id.
        policies: by the name of the resource.
        faults: pairs of a pattern for "METHOD /path" and a response, each used once. With a third item, the call has its
            effect first. A function is called instead, and the request goes on.
        lag_seconds: how long accounts and keys that the API creates stay invisible, unless `settle` is called.
        missing_status: for an account or a key that is invisible or deleted; Google uses both 404 and 403.
        denied: a pattern of the requests for which the caller lacks the permission.
        constraints: the organization policies that apply, such as "iam.disableServiceAccountKeyUpload".
    """

    def __init__(self):
        self.now = time.time
        self.address, self.asked, self.mistakes, self.faults = "", [], [], []
        self.accounts, self.instances, self.groups, self.tokens = {}, {}, {}, {}
        self.policies = {f"projects/{PROJECT}": {"etag": "0"}}
        self.lag_seconds, self._visible_at = 0, {}
        self.missing_status, self.denied, self.constraints = 404, "", set()
        self._lock = threading.Lock()

    # -- for tests --

    def add_account(self, name, project=PROJECT):
        email = email_of(name, project)
        self.accounts[email] = {
            "email": email,
            "uniqueId": str(10**20 + secrets.randbelow(10**19)),
            "projectId": project,
            "keys": {},
        }
        return email

    def key_file(self, email, number=0):
        """Give an account a key that Google has generated, and return its file."""
        account, key_id = self.accounts[email], secrets.token_hex(20)
        account["keys"][key_id] = {"pem": certificate(number), "keyOrigin": "GOOGLE_PROVIDED"}
        pem = private_key(number).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
        names = {"client_email": email, "client_id": account["uniqueId"], "project_id": account["projectId"]}
        key = {"private_key_id": key_id, "private_key": pem, "token_uri": f"{self.address}/oauth2/token"}
        return json.dumps({"type": "service_account", **names, **key})

    def config(self, *services):
        """Return the configuration of a mount with an account of its own."""
        endpoints = {name: f"{self.address}/{name}" for name in services}
        return {"credentials": self.key_file(self.add_account("conclave")), "custom_endpoint": endpoints}

    def add_instance(self, name, **labels):
        link = f"https://www.googleapis.com/compute/v1/projects/{PROJECT}/zones/{ZONE}/instances/{name}"
        self.instances[name] = {"id": "4711", "name": name, "status": "RUNNING", "selfLink": link, "labels": labels}
        return link

    def identity_claims(self, email, instance, audience):
        machine = {"project_id": PROJECT, "project_number": 42, "zone": ZONE, "instance_id": "4711"}
        machine |= {"instance_name": instance, "instance_creation_timestamp": 1_700_000_000}
        times = {"iat": int(self.now()), "exp": int(self.now()) + 3600}
        names = {"iss": "https://accounts.google.com", "sub": self.accounts[email]["uniqueId"], "aud": audience}
        return names | times | {"google": {"compute_engine": machine}}

    def identity(self, email, instance, audience, **changes):
        """Return the token that the metadata server gives an instance."""
        claims = self.identity_claims(email, instance, audience) | changes
        return jwt.encode(claims, jwt.Key.load(private_key(1), "RS256"), headers={"kid": "google-1"})

    def roles(self, resource, email):
        policy = self.policies[resource]
        bound = {each["role"] for each in policy.get("bindings", ()) if any(email in one for one in each["members"])}
        return bound | {each["role"] for each in policy.get("access", ()) if each.get("userByEmail") == email}

    def settle(self):
        self.lag_seconds = 0
        self._visible_at.clear()

    def hide(self, name, seconds):
        self._visible_at[name] = self.now() + seconds

    @property
    def _hidden(self):
        return {name for name, visible_at in self._visible_at.items() if self.now() < visible_at}

    # -- requests --

    def respond(self, asked):
        request = f"{asked.method} {asked.path}"
        with self._lock:
            self.asked.append(request)
            fault = next((each for each in self.faults if re.search(each[0], request)), None)
            if fault:
                self.faults.remove(fault)
        if fault and callable(fault[1]):
            fault = fault[1]()
        elif fault and len(fault) == 2:
            return fault[1]
        try:
            with self._lock:
                response = 200, copy.deepcopy(self._route(asked))
        except Failure as failure:
            response = failure.response
        except (AssertionError, KeyError, TypeError, ValueError) as error:
            self.mistakes.append(f"{request}: {error!r}")
            response = 400, {"error": {"code": 400, "message": "Invalid request"}}
        return fault[1] if fault else response

    def _route(self, asked):
        _, service, path = asked.path.split("/", 2)
        request = f"{asked.method} {service} {path}"
        if service not in ("api", "oauth2", "computeMetadata"):
            require(asked.headers.get("authorization", "")[7:] in self.tokens, "Invalid credentials", 401)
            assert asked.body is None or asked.headers["content-type"] == "application/json"
        require(not (self.denied and re.search(self.denied, request)), DENIAL, 403)
        for pattern, handler in (
            ("POST oauth2 token", self._token),
            ("GET api oauth2/v1/certs", lambda _: {"google-1": certificate(1)}),
            ("GET api service_accounts/v1/metadata/x509/([^/]+)", self._published),
            ("GET computeMetadata v1/instance/service-accounts/([^/]+)/identity", self._identity),
            ("POST iam v1/projects/([^/]+)/serviceAccounts", self._create_account),
            (f"(GET|DELETE) iam {ACCOUNT}", self._account),
            (f"POST iam {ACCOUNT}/keys:upload", self._upload),
            (f"POST iam {ACCOUNT}/keys", self._create_key),
            ("GET iam v1/projects/([^/]+)/serviceAccounts", self._list_accounts),
            (f"GET iam {ACCOUNT}/keys", self._list_keys),
            (f"(GET|DELETE) iam {ACCOUNT}/keys/([0-9a-f]+)", self._key),
            ("POST iamcredentials v1/projects/-/serviceAccounts/([^/]+):generateAccessToken", self._impersonate),
            ("POST iamcredentials v1/projects/-/serviceAccounts/([^/]+):signJwt", self._sign),
            ("POST crm v1/projects/([^/]+):getAncestry", self._ancestry),
            (f"GET compute {COMPUTE}/zones/{ZONE}/instances/([^/]+)", self._instance),
            (f"POST compute {COMPUTE}/((?:zones|regions)/[^/]+/instanceGroups/[^/]+)/listInstances", self._members),
        ):
            if found := re.fullmatch(pattern, request):
                return handler(asked, *found.groups())
        return self._policy(asked, service)

    def _policy(self, asked, service):
        for pattern, (read, write), options in POLICIES:
            path = pattern.replace("*", "[^/:]+")
            if found := re.fullmatch(rf"/{path}(|[:/][gs]etIamPolicy|/iam)", asked.raw_path):
                resource, method = unquote(found[1]), f"{asked.method} {found[2]}"
                require(resource in self.policies, "Not found", 404)
                assert method in (read, write)
                if method == write:
                    return self._set_policy(asked, service, resource)
                assert (asked.query or None, asked.body) == options
                return self.policies[resource]
        raise AssertionError("no such route")

    def _find(self, name, project="-"):
        account = next((each for each in self.accounts.values() if name in (each["email"], each["uniqueId"])), None)
        is_shown = account and account["email"] not in self._hidden and project in ("-", account["projectId"])
        self._require_shown(is_shown, project)
        return account

    def _require_shown(self, is_shown, project):
        status = 403 if project == "-" else self.missing_status
        require(is_shown, DENIAL if status == 403 else "It does not exist.", status)

    def _keys(self, account):
        return {key_id: key for key_id, key in account["keys"].items() if key_id not in self._hidden}

    def _granted(self, email, scopes):
        token = f"ya29.{secrets.token_hex(16)}"
        self.tokens[token] = email, scopes
        return token

    def _token(self, asked):
        form = dict(parse_qsl(asked.body))
        assert form["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
        claims = jwt.decode(form["assertion"], options={"verify_signature": False})
        assert claims["iat"] - 60 <= self.now() < claims["exp"] <= claims["iat"] + 3600
        assert claims["aud"] == "https://oauth2.googleapis.com/token"
        account = self.accounts.get(claims["iss"], {"keys": {}})
        key = self._keys(account).get(jwt.get_unverified_header(form["assertion"])["kid"])
        try:
            public = x509.load_pem_x509_certificate(key["pem"].encode() if key else b"").public_key()
            jwt.PyJWS().decode(form["assertion"], jwt.Key.load(public, "RS256"))
        except ValueError, jwt.PyJWTError:
            failure = Failure(400, "")
            failure.response = 400, {"error": "invalid_grant", "error_description": "Invalid JWT Signature."}
            raise failure from None
        return {"access_token": self._granted(claims["iss"], claims["scope"].split()), "expires_in": 3599}

    def _published(self, _, name):
        require(any(name in (each["email"], each["uniqueId"]) for each in self.accounts.values()), "Not found", 404)
        return {"system": certificate(2)} | {key_id: key["pem"] for key_id, key in self._keys(self._find(name)).items()}

    def _identity(self, asked, name):
        assert (asked.headers["metadata-flavor"], asked.query["format"]) == ("Google", "full")
        email = self._find(email_of("web") if name == "default" else name)["email"]
        return self.identity(email, "web-1", asked.query["audience"]).encode()

    def _create_account(self, asked, project):
        assert asked.body.keys() == {"accountId", "serviceAccount"}
        assert re.fullmatch("[a-z][-a-z0-9]{4,28}[a-z0-9]", asked.body["accountId"])
        assert len(asked.body["serviceAccount"]["displayName"].encode()) <= 100
        require(project == PROJECT, "Permission 'iam.serviceAccounts.create' denied", 403)
        require(email_of(asked.body["accountId"]) not in self.accounts, "Service account already exists", 409)
        email = self.add_account(asked.body["accountId"])
        self.hide(email, self.lag_seconds)
        return self._shown_account(self.accounts[email])

    def _shown_account(self, account):
        name = f"projects/{account['projectId']}/serviceAccounts/{account['email']}"
        return {"name": name} | {field: value for field, value in account.items() if field != "keys"}

    def _account(self, _, method, project, name):
        account = self._find(name, project)
        if method == "GET":
            return self._shown_account(account)
        del self.accounts[account["email"]]
        member = f"serviceAccount:{account['email']}"
        for binding in (each for policy in self.policies.values() for each in policy.get("bindings", ())):
            binding["members"] = [f"deleted:{each}?uid=1" if each == member else each for each in binding["members"]]
        return {}

    def _shown_key(self, account, key_id):
        name = f"projects/{account['projectId']}/serviceAccounts/{account['email']}/keys/{key_id}"
        return {"name": name, "keyOrigin": account["keys"][key_id]["keyOrigin"], "keyType": "USER_MANAGED"}

    def _upload(self, asked, project, name):
        assert asked.body.keys() == {"publicKeyData"}
        account, pem = self._find(name, project), base64.b64decode(asked.body["publicKeyData"], validate=True)
        uploaded = x509.load_pem_x509_certificate(pem)
        assert uploaded.version is x509.Version.v3
        assert uploaded.not_valid_before_utc.timestamp() <= self.now() < uploaded.not_valid_after_utc.timestamp()
        self._check_new_key(account, "iam.disableServiceAccountKeyUpload", "iam.serviceAccountKeyExpiryHours")
        key_id = secrets.token_hex(20)
        account["keys"][key_id] = {"pem": pem.decode(), "keyOrigin": "USER_PROVIDED"}
        self.hide(key_id, self.lag_seconds)
        return self._shown_key(account, key_id)

    def _create_key(self, asked, project, name):
        assert asked.body == {"keyAlgorithm": "KEY_ALG_RSA_2048", "privateKeyType": "TYPE_GOOGLE_CREDENTIALS_FILE"}
        account = self._find(name, project)
        self._check_new_key(account, "iam.disableServiceAccountKeyCreation")
        file = self.key_file(account["email"])
        key_id = json.loads(file)["private_key_id"]
        self.hide(key_id, self.lag_seconds)
        return self._shown_key(account, key_id) | {"privateKeyData": base64.b64encode(file.encode()).decode()}

    def _check_new_key(self, account, *constraints):
        if violated := [{"type": f"constraints/{each}"} for each in self.constraints.intersection(constraints)]:
            message = "Key creation is not allowed on this service account."
            raise Failure(400, message, status="FAILED_PRECONDITION", details=[{"violations": violated}])
        require(len(account["keys"]) < 10, "Precondition check failed.")

    def _list_accounts(self, asked, project):
        """Return one account for each page."""
        shown = [
            each
            for each in self.accounts.values()
            if each["projectId"] == project and each["email"] not in self._hidden
        ]
        place = int(asked.query.get("pageToken", 0))
        more = {"nextPageToken": str(place + 1)} if shown[place + 1 :] else {}
        return {"accounts": [self._shown_account(shown[place])]} | more

    def _list_keys(self, asked, project, name):
        assert asked.query == {"keyTypes": "USER_MANAGED"}
        account = self._find(name, project)
        keys = [self._shown_key(account, key_id) for key_id in self._keys(account)]
        return {"keys": keys} if keys else {}

    def _key(self, asked, method, project, name, key_id):
        account = self._find(name, project)
        self._require_shown(key_id in self._keys(account), project)
        if method == "DELETE":
            del account["keys"][key_id]
            return {}
        assert asked.query in ({}, {"publicKeyType": "TYPE_X509_PEM_FILE"})
        public = {"publicKeyData": base64.b64encode(account["keys"][key_id]["pem"].encode()).decode()}
        return self._shown_key(account, key_id) | (public if asked.query else {})

    def _impersonate(self, asked, name):
        assert asked.body.keys() == {"scope", "lifetime"}
        assert re.fullmatch(r"\d+s", asked.body["lifetime"])
        seconds = int(asked.body["lifetime"][:-1])
        require(seconds <= 3600, "The lifetime exceeds the maximum")
        expires = dt.datetime.fromtimestamp(self.now() + seconds, dt.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        return {"accessToken": self._granted(self._find(name)["email"], asked.body["scope"]), "expireTime": expires}

    def _sign(self, asked, name):
        self._find(name)
        signed = jwt.encode(
            json.loads(asked.body["payload"]), jwt.Key.load(private_key(2), "RS256"), headers={"kid": "system"}
        )
        return {"keyId": "system", "signedJwt": signed}

    def _ancestry(self, asked, project):
        assert asked.body == {}
        chain = (("project", project), ("folder", "7"), ("organization", "9"))
        return {"ancestor": [{"resourceId": {"type": kind, "id": name}} for kind, name in chain]}

    def _instance(self, _, name):
        require(name in self.instances, "The resource was not found", 404)
        return self.instances[name]

    def _members(self, asked, group):
        """Return one instance for each page. As at Google, the filter is a regular expression, and may empty a page."""
        assert asked.body == {"instanceState": "ALL"}
        require(group in self.groups, "The resource was not found", 404)
        place, links = int(asked.query.get("pageToken", 0)), self.groups[group]
        pattern = asked.query["filter"].removeprefix("instance eq ")
        items = [{"instance": link} for link in links[place : place + 1] if re.fullmatch(pattern, link)]
        return ({"items": items} if items else {}) | ({"nextPageToken": str(place + 1)} if links[place + 1 :] else {})

    def _set_policy(self, asked, service, resource):
        before = self.policies[resource]
        if asked.method == "PATCH":
            assert asked.body.keys() == {"access"}
            require(asked.headers["if-match"] == before["etag"], "Precondition check failed.", 412)
            names = {"roles/bigquery.dataViewer": "READER"}
            policy = before | {
                "access": [each | {"role": names.get(each["role"], each["role"])} for each in asked.body["access"]]
            }
        else:
            policy = asked.body if service == "storage" else asked.body["policy"]
            require(
                policy["etag"] == before["etag"], "Concurrent policy changes.", 412 if service == "storage" else 409
            )
        for binding in policy.get("bindings", ()):
            assert binding["members"]
            assert "condition" not in binding or policy["version"] == 3
            require(binding["role"] != "roles/unknown", "Role roles/unknown is not supported for this resource.")
            for email in (each[15:] for each in binding["members"] if each.startswith("serviceAccount:")):
                require(email in self.accounts.keys() - self._hidden, f"Service account {email} does not exist.")
        self.policies[resource] = policy | {"etag": secrets.token_hex(4)}
        return self.policies[resource]


@contextmanager
def google_cloud():
    """Yield a running mock."""
    google = GoogleCloud()
    with outside_server(google.respond) as server:
        google.address = server.address
        yield google
    assert google.mistakes == []
