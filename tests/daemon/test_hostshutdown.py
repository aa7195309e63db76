"""No container keeps its host from shutting down, nor the others from being stopped."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from swarmlet.daemon import hostshutdown
from swarmlet.daemon.main import GRACE
from swarmlet.engine.executor import Executor
from swarmlet.engine.records import NO_CAUSE, WITH_HOST, Cause
from swarmlet.engine.runrecords import RunRecords
from swarmlet.runtime.state import Status
from swarmlet.setup.install import STOP_SECONDS
from swarmlet.setup.uninstall import HALT_SECONDS
from tests.doubles import do_without_threads


@pytest.fixture
def supervisor(tmp_path, monkeypatch):
    """Of its containers one hangs in the kernel, and one meets a bug."""

    async def stop(container, *, signal, grace):
        if container == "broken":
            raise KeyError(container)
        made.stops[container] = trio.current_time(), grace
        if container == "hung":
            await trio.sleep_forever()

    do_without_threads(monkeypatch)
    states = dict.fromkeys(["broken", "hung", "plain"], Status.RUNNING) | {"over": Status.EXITED}
    for name in states:
        (tmp_path / name).mkdir()
    made = Mock(stop=stop, stops={})
    made.containers = {
        name: SimpleNamespace(id=name, status=now, created_at=1.0) for name, now in states.items()
    }
    made.state_of = made.containers.get
    made.table.place_of = lambda name: SimpleNamespace(state=tmp_path / name, run="/dev/null/a")
    return made


async def test_what_its_owner_does_not_stop_in_time_gets_a_last_signal(autojump_clock, supervisor):
    await hostshutdown.stop_all(Executor(supervisor, Mock()), trio.sleep_forever)
    last = hostshutdown.ORDERLY_SECONDS, hostshutdown.LAST_GRACE
    assert supervisor.stops == {"hung": last, "plain": last}
    assert trio.current_time() == hostshutdown.SECONDS_MAX


async def test_an_earlier_cause_of_an_end_is_kept(autojump_clock, supervisor):
    await Executor(supervisor, Mock()).blame("hung", "unhealthy")
    await hostshutdown.stop_all(Executor(supervisor, Mock()))
    causes = [RunRecords(supervisor).cause_of(name) for name in ("hung", "plain", "over")]
    assert causes == [Cause(fault="unhealthy"), WITH_HOST, NO_CAUSE]


def test_whoever_waits_for_the_daemon_gives_it_the_time_that_it_may_take():
    assert hostshutdown.ASKING_SECONDS + GRACE < STOP_SECONDS
    assert hostshutdown.SECONDS_MAX + hostshutdown.HANDOVER_SECONDS + GRACE < HALT_SECONDS
