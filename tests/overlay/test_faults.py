"""What goes wrong for one sandbox is its own failure; the others have their network. Level 4."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from overlay import NotConverged, Resolver, netlink, netlinkwrites, views
from overlay.naming import Naming, sandbox_port
from overlay.netlink import Table
from overlay.rtnetlink import NetlinkSocket
from overlay.topology import Name, SandboxId
from tests.faults import KINDS, Faults, heeding
from tests.overlay.lab import TIMEOUT, Host, Lab, Task, laboratory, reconciling, topology_of
from tests.overlay.shop import SHOP
from tests.overlay.test_resolver import ask
from tests.seeds import some_of

pytestmark = pytest.mark.level4

NEIGHBOUR, VICTIM = Task("neighbour", 0, (SHOP,), 11), Task("victim", 0, (SHOP,), 12)
LATER = Task("later", 0, (SHOP,), 13)
FEW = 12
#: Seconds after which a scenario is left as the fault has made it.
STUCK_AFTER = 10.0


@pytest.fixture
def host(tmp_path: Path) -> Iterator[tuple[Lab, Host]]:
    with laboratory(tmp_path, hosts=1) as lab:
        yield lab, lab.hosts[0]


async def knows_itself(host: Host, task: Task) -> bool:
    """Whether the resolver answers in the sandbox."""
    return await ask(host.sandbox(task.name), task.name) == f"NOERROR {task.address(SHOP)}"


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # never entered
async def test_each_step_fails_once(host: tuple[Lab, Host]) -> None:
    lab, here = host
    resolver = Resolver(run_dir=here.run_dir, upstreams=list)

    async def have(*tasks: Task) -> None:
        names = tuple(
            Name(network=SHOP.id, name=t.name, addresses=(t.address(SHOP),)) for t in tasks
        )
        topology = topology_of(lab, here, list(tasks), names=names)
        try:
            await here.reconciler.converge(topology)
        finally:
            resolver.update(views(topology))

    async def scenario() -> None:
        await have(NEIGHBOUR, VICTIM)
        with trio.fail_after(TIMEOUT):
            await resolver.wait_serving([SandboxId(VICTIM.name)])
        assert await knows_itself(here, VICTIM)
        await have(NEIGHBOUR)
        assert not here.sandbox(VICTIM.name).exists()

    async with reconciling(here), trio.open_nursery() as nursery:
        await have(NEIGHBOUR)
        await nursery.start(resolver.run)
        await scenario()
        faults = Faults(of=VICTIM.name)
        with heeding(faults):
            await scenario()
        steps = [step for step in faults.called if "Faults" not in step]
        assert len(steps) > 50, steps
        for number in some_of(len(steps), FEW):
            kind = list(KINDS)[number % len(KINDS)]
            print(f"step {number} of {len(steps)}: {steps[number]} raises {kind}", flush=True)
            faults.arm(steps[number], kind)
            differing: frozenset[str] = frozenset()
            with heeding(faults), trio.move_on_after(STUCK_AFTER):
                try:
                    await scenario()
                except NotConverged as exc:
                    differing = exc.namespaces
                except Exception as exc:
                    print(f"    the scenario ends with {exc!r}")
            assert NEIGHBOUR.name not in differing
            assert await knows_itself(here, NEIGHBOUR)
            await scenario()
        nursery.cancel_scope.cancel()


async def test_a_sandbox_that_cannot_be_read_keeps_no_other_from_its_network(
    host: tuple[Lab, Host], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Root in a network namespace may make links there that we do not understand."""
    lab, here = host
    read = netlink.read

    def read_or_fail(sock: NetlinkSocket, namespace: str, naming: Naming) -> Table:
        if namespace == VICTIM.name:
            raise KeyError("IFLA_STRANGE")
        return read(sock, namespace, naming)

    async with reconciling(here):
        await here.reconciler.converge(topology_of(lab, here, [VICTIM]))
        inode = here.sandbox(VICTIM.name).stat().st_ino
        monkeypatch.setattr(netlink, "read", read_or_fail)
        for _ in range(2):
            with pytest.raises(NotConverged, match="KeyError: 'IFLA_STRANGE'") as caught:
                await here.reconciler.heal()
        assert caught.value.namespaces == {VICTIM.name}
        with pytest.raises(NotConverged):
            await here.reconciler.converge(topology_of(lab, here, [VICTIM, LATER]))
        assert here.sandbox(LATER.name).exists()
        assert here.sandbox(VICTIM.name).stat().st_ino == inode, "it runs on as it is"
        await here.reconciler.converge(topology_of(lab, here, [LATER]))
        assert not here.sandbox(VICTIM.name).exists()
    assert caplog.text.count("Traceback") == 1


async def test_nobody_waits_for_a_sandbox_that_cannot_have_its_network(
    host: tuple[Lab, Host], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    lab, here = host
    monkeypatch.setattr("overlay.reconciler.ATTEMPT_PAUSES", (0.0, 3600.0, 3600.0, 3600.0))
    resolver = Resolver(run_dir=here.run_dir, upstreams=list)
    async with reconciling(here), trio.open_nursery() as nursery:
        await nursery.start(resolver.run)
        for others in ([], [LATER]):
            topology = topology_of(lab, here, [VICTIM, *others])
            victim, *rest = topology.sandboxes
            odd = replace(victim.attachments[0], settings=(("ipv4/conf", "rp_filter", "9" * 20),))
            topology = replace(topology, sandboxes=(replace(victim, attachments=(odd,)), *rest))
            with trio.fail_after(TIMEOUT), pytest.raises(NotConverged) as caught:
                await here.reconciler.converge(topology)
            assert caught.value.namespaces == {VICTIM.name}
        resolver.update(views(topology_of(lab, here, [NEIGHBOUR, LATER])))  # the first is not there
        with trio.fail_after(TIMEOUT):
            await resolver.wait_looked()
        assert resolver.statistics().sandboxes == 1
        nursery.cancel_scope.cancel()
    assert caplog.text.count("network not converged") == 1


async def test_a_port_that_its_bridge_refuses_is_the_sandboxs_failure(host, monkeypatch):
    lab, here = host
    apply_settings = netlinkwrites.apply_settings

    def full(settings, index, master):
        if settings.name == sandbox_port(SandboxId(VICTIM.name)):
            raise OSError(errno.EXFULL, "Exchange full")
        return apply_settings(settings, index, master)

    monkeypatch.setattr(netlinkwrites, "apply_settings", full)
    monkeypatch.setattr("overlay.reconciler.ATTEMPT_PAUSES", (0.0, 0.0))
    topology = topology_of(lab, here, [NEIGHBOUR, VICTIM])
    async with reconciling(here):
        with pytest.raises(NotConverged, match="Exchange full") as caught:
            await here.reconciler.converge(topology)
    assert caught.value.owners(one.id for one in topology.sandboxes) == {VICTIM.name}
