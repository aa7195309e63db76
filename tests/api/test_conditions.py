"""Each condition of `swarmlet status`: when it appears, what it says, and when it is gone."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

import pytest

from swarmlet.api.backend import FloatingIpState, LocalState, LocalStatus, Member
from swarmlet.api.monitoring.conditions import KINDS, assess
from swarmlet.api.monitoring.routes import write_status
from swarmlet.api.monitoring.site import Condition, Severity, Site
from swarmlet.api.monitoring.volumes import volume_conditions
from swarmlet.api.monitoring.workloads import write_service_status
from swarmlet.api.raftstate import RaftPeer
from swarmlet.cli.status import SHOWN_MAX, describe
from swarmlet.cluster.session import HeldPort, HostView
from swarmlet.engine.host import is_low
from swarmlet.identity import CertificateAuthority
from swarmlet.manager.bindings import WAITS, Bindings
from swarmlet.manager.hostconflicts import usable_host
from swarmlet.manager.stacks import revision_id
from swarmlet.model import (
    Availability,
    BackupResult,
    BackupSchedule,
    DeployState,
    End,
    FollowedStack,
    NodeId,
    NodeSpec,
    Overlap,
    Placement,
    PortConfig,
    Proxy,
    ReplicatedJob,
    ReplicatedVolume,
    RestartCondition,
    RestartPolicy,
    Role,
    Schedule,
    StackRevision,
    Table,
    TaskState,
    UpdatePhase,
    UpdateStatus,
)
from swarmlet.model.backups import undecided_text
from swarmlet.model.objects import HostCertificate, Roots
from swarmlet.model.replicatedvolumes import CopyReport, FileSystemReport, StorageReport
from swarmlet.model.specs import NAMESPACE
from tests.manager.test_hostconflicts import published
from tests.manager.world import GIB, World, service_spec, with_task
from tests.pages import DOCS

NOTE, WARNING, CRITICAL = Severity
N1, N2, N3 = (NodeId(f"n{number}") for number in (1, 2, 3))
HERE = LocalStatus(state=LocalState.ACTIVE, name="n1", version="1", node_id=N1, is_leader=True)
DAY = 86_400.0
ROOT = CertificateAuthority.create("c" * 26, now=1e9).certificate


def change_facts(world: World, name: str, **facts: Any) -> None:
    world.edit_node(name, facts=replace(world.state.nodes[NodeId(name)].facts, **facts))


def managers(count: int = 3, *, of: int = 3) -> World:
    world = World(of)
    assert world.state.cluster is not None
    world.write(replace(world.state.cluster, ca_certificate=ROOT, recovery_key_holder="user"))
    for number in range(1, count + 1):
        world.edit_node(f"n{number}", role=Role.MANAGER, spec=NodeSpec(role=Role.MANAGER))
        change_facts(world, f"n{number}", raft_server=number)
    return world


def site_of(world: World, **fields: Any) -> Site:
    peers = dict.fromkeys(range(1, 10), RaftPeer())
    return replace(Site(here=HERE, view=world.view, peers=peers), **fields)


def found(world: World, **fields: Any) -> dict[str, Severity]:
    conditions = assess(site_of(world, **fields))
    assert len({one.id for one in conditions}) == len(conditions)
    assert all(one.summary and one.command and one.kind in KINDS for one in conditions)
    return {one.id: one.severity for one in conditions}


def only(world: World, id_: str, severity: Severity, **fields: Any) -> Condition:
    assert found(world, **fields) == {id_: severity}
    return assess(site_of(world, **fields))[0]


def state_of(world: World, name: str = "web", *, is_masked: bool = False) -> tuple[str, str]:
    view = world.view
    (service,) = (one for one in view.state.services.values() if one.spec.name == name)
    tasks = [task for task in view.state.tasks.values() if task.service == service.id]
    status = write_service_status(view, service, tasks, Bindings(view), is_masked=is_masked)
    return status["State"], status["Reason"]


def test_a_swarm_that_runs_all_it_should_is_well() -> None:
    for world in managers(), managers(1, of=1):
        world.add_service(service_spec())
        world.add_service(service_spec("idle", replicas=0))
        world.tick(5)
        assert found(world) == {}
        assert write_status(site_of(world))["Verdict"] == "well"
        assert (state_of(world), state_of(world, "idle")) == (("running", ""), ("stopped", ""))


@pytest.mark.parametrize(("count", "spare"), [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2), (9, 3)])
def test_how_many_managers_may_be_lost(count: int, spare: int) -> None:
    world = managers(count, of=9)
    assert write_status(site_of(world))["Overview"]["SpareManagers"] == spare
    assert found(world) == ({} if spare else {"quorum-at-risk": WARNING})


def test_a_manager_that_is_down_or_silent_puts_the_quorum_at_risk() -> None:
    world = managers()
    silent = {2: RaftPeer(), 3: RaftPeer(reachable=False, reason="it does not answer")}
    assert found(world, peers=silent).keys() == {"manager-unreachable/n3", "quorum-at-risk"}
    world.lose("n3")
    assert found(world) == {"node-down/n3": WARNING, "quorum-at-risk": WARNING}


def test_without_a_leader_a_node_says_what_it_knows() -> None:
    world = managers()
    world.lose("n2")
    world.lose("n3")
    assert list(found(world, no_leader="why")) == ["no-leader", "node-down/n2", "node-down/n3"]
    dead = Member(name="n2", state="dead", address="", port=0)
    gossip = found(world, view=None, no_leader="why", members=[dead])
    assert gossip == {"no-leader": CRITICAL, "node-down/n2": WARNING}
    for state, id_, severity in (
        (LocalState.INACTIVE, "no-swarm", WARNING),
        (LocalState.LOCKED, "manager-locked/n1", CRITICAL),
    ):
        only(world, id_, severity, view=None, no_leader="why", here=replace(HERE, state=state))


def test_three_managers_are_noted_until_somebody_has_the_recovery_key() -> None:
    for world, notes in (managers(), {"managers-unsealed": NOTE}), (managers(1, of=1), {}):
        world.write(replace(world.state.cluster, recovery_key_holder=""))
        assert found(world) == notes


def test_a_reinstalled_host_does_not_share_the_id_of_its_former_self() -> None:
    world = managers(of=5)
    change_facts(world, "n5", hostname="n4")
    world.lose("n4")
    world.lose("n5")
    assert found(world).keys() == {"node-down/n4", "node-down/n5"}


@pytest.mark.parametrize(
    ("host", "kind", "severity"),
    [
        (HostView(is_disk_low=True), "node-disk", WARNING),
        (HostView(is_log_short=True), "node-disk", WARNING),
        (HostView(is_disk_low=True, disk_fault="full"), "node-disk", CRITICAL),
        (HostView(is_memory_low=True), "node-memory", WARNING),
        (HostView(lacks_address=True), "node-address", WARNING),
        (HostView(shuts_down=True), "node-shutdown", WARNING),
        (HostView(is_ahead=True), "node-tasks", WARNING),
    ],
)
def test_what_a_node_reports_of_its_host(host: HostView, kind: str, severity: Severity) -> None:
    world = managers()
    world.hosts[N2] = usable_host(host)
    assert only(world, f"{kind}/n2", severity).command.startswith("swarmlet --node n2 ")


def test_a_resource_near_its_limit_does_not_flap() -> None:
    assert [is_low(free, 100, 50, was_low=False) for free in (9, 11)] == [True, False]
    assert [is_low(free, 100, 50, was_low=True) for free in (11, 16)] == [True, False]
    assert not is_low(51, 10_000, 50, was_low=False)  # a small share of a large disk is plenty
    assert not is_low(0, 0, 50, was_low=False)


def test_a_wrong_clock_and_another_version() -> None:
    world = managers()
    view = replace(world.view, wrong_clocks={N2: -7200.0})
    assert "2 hours behind" in only(world, "node-clock/n2", WARNING, view=view).cause
    for name, version in ("n1", "0.3"), ("n2", "0.3"), ("n3", "0.2"):
        change_facts(world, name, engine_version=version)
    assert "runs 0.2 and n1 runs 0.3" in only(world, "node-version/n3", WARNING).cause


def test_a_program_that_has_a_published_port() -> None:
    world = managers()
    world.add_network("ingress", ingress=True)
    world.add_service(published(PortConfig(target=80, published=8080)))
    world.tick(5)
    nginx = HeldPort(protocol="tcp", port=8080, program="nginx (pid 7)")
    world.hosts[N2] = HostView(ports=(nginx,))
    (taken,) = (one for one in assess(site_of(world)) if one.severity)
    assert (taken.id, taken.severity) == ("port-taken/web", WARNING)
    assert "on node n2 belongs to nginx (pid 7)" in taken.cause
    world.hosts[N2] = HostView(ports=(replace(nginx, protocol="udp"),))
    assert "port-taken/web" not in found(world)


@pytest.mark.parametrize("phase", ["distribute", "reissue", "retire", "stable"])
def test_a_rotation_of_the_root_is_a_note_while_nodes_have_the_old_one(phase: str) -> None:
    world, new = managers(), CertificateAuthority.create("c" * 26, now=1e9).certificate
    assert world.state.cluster is not None
    roots = Roots(active=(ROOT, new), version=2, phase=phase, leaving=ROOT)
    world.write(replace(world.state.cluster, roots=roots))
    assert found(world) == ({"ca-rotation": NOTE} if phase in ("distribute", "reissue") else {})


def test_a_node_that_the_leader_cannot_manage_or_give_an_address() -> None:
    world = managers()
    failures = {(Table.NODE, "n2"): "no address is left"}
    view = replace(world.view, failures=failures)
    assert only(world, "node-error/n2", WARNING, view=view).cause == "no address is left"
    world.add_network("ingress", ingress=True)
    conditions = assess(site_of(world, view=replace(world.view, failures=failures)))
    (lacks,) = (one for one in conditions if one.severity)
    assert lacks.id == "node-ingress/n2"
    assert lacks.cause.endswith("ports of the ingress network: no address is left")
    assert WARNING not in found(world).values()


def test_the_manual_lists_each_kind() -> None:
    rows = re.findall(r"(?m)^\| (`.*?) \|", (DOCS / "monitoring.md").read_text())
    assert set(re.findall(r"`([\w-]+)`", " ".join(rows))) == {*KINDS, "no-daemon"}


def test_a_service_that_starts_is_a_problem_only_if_that_takes_long() -> None:
    world = managers()
    world.add_service(service_spec())
    world.look()
    only(world, "service-replicas/web", NOTE)
    assert state_of(world)[0] == "starting"
    world.now += 120
    assert state_of(world)[0] == "down"
    assert "is assigned" in only(world, "service-replicas/web", CRITICAL).cause


def test_replicas_that_fit_nowhere() -> None:
    world = managers()
    spec = with_task(service_spec(replicas=4), placement=Placement(max_replicas_per_node=1))
    world.add_service(spec)
    world.tick(5)
    condition = only(world, "service-replicas/web", WARNING)
    assert "3 of 4" in condition.summary
    assert "no suitable node" in condition.cause
    assert state_of(world) == ("degraded", condition.cause)
    world.explanations = dict.fromkeys(world.explanations, f"{WAITS} data on n4")
    assert "data on n4" in only(world, "service-waiting/web", WARNING).cause
    assert state_of(world)[0] == "waiting"


def test_replicas_that_stay_on_one_node_although_another_has_returned() -> None:
    world = managers()
    world.drain("n2")
    world.drain("n3")
    world.add_service(service_spec(replicas=2))
    world.add_service(service_spec("single", replicas=1))
    only_n1 = Placement(constraints=("node.id==n1",))
    world.add_service(with_task(service_spec("kept", replicas=2), placement=only_n1))
    world.tick(5)
    assert found(world) == {}
    world.drain("n3", Availability.ACTIVE)
    assert "node n3 could take some" in only(world, "service-one-node/web", NOTE).cause


def test_the_first_crash_has_its_last_log_line() -> None:
    world = managers()
    service = world.add_service(service_spec(replicas=1))
    world.tick(5)
    (task,) = world.running(service)
    ended = {"exit_code": 3, "error": "exit (3)", "log_tail": ("starting", "no database")}
    world.observe(task.id, TaskState.STARTING, **ended)
    cause = only(world, "service-replicas/web", CRITICAL).cause
    assert cause == "exit (3); last log line: no database"
    assert only(world, "service-replicas/web", CRITICAL, is_masked=True).cause == "exit (3)"


def test_a_followed_stack_whose_update_has_failed_still_runs() -> None:
    world = managers()
    world.write(FollowedStack(id="shop", source="fleet", error="2 has failed"))
    assert "has nothing deployed" in only(world, "stack-follow/shop", WARNING).summary
    world.add_service(replace(service_spec("shop_web"), labels={NAMESPACE: "shop"}))
    world.tick(5)
    assert "still runs what it had" in only(world, "stack-follow/shop", WARNING).summary


def test_an_unfinished_stack_names_the_rollback_that_ends_it() -> None:
    world = managers()

    def revision(number: int, state: DeployState, **fields: Any) -> StackRevision:
        id_ = revision_id("shop", number)
        return StackRevision(id=id_, stack="shop", number=number, state=state, **fields)

    def command() -> str:
        return only(world, "stack-unfinished/shop", WARNING).command

    world.write(revision(1, DeployState.FAILED))
    assert command() == "swarmlet stack history shop"  # there is nothing to return to
    good = {"content": b"kept", "images": ("busybox:1",)}
    world.write(*(revision(number, DeployState.DEPLOYED, **good) for number in (2, 3)))
    world.write(revision(4, DeployState.FAILED))
    assert command() == "swarmlet stack rollback --to 3 shop"
    world.write(revision(5, DeployState.FAILED, restores=2))
    assert command() == "swarmlet stack rollback --to 2 shop"


def test_a_crash_loop_lasts_while_the_replica_runs_between_crashes() -> None:
    world = managers()
    service = world.add_service(service_spec(replicas=1))
    world.tick(5)
    (task,) = world.running(service)

    def crash(times: int, **fields: Any) -> None:
        end = End(attempt=0, at=0, exit_code=3, error="exit (3)", last_words="no database")
        ends = tuple(replace(end, attempt=n, at=world.now - n, **fields) for n in range(times))
        world.observe(task.id, TaskState.RUNNING, ready=True, attempt=times, ends=ends)

    for times, fields in (2, {}), (3, {"by_hand": True}), (3, {"exit_code": None}):
        crash(times, **fields)
        assert found(world) == {}
    crash(3)
    assert "no database" in only(world, "service-crash-loop/web", CRITICAL).cause
    assert only(world, "service-crash-loop/web", CRITICAL, is_masked=True).cause == "exit (3)"
    assert state_of(world) == ("crash-loop", "exit (3); last log line: no database")
    assert state_of(world, is_masked=True) == ("crash-loop", "exit (3)")
    world.now += 61
    assert found(world) == {}


def test_a_crash_loop_of_replaced_tasks_ends_with_an_update() -> None:
    world = managers()
    world.broken.add("busybox:1")
    service = world.add_service(service_spec(replicas=1))
    world.tick(60)
    for _ in range(60):
        world.tick()
        only(world, "service-crash-loop/web", CRITICAL)
    world.update(service, service_spec(replicas=1, image="busybox:2"))
    world.tick(30)
    assert found(world) == {}


def test_an_update_in_progress_stuck_and_paused() -> None:
    world = managers()
    service = world.add_service(service_spec())
    world.tick(5)
    update = UpdateStatus(phase=UpdatePhase.UPDATING, started_at=world.now, message="a task failed")
    world.write(replace(world.state.services[service], update=update))
    only(world, "service-update/web", NOTE)
    assert state_of(world) == ("updating", "")
    world.now += 3600
    assert "stuck" in only(world, "service-update/web", WARNING).summary
    update = replace(update, phase=UpdatePhase.PAUSED)
    world.write(replace(world.state.services[service], update=update))
    assert only(world, "service-update/web", WARNING).command == "swarmlet service rollback web"
    assert state_of(world) == ("update-paused", "a task failed")


def test_a_failed_job_and_one_that_cannot_run() -> None:
    world = managers()
    spec = replace(service_spec("job"), mode=ReplicatedJob())
    job = world.add_service(with_task(spec, restart=RestartPolicy(condition=RestartCondition.NONE)))
    world.tick(5)
    assert found(world) == {}
    assert state_of(world, "job") == ("running", "")
    world.fail(world.running(job)[0].id)
    world.tick(2)
    assert state_of(world, "job")[0] == "failed"
    assert "non-zero exit (137)" in only(world, "job-failed/job", WARNING).cause
    world.remove_service(job)
    nowhere = Placement(constraints=("node.hostname==none",))
    world.add_service(with_task(replace(spec, name="other"), placement=nowhere))
    world.tick(70)
    assert "no suitable node" in only(world, "job-waiting/other", WARNING).cause
    assert state_of(world, "other")[0] == "waiting"


def test_a_job_that_misses_a_run() -> None:
    world = managers()
    schedule = Schedule(cron="*/2 * * * *", overlap=Overlap.FORBID)
    job = world.add_service(replace(service_spec("job"), mode=ReplicatedJob(), schedule=schedule))
    assert state_of(world, "job") == ("pending", "the first run is not due yet")
    world.tick(130)
    assert found(world) == {}
    world.tick(200)
    assert "previous run has not ended" in only(world, "job-missed/job", WARNING).cause
    world.complete(world.running(job)[0].id)
    world.tick(120)
    assert found(world) == {}


def test_what_the_nodes_find_in_a_replicated_volume() -> None:
    world = managers(of=5)
    writer, replica = nodes = NodeId("n4"), NodeId("n5")
    volume = ReplicatedVolume(id="v", name="db", size=GIB, copies=2, formatted=True)
    world.write(replace(volume, nodes=nodes, in_sync=nodes, writer=writer))

    def causes(node: NodeId, displaced: Any = frozendict(), **facts: Any) -> dict[str, str]:
        report = StorageReport(copies=(CopyReport(volume="v", **facts),), displaced=displaced)
        conditions = volume_conditions(replace(world.view, storage={node: report}))
        return {
            one.kind: f"{one.severity.name} {one.cause}"
            for one in conditions
            if one.kind != "volume-degraded"
        }

    half = FileSystemReport(size=GIB // 2, space_percent=89, inode_percent=89)
    assert causes(writer, file_system=half) == {}
    assert (
        "100% of it is"
        in causes(writer, file_system=replace(half, space_percent=100))["volume-full"]
    )
    assert "inodes" in causes(writer, file_system=replace(half, inode_percent=90))["volume-full"]
    failed = replace(half, failed_size=GIB, growth_error="no reason")
    assert causes(writer, file_system=failed) == {
        "volume-growth": "WARNING it cannot grow to 1g on node n4: no reason"
    }
    assert causes(replica, repaired_blocks=2) == {
        "volume-damaged": "WARNING 2 blocks on node n5 had to be repaired"
    }
    assert causes(writer, damaged_blocks=1) == {
        "volume-damaged": "CRITICAL 1 block on node n4 cannot be read"
    }
    assert "/kept on node n5" in causes(replica, {"/kept": "v"})["volume-displaced"]


def test_a_replicated_volume_that_fills_up_and_loses_its_copies() -> None:
    world = managers(of=5)
    nodes = NodeId("n4"), NodeId("n5")
    volume = ReplicatedVolume(id="v", name="db", size=GIB, copies=2, formatted=True)
    world.write(replace(volume, nodes=nodes, in_sync=nodes, writer=nodes[0]))
    only(world, "backup-none", NOTE)
    assert write_status(site_of(world))["Verdict"] == "well"
    report = StorageReport(copies=(CopyReport(volume="v", used_bytes=GIB - 1),))
    assert found(world, view=replace(world.view, storage={nodes[0]: report}))["volume-full/db"]
    world.lose("n5")
    assert found(world)["volume-degraded/db"] is WARNING
    world.lose("n4")
    assert next(iter(found(world).items())) == ("volume-unavailable/db", CRITICAL)


def test_backups_that_fail_or_are_not_made() -> None:
    world = managers(5, of=5)
    last = BackupResult(started_at=world.now, outcome="complete")
    schedule = BackupSchedule(
        id="default", repository="/usb", every=DAY, node=N2, last=last, complete_at=world.now
    )
    world.write(schedule)
    world.now += 1.5 * DAY
    assert found(world) == {}
    world.now += 1.5 * DAY
    assert "began 3 days ago" in only(world, "backup-overdue", WARNING).summary
    assert found(world, is_masked=True) == {}
    failed = BackupResult(started_at=world.now, outcome="failed", message="no space")
    world.write(replace(schedule, last=failed))
    condition = only(world, "backup-failed", WARNING)
    assert (condition.cause, condition.command) == ("no space", "swarmlet backup now")
    partial = replace(failed, outcome="partial", message=undecided_text(["/srv/a"]))
    world.write(replace(schedule, last=partial, undecided=("/srv/a",), damaged=("b1",)))
    assert found(world) == {"backup-undecided": WARNING, "backup-damaged": WARNING}
    world.write(replace(schedule, last=partial, undecided=("/srv/a",), excluded=("/srv",)))
    assert found(world) == {}
    world.lose("n2")
    assert "backup-overdue" in found(world)


def test_certificates_of_the_ingress() -> None:
    world = managers()
    labels = {"swarmlet.routes": "shop.example.com 80"}
    world.add_service(replace(service_spec(replicas=0), labels=labels))
    row = HostCertificate(id="shop.example.com", valid_until=world.now + 20 * DAY)
    world.write(Proxy(id="ingress"), row)
    assert found(world) == {}
    world.now += 10 * DAY
    assert "expires in 10 days" in only(world, f"certificate/{row.id}", WARNING).summary
    issuers = replace(Proxy(id="").issuers, directory="https://ca.test/directory")
    world.write(Proxy(id="ingress", issuers=issuers))
    assert found(world) == {}  # it will be renewed
    world.write(replace(row, error="the CA cannot connect"))
    assert only(world, f"certificate/{row.id}", WARNING).cause == "the CA cannot connect"
    world.now += 11 * DAY
    only(world, f"certificate/{row.id}", CRITICAL)


def test_networks_without_encryption_and_nodes_without_wireguard() -> None:
    world = managers()
    network = world.add_network("back")
    assert "back" in only(world, "networks-unencrypted", NOTE).summary
    world.write(replace(network, encrypted_by_default=True))
    for name in "n1", "n2":
        change_facts(world, name, tunnel_keys=("0:key",))
    only(world, "node-encryption/n3", WARNING)


def test_the_ingress_and_floating_ips() -> None:
    world = managers()
    failed = {"Name": "n1", "State": "failed", "Error": "port 80 is taken"}
    running = {"Name": "n2", "State": "running", "Error": ""}
    assert found(world, proxies={"ingress": [running]}) == {}
    only(world, "proxy-down/ingress", WARNING, proxies={"ingress": [failed, running]})
    assert (
        "port 80"
        in only(world, "proxy-down/ingress", CRITICAL, proxies={"ingress": [failed]}).cause
    )
    free = FloatingIpState(address="10.0.0.9", holders=(), standbys=(), is_blocked=False)
    only(world, "floating-ip/10.0.0.9", CRITICAL, floating_ips=[free])
    held = replace(free, holders=(("n1", "n1"),))
    assert found(world, floating_ips=[held]) == {}
    disputed = [replace(held, has_conflict=True)]
    only(world, "floating-ip-conflict/10.0.0.9", CRITICAL, floating_ips=disputed)


def test_many_problems_fit_on_a_screen_and_show_no_escape_codes() -> None:
    world = managers(of=30)
    for number in range(4, 31):
        world.lose(f"n{number}")
    document = write_status(site_of(world, no_leader="\033[2J\nwhy"))
    lines = list(describe(document, world.now))
    assert lines[:3] == ["Critical: 28 problems.", "", "CRITICAL  the swarm has no leader"]
    assert f"and {28 - SHOWN_MAX} more" in "".join(lines)
    assert len(lines) <= 24
    assert all(line.isprintable() for line in lines)
    assert sum("is down" in line for line in describe(document, world.now, all_=True)) == 27
