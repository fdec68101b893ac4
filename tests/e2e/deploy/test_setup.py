"""The life of the tutorial's cluster, with key shares and with a transit seal. The script `setup` runs these tests.

They share a cluster, and each leaves it healthy, on the machines 1 to 3.
"""

import re
import signal
from contextlib import ExitStack, closing

import pytest

from tests.e2e.deploy.manual_page import follow
from tests.e2e.deploy.setup_page import APPLICATION, LAPTOP, LOGIN, PAGE, PASSWORD, ROLE, Container, Operator, export_of
from tests.e2e.deploy.tls_clients import WRONG_NAME
from tests.e2e.emergencies.on_call import command_with
from tests.support.harness import Cluster, environment, wait_until
from tests.support.harness.tls import Authority
from tests.support.manual import blocks_of, shell_for
from tests.support.programs import program
from tests.support.sections import Sections
from tests.support.servers import Server
from tests.support.terminal import converse

pytestmark = [pytest.mark.suite("setup"), pytest.mark.timeout(900)]

SEAL_POLICY = 'path "transit/+/unseal" { capabilities = ["update"] }'
HAPROXY = """\
global
  maxconn 100
defaults
  mode tcp
  timeout connect 5s
  timeout client 60s
  timeout server 60s
listen vault
  bind 10.0.0.10:8200,127.0.0.1:{port}
  balance roundrobin
  server first 10.0.0.1:8200
  server second 10.0.0.2:8200
  server third 10.0.0.3:8200
"""
AUDIT = "/var/log/conclave/audit.log"
*_, REMOVE, EMPTY, INVITE, JOIN = blocks_of("guides/emergencies/node-lost.md")


def transit_seal(stack, directory):
    """Start a key service with a private CA. Return the tutorial's block for it, its token and that CA."""
    authority = Authority(directory)
    keys = stack.enter_context(Cluster(directory, "k", tls=authority))
    keys.form()
    node = keys.leader()
    keys.insist(node, "POST", "sys/mounts/transit", {"type": "transit"})
    keys.insist(node, "POST", "transit/keys/unseal", {})
    keys.insist(node, "POST", "sys/policies/acl/seal", {"policy": SEAL_POLICY})
    created = keys.insist(node, "POST", "auth/token/create-orphan", {"policies": ["seal"], "period": "24h"})
    token = created["auth"]["client_token"]
    (block,) = Sections(PAGE).blocks("2. Choose how nodes unseal", "hcl")
    block = block.replace("https://keys.example.com:8200", node.address).replace("TOKEN", token)
    return block.replace("}", '  tls_ca_cert = "/etc/ssl/keys-ca.pem"\n}'), token, authority.file.read_text()


@pytest.fixture(scope="class")
def operator(request, s3, tmp_path_factory):
    with ExitStack() as stack:
        seal = transit_seal(stack, tmp_path_factory.mktemp("keys")) if request.cls.has_seal else ()
        made = stack.enter_context(closing(Operator(stack.enter_context(s3.bucket()), *seal)))
        made.set_up()
        made.machines[1].run("conclave kv put secret/first value=kept")
        made.names = made.wait_healthy(made.machines[1])
        yield made


@pytest.fixture
def laptop(operator, tmp_path):
    """Start the load balancer, and connect a laptop. Yield a function that types commands there."""

    def type_there(commands):
        variables = environment(tmp_path)
        code, shown = converse(
            shell_for(f"{commands}\nexit", variables), {"Password": [PASSWORD]}, env=variables, cwd=tmp_path
        )
        assert code == 0, shown
        return shown

    balancer = Server()
    try:
        balancer.start(program("haproxy"), "-f", balancer.write("haproxy.cfg", HAPROXY.format(port=balancer.port)))
        LAPTOP.check(type_there(LAPTOP.commands.replace("FINGERPRINT", operator.fingerprint)))
        yield type_there
    finally:
        balancer.stop(signal.SIGKILL)
        balancer.remove()


def check_serves(operator, machine):
    operator.names = operator.wait_healthy(machine)
    assert machine.run("conclave kv get -field=value secret/first") == "kept"


def replace(operator, old_number, new_number):
    """Destroy a machine, follow the emergency page, and return the new machine."""
    member, dead = operator.machines[1], operator.machines.pop(old_number)
    dead.destroy()
    operator.type(member, REMOVE.commands.replace("node-3", operator.names[dead.address]))
    new = operator.install(new_number)
    operator.add(member, [new], INVITE.commands.replace("10.0.0.3", new.address), JOIN)
    return new


class WithAnySeal:
    def test_a_healthy_cluster_with_backups_takes_at_most_ten_commands(self, operator):
        commands = operator.commands_of_tutorial

        assert len(commands) + self.has_seal <= 10  # Saving seal.hcl counts as one.
        assert [each for each in commands if not re.fullmatch(r"(conclave|export) [^<>|;&]+", each)] == []

    def test_the_application_reads_its_secret(self, laptop):
        APPLICATION.check(laptop(ROLE.commands + APPLICATION.commands))

    def test_no_log_has_a_secret(self, operator):
        secrets = [PASSWORD, operator.seal_token, *operator.shares, *operator.invitations.values()]

        logs = "".join(each.run(f"journalctl --all; zcat -f {AUDIT}*") for each in operator.machines.values())

        assert "sys/invitations" in logs
        assert [each for each in secrets if each and each in logs] == []

    def test_no_machine_keeps_a_key_share_or_the_password(self, operator):
        search = "grep -rlFf - /etc/conclave /var/lib/conclave /root /tmp || [ $? = 1 ]"

        found = [each.run(search, "\n".join([PASSWORD, *operator.shares])) for each in operator.machines.values()]

        assert found == [""] * 3

    @pytest.mark.parametrize("number", [1, 2, 3])
    def test_a_machine_serves_again_after_a_reboot(self, operator, number):
        machine = operator.machines[number]

        machine.reboot()
        operator.unseal(machine)

        check_serves(operator, machine)

    @pytest.mark.parametrize("number", [1, 2])
    def test_the_audit_log_goes_on_after_a_rotation(self, operator, number):
        machine = operator.machines[number]
        check_serves(operator, machine)

        machine.run("systemctl is-enabled logrotate.timer; logrotate --force /etc/logrotate.conf")

        read = f"conclave kv get secret/first >/dev/null; grep secret/data/first {AUDIT} || true"
        wait_until(lambda: machine.run(read), "the new file has a request", poll_seconds=1)
        assert "secret/data/first" in machine.run(f"zcat -f {AUDIT}-*")

    def test_the_first_machine_joins_again_after_it_was_emptied(self, operator):
        emptied, member = operator.machines[1], operator.machines[2]
        operator.type(member, LOGIN)

        operator.type(member, REMOVE.commands.replace("node-3", operator.names[emptied.address]))
        operator.follow(emptied, EMPTY)
        operator.add(member, [emptied], INVITE.commands.replace("10.0.0.3", emptied.address), JOIN)

        check_serves(operator, emptied)

    def test_a_dead_machine_is_replaced(self, operator):
        check_serves(operator, replace(operator, 3, 3))

    def test_a_laptop_trusts_a_lost_cluster_after_its_restore(self, operator, laptop):
        drill, restore = Sections("guides/emergencies/restore.md").blocks("Restore a lost cluster")
        restore, _unseal, _login, *rest = restore.splitlines()
        operator.close()
        first, *others = map(operator.install, (1, 2, 3))
        operator.save_seal(first)

        for command in (export_of(operator.bucket), command_with("restore", "setup -empty"), drill, restore):
            operator.type(first, command)
        operator.unseal(first)
        operator.type(first, "\n".join([LOGIN, *rest]))
        operator.add(first, others)

        check_serves(operator, first)
        assert "kept" in laptop(f"{LOGIN}\nconclave kv get secret/first")


class TestWithKeyShares(WithAnySeal):
    has_seal = False

    @pytest.mark.usefixtures("laptop")
    @pytest.mark.parametrize("client", WRONG_NAME, ids=lambda client: client.__name__)
    def test_a_client_accepts_the_nodes_and_the_shared_name_but_no_other(self, operator, client, tmp_path):
        hosts = [each.address for each in operator.machines.values()]
        hosts += [*["vault.example.com"] * 3, "other.example.com"]  # The nodes take turns behind the name.

        *accepted, rejected = client(tmp_path, [f"https://{host}:8200" for host in hosts])

        assert ["cluster_name" in each for each in accepted] == [True] * 6, accepted
        assert WRONG_NAME[client] in rejected


class TestWithTransitSeal(WithAnySeal):
    has_seal = True

    def test_a_dead_machine_is_replaced_by_one_with_another_address(self, operator):
        check_serves(operator, replace(operator, 3, 4))
        check_serves(operator, replace(operator, 4, 3))


class WithScp(Container):
    """Its `scp` names a file, which the test then copies."""

    def __init__(self, number, bucket, machines):
        super().__init__(number, bucket)
        self._machines = machines
        self.run("install /dev/stdin /usr/local/bin/scp", '#!/bin/sh\necho "scp $PWD/$1 $2"\n')
        self.type(export_of(bucket), {})

    def type(self, block, typed):
        shown = super().type(block, typed)
        for source, number, target in re.findall(r"scp (\S+) root@10.0.0.(\d):(\S+)", shown):
            self._machines[int(number) - 1].run(f"cat >{target}", self.run(f"cat {source}"))
        return shown


def test_the_guide_to_a_setup_by_hand_works_with_systemd(bucket):
    machines = []
    with ExitStack() as stack:
        for number in (1, 2, 3):
            machines.append(WithScp(number, bucket, machines))
            stack.callback(machines[-1].destroy)

        follow(machines)
