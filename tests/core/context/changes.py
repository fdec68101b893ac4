"""Random changes of everything that decides about a request, for `test_cache_agreement.py`.

There are few names, so that most changes concern a token in use. A change may be rejected.
"""

import json

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from conclave.sdk.engine import Operation, Response
from conclave.sdk.formats import rfc3339
from tests.support.fakes import START_NS, data_of, request_for

CHILD = "team/"
USERS = ("ann", "bob")
GROUPS = ("external", "inner", "outer")
POLICIES = ("p0", "p1", "p2", "p3")
COLOURS = ("red", "blue")
PATHS = [
    *POLICIES,
    "expiring",
    *(f"{kind}/red" for kind in ("entity", "alias", "custom")),
    *(f"{group}/{colour}" for group in GROUPS for colour in COLOURS),
    *(f"name/{user}" for user in USERS),
]
"""The rights on these paths show which policies and values a decision has used."""
_KEY = ec.generate_private_key(ec.SECP256R1())
_PUBLIC_KEY = _KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


class Tenant:
    """The users of one namespace. Each method `change_…` returns a request."""

    def __init__(self, vault, random, namespace):
        self.vault, self.random, self.namespace = vault, random, namespace
        self.tokens = {}

    def changes(self):
        return [getattr(self, name) for name in dir(self) if name.startswith("change_")]

    def set_up(self):
        """Yield the requests that create what is missing."""
        yield self._write("sys/mounts/kv", type="kv")
        yield self.change_secret()
        yield self._write("sys/auth/jwt", type="jwt")
        yield self._write("auth/jwt/config", jwt_validation_pubkeys=[_PUBLIC_KEY])
        yield self.change_role()
        yield from map(self.change_policy, POLICIES)
        yield self._write("identity/group", name="external", type="external")
        yield self._write(
            "identity/group-alias", name="red", mount_accessor=self._accessor(), canonical_id=self._group("external")
        )
        for user in USERS:
            yield self._write(f"identity/entity/name/{user}", disabled=False)
            yield self.change_alias_owner(user)
        yield self._write("identity/group/name/inner", member_entity_ids=[self._entity("ann")])
        yield self._write("identity/group/name/outer", member_group_ids=[self._group("inner")])
        yield from map(self.change_group, GROUPS)

    def replace_dead_tokens(self):
        for name in (*USERS, "child", "batch"):
            if self._field("auth/token/lookup-self", "id", token=self.tokens.get(name, "")) != "missing":
                continue
            if name in USERS:
                request = self.change_by_login(name)
            else:
                parent, kind = ("ann", "service") if name == "child" else ("child", "batch")
                request = self._write("auth/token/create", type=kind, ttl=self.random.choice([100, 1000]))
                request.token = self.tokens.get(parent, "")
            if isinstance(outcome := self.vault.send(request), Response):
                self.tokens[name] = outcome.auth.client_token

    # -- policies --

    def change_policy(self, name=""):
        name, alias = name or self.random.choice(POLICIES), f"identity.entity.aliases.{self._accessor()}"
        templates = {
            "entity": "identity.entity.metadata.colour",
            "name": "identity.entity.name",
            "alias": f"{alias}.metadata.colour",
            "custom": f"{alias}.custom_metadata.colour",
            **{group: f"identity.groups.names.{group}.metadata.colour" for group in GROUPS},
        }
        paths = [name, "kv/*", f"{CHILD}kv/*"]
        if name in POLICIES[:2]:
            paths += [f"{kind}/{{{{{template}}}}}" for kind, template in templates.items()]
        rules = {path: {"capabilities": self.random.sample(["read", "list", "update"], 2)} for path in paths}
        rules["auth/token/create"] = {"capabilities": ["update"]}
        if self.random.random() < 0.3:
            expiration = rfc3339(self.vault.fake.clock.now_ns + 30 * 10**9)
            rules["expiring"] = {"capabilities": ["read"], "expiration": expiration}
        fields = {"ttl": 90} if self.random.random() < 0.2 else {}
        return self._write(f"sys/policies/acl/{name}", policy=json.dumps({"path": rules}), **fields)

    def change_by_deleting_policy(self):
        return self._delete(f"sys/policies/acl/{self.random.choice(POLICIES)}")

    # -- identities --

    def change_entity_policies(self):
        return self._write(f"identity/entity/id/{self._entity()}", policies=self._one_of(POLICIES))

    def change_entity_metadata(self):
        return self._write(f"identity/entity/id/{self._entity()}", metadata=self._metadata())

    def change_entity_name(self):
        return self._write(f"identity/entity/id/{self._entity()}", name=self.random.randbytes(4).hex())

    def change_by_disabling_entity(self):
        return self._write(f"identity/entity/id/{self._entity()}", disabled=True)

    def change_by_deleting_entity(self):
        return self._delete(f"identity/entity/id/{self._entity()}")

    def change_by_merging(self):
        kept, merged = self.random.sample(USERS, 2)
        ids = {"to_entity_id": self._entity(kept), "from_entity_ids": [self._entity(merged)]}
        return self._write("identity/entity/merge", conflicting_alias_ids_to_keep=[self._alias(merged)], **ids)

    def change_alias_owner(self, user=""):
        name = user or self.random.choice(USERS)
        fields = {"name": name, "mount_accessor": self._accessor(), "custom_metadata": self._metadata()}
        return self._write("identity/entity-alias", canonical_id=self._entity(user), **fields)

    def change_alias_metadata(self):
        return self._write(f"identity/entity-alias/id/{self._alias()}", custom_metadata=self._metadata())

    def change_by_deleting_alias(self):
        return self._delete(f"identity/entity-alias/id/{self._alias()}")

    def change_group(self, name=""):
        path = f"identity/group/id/{self._group(name)}"
        return self._write(path, policies=self._one_of(POLICIES), metadata=self._metadata())

    def change_group_metadata(self):
        return self._write(f"identity/group/id/{self._group()}", metadata=self._metadata())

    def change_members(self):
        return self._write(f"identity/group/name/{self.random.choice(GROUPS[1:])}", member_entity_ids=[self._entity()])

    def change_subgroups(self):
        inner, outer = sorted(self.random.sample(GROUPS, 2))
        return self._write(f"identity/group/name/{outer}", member_group_ids=[self._group(inner)])

    def change_by_deleting_group(self):
        return self._delete(f"identity/group/id/{self._group()}")

    # -- logins and tokens --

    def change_role(self):
        claims = {"user_claim": "sub", "groups_claim": "groups", "claim_mappings": {"colour": "colour"}}
        token = {"token_policies": self._one_of(POLICIES), "token_ttl": 300}
        return self._write("auth/jwt/role/r", role_type="jwt", bound_audiences=["a"], **claims, **token)

    def change_by_login(self, user=""):
        claims = {"sub": user or self.random.choice(USERS), "groups": self._one_of(COLOURS), **self._metadata()}
        claims |= {"aud": "a", "iat": START_NS // 10**9, "exp": 2 * START_NS // 10**9}
        return self._write("auth/jwt/login", role="r", jwt=jwt.encode(claims, jwt.Key.load(_KEY, "ES256")))

    def change_by_renewing(self):
        return self._write("auth/token/renew", token=self._token(), increment=self.random.choice([20, 500]))

    def change_by_revoking(self):
        return self._write("auth/token/revoke", token=self._token())

    def change_by_orphaning(self):
        return self._write("auth/token/revoke-orphan", token=self._token())

    def change_by_revoking_prefix(self):
        return self._write(f"sys/leases/revoke-prefix/auth/{self.random.choice(['jwt', 'token'])}")

    # -- mounts --

    def change_secret(self):
        return self._write("kv/a", value=self.random.random())

    def change_tuning(self):
        mount, seconds = self.random.choice(["kv", "auth/jwt"]), self.random.randrange(100, 300)
        return self._write(f"sys/mounts/{mount}/tune", default_lease_ttl=seconds, max_lease_ttl=seconds)

    def change_by_moving_mount(self):
        return self._write("sys/remount", **{"from": "kv", "to": self.random.randbytes(4).hex()})

    def change_by_unmounting(self):
        return self._delete(self.random.choice(["sys/mounts/kv", "sys/auth/jwt"]))

    # -- their parts --

    def _write(self, path, /, **fields):
        return request_for(Operation.UPDATE, path, fields, token=self.vault.fake.root, namespace=self.namespace)

    def _delete(self, path):
        return request_for(Operation.DELETE, path, token=self.vault.fake.root, namespace=self.namespace)

    def _field(self, path, name, default="missing", **more):
        outcome = self.vault.read(path, namespace=self.namespace, **more)
        return (isinstance(outcome, Response) and (data_of(outcome) or {}).get(name)) or default

    def _accessor(self):
        return self._field("sys/auth/jwt", "accessor")

    def _entity(self, user=""):
        return self._field(f"identity/entity/name/{user or self.random.choice(USERS)}", "id")

    def _alias(self, user=""):
        return self._field(f"identity/entity/id/{self._entity(user)}", "aliases", [{"id": "missing"}])[0]["id"]

    def _group(self, name=""):
        return self._field(f"identity/group/name/{name or self.random.choice(GROUPS)}", "id")

    def _token(self):
        return self.tokens.get(self.random.choice([*USERS, "child"]), "missing")

    def _one_of(self, names):
        return [self.random.choice(names)]

    def _metadata(self):
        return {"colour": self.random.choice(COLOURS)}
