"""The order in which waiting computations get a thread."""

from conclave.core.threads.fair_queue import WAIT_SECONDS_MAX, JobQueue


def filled(queue: JobQueue[str], jobs: str) -> JobQueue[str]:
    """Add jobs of the form "Ax1": namespace, client, subject."""
    for job in jobs.split():
        queue.add(job[0], job[1], job, 0, job[2])
    return queue


def run(queue: JobQueue[str], count: int, *, fails: bool = False, now_seconds: float = 0) -> str:
    """Run jobs one after the other, and return them."""
    done = []
    for _ in range(count):
        started = queue.start(now_seconds)
        assert started is not None
        queue.finish(*started[:2], is_failed_login=fails)
        done.append(started[2])
    return " ".join(done)


def test_namespaces_take_turns_and_so_do_the_clients_in_each() -> None:
    queue = filled(JobQueue(1, 1), "Ax1 Ax2 Ax3 Ay1 Bx1 Bx2")

    assert run(queue, 6) == "Ax1 Bx1 Ay1 Bx2 Ax2 Ax3"
    assert queue.start(0) is None


def test_one_namespace_cannot_occupy_all_threads() -> None:
    queue = filled(JobQueue(3, 2), "Ax1 Ay1 Az1")
    assert [queue.start(0) is not None for _ in range(3)] == [True, True, False]

    filled(queue, "Bx1 Cx1")

    assert [queue.start(0) for _ in range(2)] == [("B", "x", "Bx1"), None]


def test_a_new_login_overtakes_a_burst_of_failing_ones_from_its_own_address() -> None:
    queue = filled(JobQueue(1, 1), "Ax1 Ax2 Ax3 Ax4")
    assert run(queue, 2, fails=True) == "Ax1 Ax2"

    assert run(filled(queue, "Ax5"), 1) == "Ax5"


def test_guesses_for_one_name_keep_their_order() -> None:
    queue = filled(JobQueue(1, 1), "Ax1 Ax2 Ax3a Ax4 Ax3b")
    run(queue, 2, fails=True)

    assert run(queue, 3, fails=True) == "Ax3a Ax3b Ax4"


def test_a_job_that_is_overtaken_for_too_long_is_dropped() -> None:
    queue = filled(JobQueue(1, 1), "Ax1 Ax2 Ax3 Ax4")
    run(queue, 2, fails=True)

    assert run(queue, 1, now_seconds=WAIT_SECONDS_MAX + 1) == "Ax4"
    assert (queue.dropped, queue.waiting()) == (["Ax3"], [])


def test_a_full_namespace_drops_the_last_job_of_its_largest_client() -> None:
    queue = filled(JobQueue(1, 1, 3), "Ax1 Ax2 Ax3 Ay1 Bx1 Ax4")

    assert queue.dropped == ["Ax3", "Ax4"]
    assert run(queue, 4) == "Ax1 Bx1 Ay1 Ax2"


def test_a_full_namespace_drops_the_oldest_job_of_a_failing_client() -> None:
    queue = filled(JobQueue(1, 1, 3), "Ax1 Ax2 Ax3")
    run(queue, 2, fails=True)

    assert filled(queue, "Ax4 Ax5 Ax6").dropped == ["Ax3"]
