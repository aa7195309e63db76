"""Calls that only the first release's programs make. test_exports.py compares their shapes."""

from __future__ import annotations

import dataclasses
import io
import os
import random
from ipaddress import ip_network
from pkgutil import resolve_name
from types import SimpleNamespace

import click
import pytest
import trio
from click.testing import CliRunner

from overlay.retirement import Survivors
from overlay.rulesets import sandbox_ruleset, virtual_chains
from overlay.tables import whole
from overlay.topology import VirtualIp
from swarmlet import quickclass, wire
from swarmlet.api import client
from swarmlet.cli import declare, main
from swarmlet.cli.app import Failure
from swarmlet.fields.errors import SpecError
from swarmlet.identity import CertificateGate, ClusterClock, Refused, Rights, StoreGate
from swarmlet.model import Placement, Resources
from swarmlet.session import HeldImage, Reach
from tests.api.fake import H1, Fake
from tests.identity.makers import NOW, YEAR, Cluster
from tests.images.making import stream, tar_of
from tests.manager.leading import lead
from tests.manager.world import World, on_network, service_spec, with_task
from tests.overlay.clusters import INGRESS, SUBNETS, address_on, cluster
from tests.runtime.recorder import HYBRID


def old(place):
    return resolve_name(f"swarmlet.{place}")


@declare.command()
@declare.option("--code", type=int, default=0)
def say_so(code):
    if code:
        raise Failure("it failed", code)
    return "done"


def test_a_declared_command_passes_for_one_of_click(monkeypatch):
    command = resolve_name(f"{__name__}:say_so")
    assert command([], standalone_mode=False) == "done"
    assert click.Context(click.Group()).invoke(command) == "done"
    group = old("cli.volume:volume")
    monkeypatch.setattr(group, "commands", {})
    group.add_command(command)
    done = CliRunner().invoke(main.cli, ["volume", "say-so", "--code", "3"])
    assert (done.exit_code, done.output) == (3, "Error: it failed\n")


def test_a_frozen_dataclass_inherits_from_quick_ones() -> None:
    @quickclass.dataclass(frozen=True, slots=True)
    class First:
        a: int

    @quickclass.dataclass(frozen=True, slots=True)
    class Second(First):
        b: int

    @dataclasses.dataclass(frozen=True)
    class Third(Second):
        c: int

    assert Second(1, 2).b == 2
    assert dataclasses.astuple(Third(1, 2, 3)) == (1, 2, 3)


def test_the_wait_for_an_answer_follows_its_constant(monkeypatch):
    made = client.Client("unix:///nowhere")
    monkeypatch.setattr(client, "ANSWER_SECONDS", 7)
    assert made._seconds == 7


def test_wrappers_give_the_old_results():
    assert str(SpecError("a: b")) == str(SpecError("a", "b"))
    assert old("wire:KINDS")[wire.all_types()[1]] == 1
    assert old("manager.placement:parse")("node.role != worker").text == "node.role!=worker"
    assert [old("cli.parsing:complete_env")(key, {"A": "1"}) for key in "AB"] == [["A=1"], []]
    assert list(old("images.changes:split_words")("$A 'b c'", {"A": "1"})) == ["1", "b c"]
    image = old("images.manifest:Descriptor")(media_type="a/b", digest="sha256:" + "0" * 64, size=1)
    entry = image, (old("images.reference:parse_reference")("web:1"),)
    table = old("images.table:encode_table")(entries=[entry])
    assert old("images.table:decode_table")(table) == {image.digest: entry}


def test_wrappers_of_the_command_line():
    assert old("cli.base:load_command")(f"{__name__}:say_so") is say_so
    app = object.__new__(old("cli.app:App"))
    command = click.Command("show", callback=old("cli.base:pass_app")(lambda app: app))
    assert command([], obj=app, standalone_mode=False) is app
    frames = b"".join(old("frames:encode_frame")(n, b"a\n") for n in (1, 2))
    assert list(old("cli.frames:read_frames")([frames[:3], frames[3:]])) == [
        (1, b"a\n"),
        (2, b"a\n"),
    ]
    ports = [{"PrivatePort": n, "Type": "tcp"} for n in (80, 81, 90)]
    assert old("cli.container:ports_text")(ports) == "80-81/tcp, 90/tcp"
    assert old("cli.template:Template")(r"{{.A}}\tb\n").render({"A": "a"}) == "a\tb\n"


def test_a_watched_service_that_is_gone_ends_the_wait(monkeypatch):
    monkeypatch.setattr("swarmlet.cli.watching._ask_about", lambda client, ids: ({}, []))
    with pytest.raises(Failure, match="service s1 not found"):
        old("cli.watching:watch_service")(client.Client("unix:///nowhere"), "s1", "web", quiet=True)


def test_a_gate_without_a_list_goes_by_the_certificate():
    ours, clock = Cluster(), ClusterClock(lambda: NOW, NOW - 1)
    own = ours.node()
    gate = CertificateGate(lambda: own, clock)
    assert gate.floor == StoreGate(lambda: own, ours.nodes.get, clock).floor == NOW - 1
    assert gate.admit(ours.node(listed=False).certificate).rights is Rights.FULL
    clock.floor = NOW + YEAR
    for refused in (ours.node(), Cluster().node(now=NOW + YEAR)):
        with pytest.raises(Refused):
            gate.admit(refused.certificate)


def test_the_forward_clock_follows_the_wall_only_forwards():
    wall, steady = 50, 0
    clock = old("manager.clock:ForwardClock")(lambda: wall, lambda: steady, floor=100)
    steady = 10
    assert clock.now() == 109
    wall = 500
    assert clock.now() == 500


def test_an_update_is_advanced_in_one_call():
    world = World(2)
    web = world.add_service(service_spec())
    world.tick(6)
    advance = old("manager.updater:advance")
    assert not advance(world.view, world.state.services[web], world.tasks(web))
    world.update(web, service_spec(image="busybox:2"))
    assert advance(world.view, world.state.services[web], world.tasks(web))


def test_wrappers_of_the_manager():
    world = World(2)
    task = with_task(service_spec(), placement=Placement(constraints=("node.id==n1",))).task
    met, unmet = (
        old("manager.placement:unmet_constraint")(task, n) for n in world.state.nodes.values()
    )
    assert (met, unmet.text) == (None, "node.id==n1")
    taken = world.add_network("shop").vni
    assert old("manager.allocator:Allocator")(world.state, world.rng).vni() not in (0, taken)
    confirmed = old("manager.liveness:Confirmed")
    found = [confirmed("n1", reached=said).found for said in (True, False, Reach.REFUSED)]
    assert found == [Reach.ALIVE, Reach.SILENT, Reach.REFUSED]
    seen = old("manager.observations:Observations")()
    seen.hold_images("n1", (HeldImage(digest="sha256:a", references=("web:1",)),))
    assert seen.digests_named("web:1") == {"sha256:a": ["n1"]}


async def test_an_image_may_be_pinned_to_plain_text():
    async def pin(image, registry_auth):
        return "other:2"

    control = old("manager.control:Control")(
        lead(World(1)), own="n1", pin_image=pin, check_gossip=None
    )
    assert (await control.create_service(service_spec())).spec.task.container.image == "other:2"


def test_wrappers_of_the_overlay():
    backend, address = address_on(INGRESS, 11), address_on(INGRESS, 100)
    vip = VirtualIp(network=INGRESS, address=address, backends=(backend,))
    topology = dataclasses.replace(cluster(), virtual_ips=(vip,))
    masked = dataclasses.replace(topology, masked=frozenset({topology.vtep_of[INGRESS, backend]}))
    assert [one.is_live(INGRESS, backend) for one in (topology, masked)] == [True, False]
    assert str(backend) in str(virtual_chains(topology)[INGRESS][address])
    chains = sandbox_ruleset(topology, topology.sandboxes[0], virtual_chains(topology), 1450)
    assert "type ipv4_addr : verdict" in whole("swl", chains)
    keep = Survivors(frozenset({SUBNETS[INGRESS]}), known=frozenset({backend}), live=frozenset())
    assert keep.is_over(asked=address, backend=backend, is_datagram=True)
    assert not keep.is_over(asked=address, backend=backend, is_datagram=False)


def test_a_service_that_reserves_processes_can_still_be_updated():
    convert, spec = (
        old("api.convert.service"),
        with_task(service_spec(), reservations=Resources(pids=5)),
    )
    assert convert.read_service_spec(convert.write_service_spec(spec)).task == spec.task


async def test_wrappers_of_the_api(tmp_path):
    assert {"/info", "/swarm/init", "/services"} <= {r.pattern for r in old("api.server:ROUTES")}
    filters = old("api.calls.filters")
    for matches, value in ((filters.matches_part, "we"), (filters.matches_pattern, "^w.b")):
        assert [matches({"name": (value,)}, "name", text) for text in ("web", "db")] == [
            True,
            False,
        ]
    logs = old("api.containers.logoptions")
    assert (
        logs.write_line(logs.LogOptions(timestamps=True), "stderr", "T", b"a")
        == b"\2\0\0\0\0\0\0\3T a"
    )
    world = World(1)
    web = world.add_service(on_network(service_spec(replicas=1), world.add_network("shop")))
    world.tick(6)
    (task,), service = world.tasks(web), world.state.services[web]
    assert old("api.cluster.lookup:find_task")(world.state, task.id[:8]) == task
    (vip,) = old("api.convert.service:write_service")(service)["Endpoint"]["VirtualIPs"]
    assert vip["Addr"] == f"{service.virtual_addresses[0].address}/32"
    node = Fake(tmp_path).nodes[H1]
    state = node.supervisor.add(task.id, "web.1")
    assert old("api.containers.looking:containers_of_task")(node, task=task.id) == [state]


async def test_logs_are_read_line_by_line(tmp_path):
    path, logs = tmp_path / "log", old("runtime.logs")
    log = old("runtime.logfile:JsonFileLog")(str(path), 1 << 20, 2)
    log.append("stderr", lines=[b"a\n", b"b\n"], at_ns=10**9)
    log.close()
    lines = [line async for line in logs.read_logs(str(path))]
    assert [(one.data, one.time.second, one.more) for one in lines] == [
        (b"a\n", 1, True),
        (b"b\n", 1, False),
    ]
    assert [logs.parse_entry(raw) for raw in path.read_bytes().split(b"\n")] == [*lines, None]


async def test_a_supervisor_stands_for_its_table(tmp_path):
    async def request(operation, descriptors, **fields):
        return SimpleNamespace(fields={"operation": operation, **fields})

    supervisor = old("runtime.supervisor:Supervisor")(
        run_dir=tmp_path, state_dir=tmp_path, cgroup_parent="none"
    )
    supervisor.journal, supervisor.table.zygote_pid, supervisor.table.request = "here", 7, request
    assert (supervisor.table.journal, supervisor.journal, supervisor.zygote_pid) == (
        "here",
        "here",
        7,
    )
    assert (await supervisor.ask("kill", "c", signal=9)).fields == {
        "operation": "kill",
        "id": "c",
        "signal": 9,
    }


async def test_an_engine_needs_neither_daemon_nor_swarm(tmp_path):
    node = Fake(tmp_path).nodes[H1]
    network = old("agent.network:HostNetwork")(
        address=str, gateway="10.9.0.0/24", run_dir=tmp_path, state_dir=tmp_path
    )
    engine = old("agent.local.engine:Engine")(
        supervisor=node.supervisor,
        images=node.images,
        network=network,
        state_dir=tmp_path,
        host_name="h",
        publish=old("daemon.events:EventBus")().tell,
        rng=random.Random(1),
    )
    assert await engine.overlays.find(["shop"]) == {}
    engine.volumes.claims["task"] = {"data"}
    assert engine.volumes_in_use() == {"data": ["task"]}


def test_wrappers_of_the_agent():
    give, subnet = old("agent.topology:give_gateways"), ip_network("10.0.0.0/29")
    assert give(subnet, {"b": 2, "gone": 3}, ["a", "b"]) == {"a": 3, "b": 2}
    with pytest.raises(ValueError, match="no free address"):
        give(subnet, {}, list("abcdef"))
    nets = old("agent.local.networks")
    first = nets.free_subnet([])
    assert not nets.free_subnet(iter([first])).overlaps(first)
    network = nets.LocalNetwork(
        id="n", name="n", created_at=0, subnet=str(subnet), gateway="10.0.0.1"
    )
    assert nets.free_address(network, {"10.0.0.2"}) == "10.0.0.3"
    assert list(nets.expand_exposed(text="53-54/udp")) == [(53, "udp"), (54, "udp")]
    assert [nets.Use("tcp", "", 80, "a").meets("tcp", "10.0.0.1", n) for n in (80, 81)] == [
        True,
        False,
    ]
    assert old("agent.container:log_config")("local", {"max-file": "2"}).files_max == 2


@pytest.mark.level4
async def test_files_go_into_a_subject_and_out_of_it(tmp_path):
    rootfs, archives = old("agent.local.rootfs"), old("agent.local.archives")
    for name in ("image/srv", "own/upper", "own/work", "place", "data"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "image/srv/a").write_text("a")
    disk = rootfs.Stored(
        layers=(f"{tmp_path}/image",), place=f"{tmp_path}/place", upper=f"{tmp_path}/own/upper"
    )
    subject, archive = rootfs.Subject(disk, disk, disk), trio.wrap_file(io.BytesIO())
    await archives.send_root(subject, archive.write)
    await archive.seek(0)
    await archives.receive_path(subject, "/srv", archive.read, keep_kinds=False)
    assert (subject.upper / "srv/srv/a").read_text() == "a"
    await trio.to_thread.run_sync(lambda: rootfs.fill_volume(disk, "/srv", data=tmp_path / "data"))
    assert (tmp_path / "data/a").read_text() == "a"


def test_wrappers_of_install_and_doctor(tmp_path, monkeypatch):
    install, machine = old("install"), old("doctor.machine")
    unit = install.unit(["swarmlet", "daemon", "--state-dir", str(tmp_path)])
    places = install.places_of(unit, 'state_dir = "/other"\ncgroup-parent = "a/b"')
    assert places == install.Places(state_dir=tmp_path, cgroup_parent="a/b")
    mounts = "1 0 8:1 / / rw - ext4 /dev/a rw\n"
    assert [machine.file_system_of(tmp_path, text) for text in (mounts, "")] == ["ext4", "unknown"]
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert machine.firewall(7947, 4789).name == "firewall"


def test_a_parent_of_cgroups_is_one_name_and_not_its_letters(tmp_path, monkeypatch):
    uninstall = old("uninstall")
    monkeypatch.setattr(uninstall, "hierarchies", lambda: [tmp_path])
    for pid, name in enumerate(("a", "ab"), 1 << 30):
        (tmp_path / name).mkdir()
        (tmp_path / name / "cgroup.procs").write_text(str(pid))
        (tmp_path / name / "cgroup.freeze").write_text("1")
    assert list(uninstall.groups("ab")) == [tmp_path / "ab"]
    assert uninstall.pids_in("ab") == {pid}
    uninstall.thaw("ab")
    assert [(tmp_path / name / "cgroup.freeze").read_text() for name in ("a", "ab")] == ["1", "0"]
    assert uninstall.remove_folder(tmp_path / "ab", [], print) == []
    assert os.listdir(tmp_path) == ["a"]


async def test_an_archive_is_made_of_tuples(tmp_path):
    stores = [old("images.store:ImageStore")(tmp_path / name) for name in "ab"]
    for store in stores:
        await store.open()
    await stores[0].import_rootfs(stream(tar_of(("a", b"a"))), reference="a")
    image = stores[0].resolve("a")
    entry = image.target, image.manifest, [old("images.reference:parse_reference")("web:1")]
    await stores[1].load(
        stream(b"".join(old("images.archive:save_archive")([entry], stores[0]._blobs)))
    )
    assert stores[1].resolve("web:1").digest == image.digest


def test_whole_groups_are_those_that_engines_read():
    driver, none = old("runtime.cgroups:driver")(HYBRID, "p"), old("runtime.spec:Resources")()
    for ask in (driver.groups, driver.joins):
        assert ["/pids" in str(ask("c", none, whole=whole)) for whole in (True, False)] == [
            True,
            False,
        ]
