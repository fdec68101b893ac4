"""Random organisations, whose members can really log in: userpass, jwt and AppRole, in the root namespace and in `team/`."""

from dataclasses import dataclass, field
from random import Random

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from tests.clients import Client, auth_of
from tests.support.fakes import data_of

NAMESPACES = ("", "team/")
POLICIES = tuple(f"p{number}" for number in range(6))
NAMES = {"userpass": ("ada", "bob", "cy"), "jwt": ("ada", "di"), "approle": ("shop", "ci")}
FOLDERS = ("ada", "bob", "shop", "pay")
_CAPABILITIES = ('"read"', '"read", "list"', '"read", "update"', '"update"', '"list"', '"deny"')
_KEY = ec.derive_private_key(7, ec.SECP256R1())


@dataclass
class Member:
    """One login."""

    vault: Client
    namespace: str
    login: str  # "userpass/ada"
    path: str
    credentials: dict[str, object]

    def log_in(self):
        """Return the `auth` block of a new token; None if the login is denied."""
        outcome = self.vault.write(self.namespace + self.path, self.credentials, token="")
        return None if isinstance(outcome, PermissionDenied) else auth_of(outcome)


@dataclass
class Organisation:
    """The paths of its requests start at the root namespace."""

    members: list[object] = field(default_factory=list)
    requests: list[object] = field(default_factory=list)  # operations and API paths


def organisation(vault, seed):
    """Fill a new vault. Some members have never logged in, some share an entity, and some are disabled."""
    random, made = Random(seed), Organisation()
    _write(vault, "sys/namespaces/team")
    _write(vault, "team/sys/mounts/secret", type="kv-v2")
    for namespace in NAMESPACES:
        members = list(_members(vault, random, namespace))
        for name in POLICIES:
            _write(vault, f"{namespace}sys/policies/acl/{name}", policy=random_policy(vault, random, namespace))
        known = [each for each in members if each.login.startswith("jwt/") or random.random() < 0.7]
        _identities(vault, random, namespace, {each.login: each.log_in().entity_id for each in known})
        made.members += members
        for folder in FOLDERS:
            _write(vault, path := f"{namespace}secret/data/{folder}/db", data={"k": "v"})
            made.requests += [("read", path), ("update", path), ("list", f"{namespace}secret/metadata/{folder}/")]
    return made


def tried(vault, token, operation, path):
    """Send a request, and tell whether it was allowed."""
    outcome = vault.ask(
        Operation(operation), path, {"data": {"k": "v"}} if operation == "update" else None, token=token
    )
    assert not isinstance(outcome, Exception) or isinstance(outcome, PermissionDenied | NotFound | InvalidRequest), (
        outcome
    )
    return not isinstance(outcome, PermissionDenied)


def random_policy(vault, random, namespace):
    """Return the text of a policy with patterns, templates and denials."""
    mounts = vault.data(f"{namespace}sys/auth")
    values = {"userpass/": "name", "jwt/": "name", "approle/": "metadata.role_name"}
    templates = [f"identity.entity.aliases.{mounts[path]['accessor']}.{value}" for path, value in values.items()]
    templates += ["identity.entity.metadata.folder", "identity.groups.names.g1.metadata.folder"]
    folders = [*FOLDERS, "+", "+", *("{{" + each + "}}" for each in templates)]
    rules = []
    for _ in range(random.randint(2, 5)):
        start = "" if namespace else random.choice(("", "", "team/", "+/"))
        path = (
            f"{start}secret/{random.choice(('data', '+'))}/{random.choice(folders)}/{random.choice(('*', '*', 'db'))}"
        )
        rules.append(f'path "{path}" {{ capabilities = [{random.choice(_CAPABILITIES)}] }}')
    return "\n".join(rules)


def _write(vault, path, **fields):
    outcome = vault.write(path, fields)
    assert not isinstance(outcome, Exception), outcome
    return outcome


def _some(random, choices, most=2):
    return random.sample(choices, random.randint(0, min(most, len(choices))))


def _members(vault, random, namespace):
    for method in NAMES:
        _write(vault, f"{namespace}sys/auth/{method}", type=method)
    public = _KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    _write(vault, f"{namespace}auth/jwt/config", jwt_validation_pubkeys=[public], jwt_supported_algs=["ES256"])
    for name in NAMES["userpass"]:
        _write(vault, f"{namespace}auth/userpass/users/{name}", password="pw", token_policies=_some(random, POLICIES))
        yield Member(vault, namespace, f"userpass/{name}", f"auth/userpass/login/{name}", {"password": "pw"})
    for name in NAMES["jwt"]:
        role = {"role_type": "jwt", "user_claim": "sub", "bound_subject": name}
        _write(vault, f"{namespace}auth/jwt/role/for-{name}", **role, token_policies=_some(random, POLICIES))
        signed = jwt.encode({"sub": name, "iat": 1, "nbf": 1, "exp": 2**32}, jwt.Key.load(_KEY, "ES256"))
        yield Member(vault, namespace, f"jwt/{name}", "auth/jwt/login", {"role": f"for-{name}", "jwt": signed})
    for name in NAMES["approle"]:
        path = f"{namespace}auth/approle/role/{name}"
        _write(vault, path, token_policies=_some(random, POLICIES), token_no_default_policy=random.random() < 0.3)
        secret_id = data_of(vault.write(f"{path}/secret-id"))["secret_id"]
        credentials = {"role_id": vault.data(f"{path}/role-id")["role_id"], "secret_id": secret_id}
        yield Member(vault, namespace, f"approle/{name}", "auth/approle/login", credentials)


def _identities(vault, random, namespace, ids):
    if "userpass/ada" in ids and random.random() < 0.7:
        merged = ids.pop("jwt/ada")
        _write(vault, f"{namespace}identity/entity/merge", from_entity_ids=[merged], to_entity_id=ids["userpass/ada"])
    for entity_id in ids.values():
        folder = random.choice((*FOLDERS, *FOLDERS, "a/b"))  # A slash in a template denies every request.
        fields = {"policies": _some(random, POLICIES, 1), "metadata": {"folder": folder}}
        _write(vault, f"{namespace}identity/entity/id/{entity_id}", **fields, disabled=random.random() < 0.15)
    groups = []
    for number in range(4):
        members = {"member_entity_ids": _some(random, list(ids.values())), "member_group_ids": _some(random, groups)}
        fields = {"policies": _some(random, POLICIES, 1), "metadata": {"folder": random.choice(FOLDERS)}}
        groups.append(
            data_of(_write(vault, f"{namespace}identity/group", name=f"g{number}", **members, **fields))["id"]
        )
