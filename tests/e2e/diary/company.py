"""A cluster with TLS and audit files, its objects, and people with random rights."""

import json
import time
from contextlib import contextmanager

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.e2e.diary.diary import Entry, Mount, Person, Record, Secret
from tests.support.harness import Authority, Cluster, wait_until

SSO = "company-sso"
PASSWORD = "correct-horse-battery"
FOLDERS = ("shop", "shop-eu")
KV_RIGHTS = {
    "read": ("data", "read"),
    "write": ("data", "create", "update"),
    "patch": ("data", "patch"),
    "delete": ("data", "delete"),
    "delete version": ("delete", "update"),
    "undelete": ("undelete", "update"),
    "destroy": ("destroy", "update"),
    "browse": ("metadata", "read", "list"),
    "describe": ("metadata", "create", "update"),
    "remove": ("metadata", "delete"),
}
"""The section of a versioned mount, and the capabilities."""
_AUDIT = 'ui = true\naudit "file" "file" {{\n options {{\n file_path = "{}"\n chain = "true"\n }}\n}}\n'


@contextmanager
def running_company(directory, chance, node_names):
    with Cluster(directory, node_names, tls=Authority(directory), is_forked=True) as cluster:
        logs = [directory / f"audit-{node.name}.log" for node in cluster.nodes]
        for node, log in zip(cluster.nodes, logs, strict=True):
            node.configure(more_config=_AUDIT.format(log))
        cluster.start()
        wait_until(lambda: all(log.exists() for log in logs), "the devices are open")
        yield Company(cluster, chance, logs)


class Company:
    """The root token arranges everything, and is in no entry of the diary."""

    def __init__(self, cluster, chance, logs):
        self.cluster, self.chance, self.logs = cluster, chance, logs
        self.diary, self.entries_by_request = [], {}
        self.mounts = [Mount(["secret"], True), Mount(["flat"], False), Mount(["hr"], chance.random() < 0.7)]
        self.folders = [Secret(mount, f"{folder}/") for mount in self.mounts for folder in FOLDERS]
        self.secrets = [
            Secret(mount, name) for mount in self.mounts for name in ("shop/db", "shop/db2", "shop-eu/Pay.key")
        ]
        self.people = [Person([f"userpass/{name}"]) for name in ("alice", "bob", "dave", "erin")]
        self.people += [Person([f"{SSO}/alice@example.com"]), Person(["userpass/carol", f"{SSO}/c.jones@example.com"])]
        self.people[0].twin, self.people[4].twin = self.people[4], self.people[0]
        self._sso_key = ec.generate_private_key(ec.SECP256R1())
        self._mount_all()
        self.records = [*self._policies(), *self._groups(), *self._users(), *self._pki_roles()]
        for secret in self.secrets:
            self.replace_values(secret)
        for person in self.people:
            self._hire(person)

    def node(self):
        return self.chance.choice(self.cluster.nodes)

    def root(self, path, method="POST", /, **body):
        return (self.cluster.insist(self.cluster.nodes[0], method, path, body or None) or {}).get("data")

    @contextmanager
    def entry(self, person, text):
        """Yield a new entry. The ids that are logged meanwhile only tell which row of an answer to compare with it."""
        entry = Entry(person, text, {each: each.path for each in self.mounts})
        self.diary.append(entry)
        sizes = {log: log.stat().st_size for log in self.logs}
        yield entry
        for log, size in sizes.items():
            with log.open("rb") as file:
                file.seek(size)
                self.entries_by_request |= {json.loads(line).get("request", {}).get("id"): entry for line in file}

    def password(self):
        return f"pw{self.chance.getrandbits(64):016x}"

    def new_values(self, secret):
        data = {"password": self.password(), "token": self.password()}
        return data | ({"url": self.url(self.password())} if secret.name.endswith("/db2") else {})

    def url(self, password):
        return f"postgres://app:{password}@db{self.chance.getrandbits(32)}.example.com/shop"

    def replace_values(self, secret):
        data = self.new_values(secret)
        self.root(secret.route(), **{"data": data} if secret.mount.is_versioned else data)
        secret.store(data)

    def move_mount(self):
        mount = self.mounts[-1]
        self.root("sys/remount", **{"from": mount.path, "to": "teams/people"})
        mount.paths.append("teams/people")
        wait_until(lambda: "teams/people/" in self.root("sys/mounts", "GET"), "the mount has moved")

    def log_in(self, person):
        person.tokens = []
        for mount, name in (each.split("/") for each in person.logins):
            if mount == SSO:
                claims = {"sub": name, "email": name, "aud": "conclave", "exp": int(time.time()) + 60}
                path, body = "login", {"role": "staff", "jwt": jwt.encode(claims, jwt.Key.load(self._sso_key, "ES256"))}
            else:
                path, body = f"login/{self.chance.choice([name, name.title()])}", {"password": PASSWORD}
            with self.entry(person, f"logs in at {mount}"):
                status, response = self.node().request("POST", f"auth/{mount}/{path}", body)
            assert status == 200, response
            person.tokens.append(response["auth"]["client_token"])
            person.entity_id = response["auth"]["entity_id"]

    def _mount_all(self):
        for mount in self.mounts[1:]:
            self.root(f"sys/mounts/{mount.path}", type="kv", options={"version": "2" if mount.is_versioned else "1"})
        self.root("sys/mounts/pki", type="pki")
        self.root("pki/root/generate/internal", common_name="CA", issuer_name="main", key_type="ec", ttl="700h")
        self.root("sys/auth/userpass", type="userpass")
        self.root(f"sys/auth/{SSO}", type="jwt")
        public = self._sso_key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        self.root(f"auth/{SSO}/config", jwt_validation_pubkeys=[public.decode()], jwt_supported_algs=["ES256"])
        self.root(f"auth/{SSO}/role/staff", role_type="jwt", user_claim="email", bound_audiences=["conclave"])

    def _policies(self):
        body = {"policy": 'path "secret/data/reports" { capabilities = ["read"] }'}
        for name in ("reports", "reports-eu"):
            paths = [f"sys/policies/acl/{name}", f"sys/policy/{name}"]
            self.root(paths[0], **body)
            yield Record("policy", name, paths, [(each, body) for each in paths])

    def _groups(self):
        body = {"policies": "reports"}
        for name in ("auditors", "buyers"):
            group_id = self.root("identity/group", name=name)["id"]
            paths = [f"identity/group/name/{name}", f"identity/group/id/{group_id}"]
            by_body = [("identity/group", body | each) for each in ({"name": name}, {"id": group_id})]
            yield Record("group", name, paths, [*((each, body) for each in paths), *by_body])

    def _users(self):
        path, body = "auth/userpass/users/intern", {"password": PASSWORD}
        self.root(path, **body)
        yield Record("user", "intern", [path], [(path, body), (f"{path}/password", body)])

    def _pki_roles(self):
        body = {"common_name": "shop.example.com", "ttl": "1h"}
        for name in ("web", "mail"):
            self.root(f"pki/roles/{name}", allow_any_name=True, key_type="ec")
            paths = [f"pki/{issuer}issue/{name}" for issuer in ("", "issuer/default/", "issuer/main/")]
            yield Record("role", name, paths, [(each, body) for each in paths])

    def _hire(self, person):
        """Give them a policy, through their user or a group."""
        name, (mount, login) = person.group, person.logins[0].split("/")
        rules = {"auth/token/create": {"update"}} | ({} if login == "erin" else self._random_rules(person))
        text = "\n".join(f'path "{path}" {{ capabilities = {json.dumps(sorted(it))} }}' for path, it in rules.items())
        self.root(f"sys/policies/acl/{name}", policy=text)
        is_direct = person.logins == [f"userpass/{login}"] and self.chance.random() < 0.5
        if mount == "userpass":
            self.root(f"auth/userpass/users/{login}", password=PASSWORD, token_policies=[name] * is_direct)
        if len(person.logins) > 1:
            entity_id, methods = self.root("identity/entity", name=login)["id"], self.root("sys/auth", "GET")
            for path, alias in (each.split("/") for each in person.logins):
                accessor = methods[f"{path}/"]["accessor"]
                self.root("identity/entity-alias", name=alias, canonical_id=entity_id, mount_accessor=accessor)
        self.log_in(person)
        if not is_direct:
            self.root("identity/group", name=name, policies=[name], member_entity_ids=[person.entity_id])

    def _random_rules(self, person):
        chance, rules = self.chance, {}
        for mount in self.mounts if person.names == ["bob"] else chance.sample(self.mounts, 2):
            for folder in FOLDERS:
                some = {each for each in KV_RIGHTS if chance.random() < 0.4}
                rights = chance.choice([set(KV_RIGHTS), set(KV_RIGHTS), some, some | {"read"}, {"read"}, set()])
                person.rights[mount, folder] = rights = set(KV_RIGHTS) if person.names == ["bob"] else rights
                for section, *granted in map(KV_RIGHTS.get, sorted(rights)):
                    capabilities = granted if mount.is_versioned or section == "data" else {"list"} & {*granted}
                    for path in (mount.path, "teams/people") if mount.path == "hr" else (mount.path,):
                        route = Secret(mount, f"{folder}/*").route(section, path)
                        rules.setdefault(route, set()).update(capabilities)
        for path in dict.fromkeys(path for record in self.records for path, _ in record.writes):
            if chance.random() < 0.4:
                rules[path] = {"read", "update"}
        return {path: capabilities for path, capabilities in rules.items() if capabilities}
