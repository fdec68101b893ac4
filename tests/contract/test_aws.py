"""The aws engine and auth method keep the contract, with moto."""

import pytest
from msgspec.structs import replace

from conclave.providers.aws.access_keys import create_recorded
from conclave.sdk.connectors.http_client import Reply
from conclave.sdk.testing import Action, Contract, check_contract
from tests.contract.schedules import check_proof, check_schedule
from tests.engines.aws import conftest
from tests.engines.aws.world import key_of
from tests.support.providers.aws_front import error
from tests.support.providers.moto import allow

COVERS = ["engine aws", "method aws"]
pytestmark = [pytest.mark.suite("contract"), pytest.mark.usefixtures("loopback_only")]
moto = conftest.moto

CREDS, STATIC = "aws/creds/app", "aws/static-creds/web"
PERIOD_SECONDS = 86_400
THROTTLED = Reply(400, "Bad Request", error("Throttling", "Rate exceeded").encode())
ROTATE = Action("rotate-root", "POST", "aws/config/rotate-root")
WRITE = Action("write", "POST", "aws/static-roles/web", {"username": "web", "rotation_period": PERIOD_SECONDS})
DELETE = Action("delete", "DELETE", WRITE.path, overlaps=[WRITE], deletes=[STATIC])


class Account(Contract):
    """The mount's user is `vault`. `admin` is somebody else's."""

    def __init__(self, moto):
        self.moto, self.aws = moto, moto.reset()

    def reset(self):
        if not self.aws.identity(self.aws.root):
            self.aws = self.moto.reset()

    def inventory(self):
        keys = {name: self.aws.key_ids(name) for name in ("admin", *self.aws.users())}
        return keys | {"vault": len(self.aws.key_ids("vault"))}

    def config(self, vault):
        address = vault.relay(self.aws.address, throttled=THROTTLED)
        return self.aws.config | {"iam_endpoint": address, "sts_endpoint": address}

    def set_up(self, vault):
        vault.write("sys/mounts/aws", {"type": "aws"})
        vault.write("aws/config/root", self.config(vault))
        vault.write("aws/roles/app", {"credential_type": "iam_user", "policy_document": allow("iam:ListUsers")})

    def logs_in(self, _path, data):
        return bool(self.aws.identity(key_of(data)))


class Users(Account):
    dynamic_paths = (CREDS,)


class NoStaticRole(Account):
    def __init__(self, moto):
        super().__init__(moto)
        self.aws.must("iam", "CreateUser", UserName="web")

    def tear_down(self, vault):
        vault.delete(WRITE.path)


class StaticRole(NoStaticRole):
    """The role has a previous and a current key."""

    static_paths = (STATIC,)

    def set_up(self, vault):
        super().set_up(vault)
        vault.write(WRITE.path, WRITE.fields)
        vault.advance(PERIOD_SECONDS)


class Method(Account):
    def set_up(self, vault):
        vault.write("sys/auth/aws", {"type": "aws"})
        vault.write("auth/aws/config/client", self.config(vault))

    def tear_down(self, vault):
        vault.write("auth/aws/role/web", {"bound_iam_principal_arn": self.aws.admin.arn})  # This needs the mount's key.


def name_an_existing_user(vault):
    vault.write("aws/config/root", {"username_template": "admin"})


CASES = {
    "issue": (Users, Action("issue", "GET", CREDS, overlaps=[ROTATE])),
    "taken name": (Account, Action("issue", "GET", CREDS, prepare=name_an_existing_user, is_rejected=True)),
    "revoke": (Account, Action.revoke(CREDS, is_idempotent=True)),
    "rotate-root": (Users, ROTATE),
    "create a static role": (NoStaticRole, WRITE),
    "rotate a static role": (StaticRole, Action("rotate", after_seconds=PERIOD_SECONDS, overlaps=[DELETE])),
    "delete a static role": (StaticRole, DELETE),
    "rotate-root of the method": (Method, Action("rotate-root", "POST", "auth/aws/config/rotate-root")),
}


@pytest.mark.parametrize(("contract", "action"), CASES.values(), ids=CASES)
def test_the_contract_holds(moto, contract, action):
    check_contract(contract(moto), action)


def test_a_scheduled_root_rotation_survives_the_first_configuration(moto):
    check_schedule(Users(moto), "aws/config/root")
    check_schedule(Method(moto), "auth/aws/config/client")


@pytest.mark.parametrize(("kind", "mount", "name"), [(Users, "aws", "root"), (Method, "auth/aws", "client")])
def test_a_key_that_does_not_log_in_replaces_nothing(moto, monkeypatch, kind, mount, name):
    contract = kind(moto)

    async def create_wrong(*arguments):
        return replace(await create_recorded(*arguments), secret_key="wrong")

    def works(vault):
        stored = vault.read(f"{mount}/config/{name}").data["access_key"]
        return stored == contract.aws.config["access_key"] and contract.aws.identity(contract.aws.root)

    def spoil():
        monkeypatch.setattr("conclave.providers.aws.root_key.create_recorded", create_wrong)

    check_proof(contract, f"{mount}/config/{name}", f"{mount}/config/rotate-root", spoil, works)
