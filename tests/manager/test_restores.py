"""What a restored swarm begins with, as a rehearsal and after a take-over."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmlet.cluster.state import ClusterState, decode_snapshot_untrusted, encode_snapshot
from swarmlet.manager.restores import reaching_outside, rehearsing, taking_over
from swarmlet.model import NodeId, Table, objects, specs
from swarmlet.model.backups import SCHEDULE_ID
from swarmlet.model.specs import Mount, MountType
from tests.manager.world import World, on_network, service_spec, with_task

ROOT = "/state/rehearsal"
NFS = frozendict(type="nfs", device=":/export", o="addr=nas")


def rehearsed(world: World) -> ClusterState:
    state = rehearsing(world.state, NodeId("n1"), root=ROOT, restored=["a", "own"], kept=["own"])
    world.state = decode_snapshot_untrusted(encode_snapshot(state))
    world.change_leader()
    return world.state


def mounting(*mounts: Mount, name: str = "web") -> specs.ServiceSpec:
    container = specs.ContainerTemplate(image="busybox:1", mounts=mounts)
    return with_task(service_spec(name, 1), container=container)


def bind(source: str, *, read_only: bool = False) -> Mount:
    return Mount(type=MountType.BIND, source=source, target=source, read_only=read_only)


def volume(options: frozendict[str, str]) -> Mount:
    return Mount(type=MountType.VOLUME, source="data", target="/data", driver_options=options)


OUTSIDE = {
    "a backup schedule": objects.BackupSchedule(id=SCHEDULE_ID),
    "a fleet link": objects.Fleet(),
    "alerts": objects.Alert(id="mail", url="https://example.com"),
    "followed stacks": objects.FollowedStack(id="shop", source="git"),
    "floating IPs": objects.FloatingIp(id="192.168.1.9"),
    "ACME": objects.Proxy(id="ingress", issuers=objects.Issuers(directory="https://example.com")),
    "LAN addresses": objects.Network(
        id=objects.NetworkId("lan"),
        spec=specs.NetworkSpec(name="lan", driver="macvlan"),
        subnet="192.168.1.0/24",
        gateway="192.168.1.1",
        vni=5000,
    ),
    "network volumes": mounting(volume(NFS)),
    "remote log drivers": with_task(service_spec(), log_driver=specs.LogDriver(name="gelf")),
}


@pytest.mark.parametrize("title", OUTSIDE)
def test_what_reaches_outside_is_named_and_is_off_in_a_rehearsal(title: str) -> None:
    world, row = World(), OUTSIDE[title]
    world.add_service(mounting(volume(frozendict(copies="2")), name="local"))
    assert reaching_outside(world.state) == []
    if isinstance(row, specs.ServiceSpec):
        world.add_service(row)
    else:
        world.write(row)
    assert reaching_outside(world.state) == [title]
    assert reaching_outside(rehearsed(world)) == []


def test_a_rehearsal_runs_all_services_on_its_one_node() -> None:
    world = World()
    spec = on_network(service_spec(replicas=2), world.add_network("shop"))
    placement = specs.Placement(constraints=("node.hostname!=n1",), max_replicas_per_node=1)
    web = world.add_service(with_task(spec, placement=placement))
    on_host = (specs.NetworkAttachment(target=specs.HOST_NETWORK),)
    agent = world.add_service(with_task(service_spec("agent", 1), networks=on_host))
    world.drain("n1")
    world.tick(10)
    assert world.nodes_of(web) == ["n2", "n3"]
    assert [node.facts.address for node in rehearsed(world).nodes.values()] == ["127.0.0.1"]
    world.tick(10)
    assert (world.nodes_of(web), world.nodes_of(agent)) == (["n1", "n1"], ["n1"])
    assert not world.state.services[agent].spec.task.network_mode


def test_no_job_runs_again_in_a_rehearsal() -> None:
    world, job = World(), replace(service_spec("migrate"), mode=specs.ReplicatedJob())
    migration = world.add_service(job)
    world.add_service(replace(job, name="mail", schedule=specs.Schedule(cron="* * * * *")))
    world.tick(70)
    assert len(world.running()) == 2
    world.complete(world.running(migration)[0].id)
    world.tick(2)
    rehearsed(world)
    world.tick(130)
    assert [task.completed for task in world.state.tasks.values()] == [True]


def test_what_a_rehearsal_writes_is_its_own() -> None:
    world = World()
    others = bind("/srv/shop/logo", read_only=True), bind("/srv/shop2", read_only=True)
    id_ = world.add_service(mounting(bind("/srv/x/../shop/"), *others, bind("/run/x"), volume(NFS)))
    state = rehearsed(world)
    sources = [one.source for one in state.services[id_].spec.task.container.mounts]
    assert sources == [f"{ROOT}/srv/shop", f"{ROOT}/srv/shop/logo", "/srv/shop2", "/run/x", "data"]
    assert state.cluster
    assert state.cluster.rehearsal == objects.Rehearsal(volumes=("a", "data"), kept=("own",))


@pytest.mark.parametrize(("after", "now", "number"), [(0, 900, 900), (950, 900, 951), (0, 0, 501)])
def test_a_take_over_is_later_than_all_known_ones(after: int, now: float, number: int) -> None:
    first = taking_over(World().state, after=0, now=500, pause=False)
    cluster = taking_over(first, after=after, now=now, pause=False).cluster
    assert cluster
    assert cluster.takeover == number


def test_backups_wait_for_the_restore_until_one_is_asked_for() -> None:
    world = World()
    world.write(objects.BackupSchedule(id=SCHEDULE_ID, request=3))
    state = taking_over(world.state, after=0, now=1, pause=True)
    schedule = state.rows(Table.BACKUP_SCHEDULE)[SCHEDULE_ID]
    assert schedule.is_paused
    assert not replace(schedule, request=4).is_paused
