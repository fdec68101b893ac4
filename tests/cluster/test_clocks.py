"""The comparison of the members' wall clocks."""

import pytest

from tests.support.clocks import DECADE, HOUR, Machine, World, exchange


def compared(world: World, *wrong_seconds: float) -> list[Machine]:
    machines = [Machine(world, f"n{number}", each) for number, each in enumerate(wrong_seconds)]
    exchange(*machines)
    return machines


@pytest.mark.parametrize(
    ("clocks", "outliers"),
    [((0, 2, -2), []), ((0, 4, 8), []), ((0, 0, 30), [2]), ((-DECADE, 0, 0), [0]), ((0, 0, 0, HOUR, HOUR), [3, 4])],
)
def test_a_clock_that_disagrees_with_the_majority_is_an_outlier(clocks: tuple[int, ...], outliers: list[int]) -> None:
    found = [each.clocks.compare() for each in compared(World(), *clocks)]

    assert [number for number, each in enumerate(found) if each.is_outlier] == outliers
    assert all(each.has_majority for each in found)


@pytest.mark.parametrize("clocks", [(0, HOUR), (-HOUR, 0, HOUR), (0, 0, HOUR, HOUR)])
def test_without_a_majority_there_is_no_outlier_and_the_earlier_time_is_the_cautious_one(
    clocks: tuple[int, ...],
) -> None:
    world = World()
    last = compared(world, *clocks)[-1].clocks

    found = last.compare()

    assert (found.is_outlier, found.has_majority, last.cautious_ns(found)) == (False, False, world.now_ns)


def test_a_node_notices_its_own_jump_at_once_and_keeps_the_right_time() -> None:
    world = World()
    own, *_ = compared(world, 0, 0, 0)

    own.wrong_seconds = DECADE

    assert own.clocks.utc_now().timestamp() == world.now_ns / 1e9
    assert own.clocks.offset_seconds("n1") == -DECADE


def test_readings_that_have_waited_for_a_stopped_process_raise_no_alarm() -> None:
    world = World()
    own, *others = compared(world, 0, 0, 0)
    waiting = [(each.name, each.clocks.reading()) for each in others]

    world.seconds += 60
    for name, reading in waiting:
        own.clocks.heard(name, reading)

    assert own.clocks.compare() == (world.now_ns, 0, False, True)


def test_a_member_of_an_older_release_has_no_clock() -> None:
    own = Machine(World(), "a").clocks

    assert not own.heard("b", None)
    assert own.offset_seconds("b") is None
    assert own.compare().has_majority


def test_an_outlier_stays_one_without_its_second_witness_until_it_is_corrected() -> None:
    world = World()
    own, witness, _ = compared(world, HOUR, 0, 0)
    own.clocks.compare()

    world.seconds += 60
    exchange(own, witness)

    assert own.clocks.compare().is_outlier
    own.wrong_seconds = 0
    assert not own.clocks.compare().is_outlier


@pytest.mark.parametrize("seconds", [HOUR, -HOUR])
def test_hints_from_a_store_neither_set_the_wall_clock_nor_advance_the_time(seconds: int) -> None:
    world = World()
    own = Machine(world, "a").clocks

    for name in "bc":
        own.hinted(name, Machine(world, name, seconds).clocks.reading())

    assert own.compare().wall_ns == world.now_ns
    assert own.cautious_ns(own.compare()) == world.now_ns + min(0, seconds) * 10**9


@pytest.mark.parametrize(("seconds", "is_wrong"), [(-HOUR, True), (0, False)])
def test_a_rejected_certificate_and_a_differing_clock_are_a_majority(seconds: int, *, is_wrong: bool) -> None:
    own, _ = compared(World(), seconds, 0)

    own.clocks.certificate_rejected(3)

    assert own.clocks.rejects_majority is is_wrong


def test_rejections_before_a_correction_do_not_count_when_another_clock_goes_wrong() -> None:
    own, *_ = compared(World(), 0, 0, HOUR)

    for peer in (2, 3):
        own.clocks.certificate_rejected(peer)
        own.clocks.certificate_accepted(peer)

    assert not own.clocks.rejects_majority
