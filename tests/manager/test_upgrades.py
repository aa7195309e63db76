"""The steps of a rolling upgrade, taken against nodes that do at once what they are told."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from swarmlet.manager import upgrades
from swarmlet.manager.errors import ControlError
from swarmlet.manager.upgrades import FINALIZE_AFTER, Host, Report, Wait
from swarmlet.model import NodeId, Package, Upgrade

AMD, ARM = Package("amd64", "sha256:a", 10), Package("arm64", "sha256:b", 20)
ASKED = Upgrade(id="upgrade", release="2", packages=(AMD, ARM), timeout=300.0)


class Site:
    """Names begin with m for managers, v for witnesses and w for workers; the first one leads."""

    def __init__(self, *names: str, arm=(), pip=(), broken=()) -> None:
        self.now, self.broken, self.leader = 1000.0, set(broken), names[0]
        self.switched: list[str] = []
        self.down: set[str] = set()
        self.architectures = {name: "arm64" if name in arm else "amd64" for name in names}
        self.reports = {n: Report(running="1", current="" if n in pip else "1") for n in names}
        self.upgrade = ASKED

    def hosts(self) -> list[Host]:
        return [
            Host(
                id=NodeId(name),
                name=name,
                architecture=self.architectures[name],
                version=report.running,
                level=25,
                is_manager=name[0] in "mv",
                is_witness=name[0] == "v",
                is_leader=name == self.leader,
                is_down=name in self.down,
                is_healthy=name not in self.down,
                report=None if name in self.down else report,
            )
            for name, report in self.reports.items()
        ]

    def store(self, upgrade: Upgrade) -> None:
        self.upgrade = replace(upgrade, version=self.upgrade.version + 1, updated_at=self.now)

    def start(self, asked=ASKED, levels=range(25, 27)) -> Site:
        self.change(self.leader, packages={one.digest: one.size for one in asked.packages})
        self.store(
            upgrades.start(self.upgrade, asked, self.hosts(), cluster_level=25, levels=levels)
        )
        return self

    def change(self, name: str, **fields) -> None:
        self.reports[name] = replace(self.reports[name], **fields)

    def step(self) -> upgrades.Step:
        match step := upgrades.next_step(self.upgrade, self.hosts(), self.now):
            case upgrades.Store(upgrade):
                self.store(upgrade)
            case upgrades.Copy(package, source, target):
                assert source.has(package)
                had = self.reports[target.name].packages
                self.change(target.name, packages={**had, package.digest: package.size})
            case upgrades.RemovePackage(host, digest):
                had = self.reports[host.name].packages
                self.change(host.name, packages={k: v for k, v in had.items() if k != digest})
            case upgrades.Finalize(host):
                self.change(host.name, rollback="")
            case upgrades.Switch(host, version, package):
                assert package is None or host.has(package)
                assert package is None or package.architecture == host.architecture
                self.switch(host.name, version)
        return step

    def switch(self, name: str, version: str) -> None:
        self.switched.append(name)
        self.change(name, attempt=self.upgrade.attempt, error="it ended")
        if name not in self.broken:
            back = self.reports[name].rollback or self.reports[name].current
            back = back if back != version else ""
            self.change(name, running=version, current=version, rollback=back, error="")

    def settle(self) -> str:
        """Take steps until there is none, and return the reason to wait."""
        for _ in range(200):
            if isinstance(step := self.step(), Wait):
                return step.reason
        raise AssertionError("the steps do not end")

    def versions(self) -> str:
        return "".join(report.running for report in self.reports.values())


def test_workers_come_first_and_the_leader_last_each_with_its_own_package():
    site = Site("m1", "m2", "v3", "w4", "w5", arm=("v3", "w5")).start()
    assert site.settle() == ""
    assert site.switched == ["w4", "w5", "m2", "v3", "m1"]
    assert (site.upgrade.phase, site.versions()) == ("upgraded", "22222")
    held = {name: len(report.packages) for name, report in site.reports.items()}
    assert held == {"m1": 2, "m2": 2, "v3": 1, "w4": 1, "w5": 1}


def test_it_is_finalized_a_day_after_all_are_healthy_and_then_cleans_up():
    site = Site("m1", "w2", "w3")
    site.down = {"w3"}
    site.start().settle()
    site.now += 2 * FINALIZE_AFTER
    site.settle()
    assert (site.upgrade.phase, site.versions()) == ("upgraded", "221")
    site.down = set()
    site.settle()
    site.now += FINALIZE_AFTER - 1
    site.settle()
    assert (site.upgrade.phase, site.versions()) == ("upgraded", "222")
    site.now += 1
    for obstacle in ({"hold": True}, {"halted": "w3: it ended"}):
        held = replace(site.upgrade, **obstacle)
        assert upgrades.next_step(held, site.hosts(), site.now) == Wait()
    site.settle()
    assert (site.upgrade.phase, site.upgrade.is_over) == ("finalized", True)
    assert not any(report.rollback or report.packages for report in site.reports.values())
    with pytest.raises(ControlError, match="cannot be undone"):
        upgrades.roll_back(site.upgrade)


def test_a_failure_halts_it_until_a_user_asks_for_something():
    site = Site("m1", "w2", "w3", broken=["w3"]).start()
    site.settle()
    assert (site.upgrade.halted, site.versions()) == ("w3: it ended", "121")
    with pytest.raises(ControlError, match="this one is halted"):
        upgrades.finalize(site.upgrade)
    site.broken = set()
    site.start(replace(ASKED, release="3")).settle()
    assert site.versions() == "333"
    site.store(upgrades.roll_back(site.upgrade))
    site.settle()
    assert (site.upgrade.phase, site.versions()) == ("rolled back", "111")


def test_a_node_that_does_not_come_back_from_its_turn_halts_it():
    site = Site("m1", "w2", "w3").start()
    while not site.upgrade.node:
        site.step()
    site.down = {"w2"}
    assert site.settle() == "w2 is changing its version"
    with pytest.raises(ControlError, match="just now"):
        site.start()
    site.now += 3600
    site.settle()
    assert (site.upgrade.halted, site.switched) == ("w2: it has not come back from its restart", [])


def test_no_manager_restarts_if_that_costs_the_quorum():
    site = Site("m1", "m2", "m3", "w4")
    site.down = {"m3"}
    assert site.start().settle() == "m2 cannot restart while manager m3 is away"
    assert site.versions() == "1112"
    for names in (["m1"], ["m1", "m2"]):
        small = Site(*names).start()
        assert (small.settle(), set(small.versions())) == ("", {"2"})


def test_a_degraded_volume_delays_a_restart_but_not_for_ever():
    site = Site("m1").start()
    assert upgrades.next_step(site.upgrade, site.hosts(), site.now, "db") == Wait("db")
    later = upgrades.next_step(site.upgrade, site.hosts(), site.now + ASKED.timeout, "db")
    assert isinstance(later, upgrades.Store)


def test_a_node_of_pip_is_left_to_the_user_and_keeps_the_day_from_beginning():
    site = Site("m1", "w2", pip=["m1"]).start()
    site.settle()
    assert [upgrades.state_of(site.upgrade, host) for host in site.hosts()] == ["manual", "done"]
    assert upgrades.finalizes_at(site.upgrade) == 0
    site.change("m1", running="2")
    site.settle()
    assert upgrades.finalizes_at(site.upgrade) == site.now + FINALIZE_AFTER


def test_after_finalizing_older_nodes_catch_up_and_newer_ones_stay():
    site = Site("m1", "w2", "w3")
    site.down = {"w2", "w3"}
    site.start().settle()
    site.store(upgrades.finalize(site.upgrade))
    site.settle()
    assert not site.upgrade.is_over
    site.change("w3", running="3", current="3")
    site.down = set()
    site.settle()
    assert (site.versions(), site.reports["w2"].rollback, site.upgrade.is_over) == ("223", "", True)


@pytest.mark.parametrize(
    ("asked", "levels", "reason"),
    [
        (replace(ASKED, packages=(AMD,)), range(25, 27), "w2 needs a package for arm64"),
        (ASKED, range(23, 25), "too old to read"),
        (ASKED, range(26, 28), "cannot run beside the release on m1, w2"),
    ],
)
def test_what_cannot_work_is_refused_at_the_start(asked, levels, reason):
    with pytest.raises(ControlError, match=reason):
        Site("m1", "w2", arm=["w2"]).start(asked, levels)


@pytest.mark.parametrize("seed", range(100))
def test_it_ends_well_though_nodes_and_leaders_come_and_go(seed):
    rng, names = random.Random(seed), ("m1", "m2", "m3", "w4", "w5")
    site = Site(*names, arm=["m2", "w5"]).start()
    turns_back_at = rng.choice([rng.randrange(40), None])
    for number in range(40):
        if rng.random() < 0.3:
            site.down = set(rng.sample(names, rng.randrange(2)))
            site.leader = rng.choice([name for name in names[:3] if name not in site.down])
        if number == turns_back_at:
            site.store(upgrades.roll_back(site.upgrade))
        step = site.step()
        if isinstance(step, upgrades.Switch) and step.host.is_manager:
            assert not site.down & set(names[:3])
    site.down = set()
    assert site.settle() == ""
    assert site.versions() == ("22222" if turns_back_at is None else "11111")
