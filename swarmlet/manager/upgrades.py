"""Decides the steps of a rolling upgrade of swarmlet itself. Pure.

    upgrading -> upgraded -> finalized          upgraded: no node that can be reached is left
        |           |
        +-----------+-> rolling back -> rolled back

One node has the turn at a time: workers, then managers, then the leader. The turn is in the swarm's
state, and all else is asked of the nodes again, so the next leader simply goes on. Nodes that are
away catch up in any phase. A failure halts all steps until a user asks for something.

Each node tries the new version and goes back by itself (upgrade/trial.py). It also keeps its level
down until the upgrade is finalized (upgrade/layout.py), and with it the cluster's (levels.py).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.view import View
from swarmlet.manager.volumecopies import Storage, lacks_copies
from swarmlet.model import NodeId, Package, RolloutPhase, Table, Upgrade, UpgradePhase
from swarmlet.model.fleet import UPGRADE
from swarmlet.model.versions import is_older
from swarmlet.util.records import dataclass

UPGRADE_ID = "upgrade"
#: Seconds from when every node is healthy on the new version until the upgrade is finalized.
FINALIZE_AFTER = 86_400.0
#: Seconds of a turn besides its trial: to unpack on an SD card, to restart, and to go back.
TURN_SECONDS = 900.0
UPGRADING, UPGRADED, FINALIZED, ROLLING_BACK, ROLLED_BACK = UpgradePhase


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """What a node says of its installation."""

    running: str
    current: str = ""  # the version that its service starts; "" if pip has installed it
    rollback: str = ""  # the version that it can go back to
    is_busy: bool = False
    attempt: int = 0
    error: str = ""  # of that attempt
    packages: Mapping[str, int] = frozendict()  # by digest, the bytes that it has so far


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    id: NodeId
    name: str
    architecture: str
    version: str  # as it has last told the leader
    level: int
    is_manager: bool = False
    is_witness: bool = False
    is_leader: bool = False
    is_down: bool = False
    is_healthy: bool = True
    report: Report | None = None  # None: it does not answer

    def has(self, package: Package) -> bool:
        return self.report is not None and self.report.packages.get(package.digest) == package.size


@dataclass(frozen=True, slots=True)
class Store:
    upgrade: Upgrade


@dataclass(frozen=True, slots=True)
class Copy:
    package: Package
    source: Host
    target: Host


@dataclass(frozen=True, slots=True)
class Switch:
    host: Host
    version: str
    package: Package | None  # None: it goes back to a version that it has


@dataclass(frozen=True, slots=True)
class Finalize:
    host: Host


@dataclass(frozen=True, slots=True)
class RemovePackage:
    host: Host
    digest: str


@dataclass(frozen=True, slots=True)
class Wait:
    """Without a *reason* nothing is under way, and the next step is not due soon."""

    reason: str = ""


Step = Store | Copy | Switch | Finalize | RemovePackage | Wait


# What users ask for. Each returns the record to store, or raises ControlError.


def start(
    before: Upgrade | None,
    asked: Upgrade,
    hosts: Sequence[Host],
    *,
    cluster_level: int,
    levels: range,
) -> Upgrade:
    """*levels* go from the oldest that the new release works with up to its own."""
    if before is not None and before.node and not before.halted:
        raise Conflicting("a node is being upgraded just now; see `swarmlet upgrade`")
    if max(levels, default=0) < cluster_level:
        raise BadRequest(f"{asked.release} is too old to read what this swarm has stored")
    if old := [host.name for host in hosts if host.level < levels.start]:
        raise BadRequest(
            f"{asked.release} cannot run beside the release on {', '.join(old)}: upgrade to the "
            "releases in between first, and finalize each"
        )
    for host in hosts:
        is_by_pip = host.report is not None and not host.report.current
        if not is_by_pip and host.version != asked.release and not package_for(asked, host):
            raise BadRequest(
                f"node {host.name} needs a package for {host.architecture}; name that one too "
                f"(`scripts/package --architecture {host.architecture}` builds it)"
            )
    is_final = before is not None and before.phase is FINALIZED and before.release == asked.release
    return replace(asked, phase=FINALIZED if is_final else UPGRADING)


def roll_back(upgrade: Upgrade) -> Upgrade:
    if upgrade.phase is FINALIZED:
        raise Conflicting(f"the upgrade to {upgrade.release} is finalized and cannot be undone")
    node = "" if upgrade.halted else upgrade.node  # its trial must end first
    return replace(
        upgrade, phase=ROLLING_BACK, halted="", node=node, attempt=0, completed_at=0, is_over=False
    )


def finalize(upgrade: Upgrade) -> Upgrade:
    if upgrade.phase is not FINALIZED and (upgrade.halted or upgrade.phase is not UPGRADED):
        state = "halted" if upgrade.halted else upgrade.phase
        raise Conflicting(f"only a complete upgrade can be finalized, and this one is {state}")
    return replace(upgrade, phase=FINALIZED)


# What the leader does.


def next_step(
    upgrade: Upgrade,
    hosts: Sequence[Host],
    now: float,
    unsettled: str = "",
    *,
    is_held: bool = False,
) -> Step:
    """*unsettled* names something else that should be well before a node restarts. While it
    *is_held*, the upgrade is not finalized by itself."""
    if upgrade.halted or upgrade.is_over:
        return Wait()
    if upgrade.node:
        return _follow_turn(upgrade, hosts, now)
    pending = [host for host in in_order(hosts) if state_of(upgrade, host) == "pending"]
    if busy := [host for host in hosts if host.report and host.report.is_busy]:
        return Wait(f"{busy[0].name} is changing its version")
    # Neither may block for ever: a node that does not answer is passed over, and catches up.
    is_patient = now - upgrade.updated_at < upgrade.timeout
    silent = [host for host in hosts if host.report is None and not host.is_down]
    if is_patient and silent and (pending or upgrade.phase in (UPGRADING, ROLLING_BACK)):
        return Wait(f"{silent[0].name} does not answer")
    if not pending:
        return Wait() if is_held and upgrade.phase is UPGRADED else _conclude(upgrade, hosts, now)
    host = pending[0]
    if not is_going_back(upgrade) and (step := _distribute(upgrade, hosts, host)):
        return step
    if reason := _quorum_risk(hosts, host) or (unsettled if is_patient else ""):
        return Wait(reason)
    return Store(replace(upgrade, node=host.id, attempt=upgrade.version))


def halt(upgrade: Upgrade, host: Host, reason: str) -> Upgrade:
    return replace(upgrade, node=host.id, halted=f"{host.name}: {reason}")


def state_of(upgrade: Upgrade, host: Host) -> str:
    """done, pending, offline, or manual if the leader cannot change its version."""
    report = host.report
    if report is None:
        return "offline"
    if report.current and report.running != report.current:  # a trial, or one that was cut off
        return "pending"
    if is_going_back(upgrade):
        if report.rollback:
            return "pending"
        return "manual" if report.running == upgrade.release else "done"
    # Once all is final, a node that got a newer version in another way keeps it.
    is_ahead = upgrade.phase is FINALIZED and not is_older(report.running, upgrade.release)
    if report.running == upgrade.release or (is_ahead and not report.rollback):
        return "done"
    return "pending" if report.current and package_for(upgrade, host) else "manual"


def in_order(hosts: Sequence[Host]) -> list[Host]:
    return sorted(hosts, key=lambda host: (host.is_leader, host.is_manager, host.name, host.id))


def package_for(upgrade: Upgrade, host: Host) -> Package | None:
    return next((one for one in upgrade.packages if one.architecture == host.architecture), None)


def is_going_back(upgrade: Upgrade) -> bool:
    return upgrade.phase in (ROLLING_BACK, ROLLED_BACK)


def finalizes_at(upgrade: Upgrade) -> float:
    """0 if it is not going to be finalized by itself, as things are."""
    is_held = upgrade.hold or upgrade.awaits_fleet or upgrade.halted
    is_counting = upgrade.phase is UPGRADED and not is_held
    return upgrade.completed_at + FINALIZE_AFTER if is_counting and upgrade.completed_at else 0.0


def _follow_turn(upgrade: Upgrade, hosts: Sequence[Host], now: float) -> Step:
    host = next((host for host in hosts if host.id == upgrade.node), None)
    over = Store(replace(upgrade, node="", attempt=0))
    if host is None:
        return over
    if host.report is None or host.report.is_busy:
        if now - upgrade.updated_at < upgrade.timeout + upgrade.monitor + TURN_SECONDS:
            return Wait(f"{host.name} is changing its version")
        if not upgrade.attempt:
            return over
        return Store(halt(upgrade, host, "it has not come back from its restart"))
    if not upgrade.attempt or state_of(upgrade, host) != "pending":
        return over
    if host.report.attempt == upgrade.attempt:
        return Store(halt(upgrade, host, host.report.error or "it runs another version again"))
    if _quorum_risk(hosts, host):  # a manager was lost since the turn was given
        return over
    if is_going_back(upgrade):
        return Switch(host, host.report.rollback or host.report.current, None)
    return Switch(host, upgrade.release, package_for(upgrade, host))


def _distribute(upgrade: Upgrade, hosts: Sequence[Host], host: Host) -> Step | None:
    """Each manager that may lead gets all packages first, and *host* its own."""
    ordered = in_order(hosts)[::-1]
    keepers = [one for one in ordered if one.is_manager and not one.is_witness and one.is_healthy]
    wanted = [(one, package) for one in keepers for package in upgrade.packages]
    wanted += [(host, package) for package in [package_for(upgrade, host)] if package]
    digests = {package.digest for package in upgrade.packages}
    for target, package in wanted:
        if target.report is None or target.has(package):
            continue
        if stale := sorted(target.report.packages.keys() - digests):
            return RemovePackage(target, stale[0])
        if source := next((one for one in ordered if one.has(package)), None):
            return Copy(package, source, target)
        return Wait(f"no node that answers has the package for {package.architecture}")
    return None


def _quorum_risk(hosts: Sequence[Host], host: Host) -> str:
    """With one or two managers each restart stops the swarm's API for a moment, but no task."""
    managers = [one for one in hosts if one.is_manager]
    lost = [one.name for one in managers if not one.is_healthy]
    if not (host.is_manager and host.is_healthy and lost):
        return ""
    is_safe = len(managers) - len(lost) - 1 > len(managers) // 2
    return "" if is_safe else f"{host.name} cannot restart while manager {lost[0]} is away"


def _conclude(upgrade: Upgrade, hosts: Sequence[Host], now: float) -> Step:
    """No node that answers is left to switch."""
    if upgrade.phase in (UPGRADING, ROLLING_BACK):
        phase = UPGRADED if upgrade.phase is UPGRADING else ROLLED_BACK
        return Store(replace(upgrade, phase=phase))
    if upgrade.phase is UPGRADED:
        return _count_down(upgrade, hosts, now)
    for host in hosts:
        if host.report is not None and host.report.rollback:
            return Finalize(host)
    if any(host.report is None for host in hosts):
        return Wait()
    for host in hosts:
        if host.report is not None and host.report.packages:
            return RemovePackage(host, min(host.report.packages))
    return Store(replace(upgrade, is_over=True))


def _count_down(upgrade: Upgrade, hosts: Sequence[Host], now: float) -> Step:
    """A node that is off at night puts the finalizing off, and does not start the day again."""
    if any(host.version != upgrade.release for host in hosts):
        return Store(replace(upgrade, completed_at=0.0)) if upgrade.completed_at else Wait()
    if not all(host.is_healthy and host.report is not None for host in hosts):
        return Wait()
    if not upgrade.completed_at:
        return Store(replace(upgrade, completed_at=now))
    return Store(finalize(upgrade)) if 0 < finalizes_at(upgrade) <= now else Wait()


def stored(view: View | None) -> Upgrade | None:
    return view.state.find(Table.UPGRADE, UPGRADE_ID) if view is not None else None


def step_in(upgrade: Upgrade, hosts: list[Host], view: View) -> Step:
    """The next_step() in *view*.

    A restart interrupts a node's copies of volumes, which should catch up before the next.
    """
    storage = Storage(view)
    behind = sorted(one.name for one in view.state.volumes.values() if lacks_copies(storage, one))
    unsettled = f"volume {behind[0]} is degraded" if behind else ""
    return next_step(upgrade, hosts, view.now, unsettled, is_held=is_rollout_halted(view))


def is_rollout_halted(view: View) -> bool:
    """While the upgrade of its sites is halted, a hub keeps its own way back too."""
    rollout = view.state.find(Table.ROLLOUT, UPGRADE)
    return rollout is not None and rollout.phase is RolloutPhase.HALTED
