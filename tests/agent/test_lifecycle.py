"""What a node does next with a task of its own."""

from __future__ import annotations

from swarmlet.agent.lifecycle import (
    Exit,
    Finish,
    Phase,
    Progress,
    Restart,
    next_operation,
    restarted,
)
from swarmlet.model import Desired, RestartPolicy


def test_a_clock_that_is_set_back_delays_no_restart() -> None:
    policy = RestartPolicy(delay=5.0)
    crashed = Progress(phase=Phase.EXITED, exit=Exit(code=1, at=7200.0))
    for now in (7201.0, 1.0):  # the second: it was two hours ahead, and heard of the right time
        restart = next_operation(Desired.RUNNING, crashed, policy, now=now, connected=False)
        assert isinstance(restart, Restart)
        assert 0 < restart.at - now <= policy.delay


def test_restarts_that_are_yet_to_come_do_not_count() -> None:
    policy = RestartPolicy(delay=5.0, max_attempts=2)
    crashed = Progress(phase=Phase.EXITED, exit=Exit(code=1, at=7200.0), recent=(7000.0, 7100.0))
    before = next_operation(Desired.RUNNING, crashed, policy, now=7201.0, connected=False)
    assert isinstance(before, Finish)
    after = next_operation(Desired.RUNNING, crashed, policy, now=1.0, connected=False)
    assert isinstance(after, Restart)


def test_managers_that_can_be_reached_count_the_restarts_that_are_limited() -> None:
    policy = RestartPolicy(delay=5.0, max_attempts=2)
    crashed = Progress(phase=Phase.EXITED, exit=Exit(code=1, at=7200.0))
    end = next_operation(Desired.RUNNING, crashed, policy, now=7201.0, connected=True)
    assert isinstance(end, Finish)
    alone = next_operation(Desired.RUNNING, crashed, policy, now=7201.0, connected=False)
    assert isinstance(alone, Restart)


def test_a_crash_loop_without_a_delay_slows_down() -> None:
    policy = RestartPolicy(delay=0.0)
    crashed = Progress(phase=Phase.EXITED, exit=Exit(code=1, at=100.0), recent=(98.0, 99.0, 100.0))
    restart = next_operation(Desired.RUNNING, crashed, policy, now=100.0, connected=False)
    assert isinstance(restart, Restart)
    assert restart.at > 102.0


def test_containers_that_a_user_ends_are_no_crash_loop() -> None:
    policy = RestartPolicy(delay=5.0)
    progress, now = Progress(), 100.0
    for attempt in range(1, 6):
        stopped = Exit(code=137, at=now, by_user=True)
        progress = Progress(phase=Phase.EXITED, exit=stopped, recent=progress.recent)
        restart = next_operation(Desired.RUNNING, progress, policy, now=now, connected=True)
        assert restart == Restart(now + policy.delay, 1), attempt
        now += policy.delay
        progress = restarted(progress, attempt, now)
    assert progress.recent == ()


def test_a_task_that_outlives_a_kill_for_memory_is_not_said_to_be_killed() -> None:
    assert Exit(code=137, oom_killed=True).text.startswith("task: killed by the kernel")
    assert Exit(code=0, oom_killed=True).text.startswith("task: exited with 0, but the kernel")
