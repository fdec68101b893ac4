from conclave.cluster.health import Check, Health
from conclave.cluster.replication.repair_schedule import RECURRENCE_SECONDS, RepairSchedule


class Node:
    def __init__(self, finding=""):
        self.now = 0
        self.health = Health()
        self.health.report(Check.STATE, finding)
        self.schedule = RepairSchedule(self.health, lambda: self.now)

    def seconds_until_repaired(self):
        self.health.report(Check.STATE, "corrupt")
        found_at = self.now
        while not self.schedule.is_due:
            self.now += 1
        self.health.report(Check.STATE, "")
        self.schedule.copy_ended()
        return self.now - found_at


def test_only_a_node_that_starts_corrupt_is_repaired_at_once():
    assert (Node().schedule.is_due, Node("corrupt").schedule.is_due) == (False, True)


def test_recurring_damage_doubles_the_delay_until_the_state_stays_intact():
    node = Node()

    assert [node.seconds_until_repaired() for _ in range(11)] == [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]
    node.now += RECURRENCE_SECONDS + 1
    assert [node.seconds_until_repaired() for _ in range(2)] == [1, 2]
