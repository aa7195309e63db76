"""What a node is told: all that it needs, nothing that it does not, and only what changed."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from swarmlet.cluster.session import (
    RECORDS,
    ClusterView,
    EndpointView,
    ImageView,
    ItemKey,
    Kind,
    NodeView,
    ServiceView,
    TaskAssignment,
)
from swarmlet.manager.assignments import NOTHING, SOURCES_MAX, Assignments
from swarmlet.model import (
    ContainerTemplate,
    Desired,
    EndpointSpec,
    NodeId,
    NodeState,
    Outcome,
    PortConfig,
    PublishMode,
    ReplicatedJob,
    Schedule,
    ServiceSpec,
    Task,
    TaskState,
    UpdateConfig,
)
from swarmlet.model.objects import endpoint_id
from swarmlet.util.codec import unpack_untrusted
from tests.manager.test_nodetasks import stirred
from tests.manager.test_simulation import act
from tests.manager.world import World, on_network, service_spec, with_task

DIGEST = "sha256:" + "ab" * 32


def settled() -> World:
    world = World(3)
    shop = world.add_network("shop")
    world.add_network("ingress", ingress=True)
    image = f"busybox:1@{DIGEST}"
    world.add_service(on_network(service_spec("web", replicas=2, image=image), shop))
    published = EndpointSpec(ports=(PortConfig(target=80, published=8080),))
    front = dataclasses.replace(service_spec("front", replicas=1), endpoint=published)
    world.add_service(front)
    world.tick(8)
    return world


def told(world: World, node: str) -> dict[ItemKey, object]:
    holders = {DIGEST: frozenset({NodeId("n1")})}
    plan = Assignments(world.view, holders).of(NodeId(node))
    items = plan.items()
    return {key: unpack_untrusted(RECORDS[key.kind], body) for key, body in items.items()}


def of_kind(records: dict[ItemKey, object], kind: Kind) -> list[Any]:
    return [record for key, record in records.items() if key.kind is kind]


def web_nodes(world: World) -> list[str]:
    """The two nodes that run a task of web."""
    (web,) = [s for s in world.state.services.values() if s.spec.name == "web"]
    return world.nodes_of(web.id)


def test_a_node_is_told_of_its_own_tasks_only() -> None:
    world = settled()
    for name in world.state.nodes:
        tasks = of_kind(told(world, name), Kind.TASK)
        assert all(isinstance(task, TaskAssignment) and task.node == name for task in tasks)
    everywhere = [t for n in world.state.nodes for t in of_kind(told(world, n), Kind.TASK)]
    assert len(everywhere) == 3


def test_a_node_is_told_of_everybody_on_the_networks_it_is_on() -> None:
    world = settled()
    (web,) = [s for s in world.state.services.values() if s.spec.name == "web"]
    on_shop = {task.node for task in world.tasks(web.id)}
    for name in world.state.nodes:
        records = told(world, name)
        endpoints = [e for e in of_kind(records, Kind.ENDPOINT) if isinstance(e, EndpointView)]
        mine = [e for e in endpoints if e.service == web.id]
        assert len(mine) == (2 if name in on_shop else 0)
        assert all(endpoint.ready for endpoint in mine)
        # Published ports are everybody's.
        services = [s for s in of_kind(records, Kind.SERVICE) if isinstance(s, ServiceView)]
        assert [p.published for s in services for p in s.ports] == [8080]


def test_the_last_failure_of_a_place_stays_on_its_node_for_its_log() -> None:
    world = World(nodes=1)
    service = world.add_service(service_spec("web", replicas=1))
    world.tick(8)
    ended = []
    for number in range(2):
        (task,) = [t for t in world.state.tasks.values() if t.outcome is None]
        ended.append(task)
        outcome = Outcome(state=TaskState.FAILED, at=world.now, error=f"failure {number}")
        world.write(dataclasses.replace(task, outcome=outcome, updated_at=world.now))
        world.tick(60)
    tasks = {record.id: record for record in of_kind(told(world, "n1"), Kind.TASK)}
    assert ended[0].id not in tasks
    assert tasks[ended[1].id].desired is Desired.SHUTDOWN
    world.remove_service(service)
    world.tick(8)
    assert not of_kind(told(world, "n1"), Kind.TASK)


def test_the_last_two_that_updates_have_stopped_stay_for_their_logs_beside_a_failure() -> None:
    world = World(nodes=1)
    service = world.add_service(service_spec("web", replicas=1))
    world.tick(8)
    (failed,) = world.running(service)
    world.fail(failed.id)
    world.tick(60)
    stopped = []
    for number in range(3):
        stopped += world.running(service)
        world.update(service, service_spec("web", replicas=1, image=f"busybox:{number}"))
        world.tick(60)
    tasks = of_kind(told(world, "n1"), Kind.TASK)
    ended = {task.id for task in tasks if task.desired is Desired.SHUTDOWN}
    assert ended == {failed.id, stopped[1].id, stopped[2].id}
    assert {task.id for task in tasks if task.log_only} == ended - {failed.id}


def test_a_service_that_is_scaled_to_0_keeps_its_last_failures_until_it_runs_again() -> None:
    world = World(nodes=1)
    service = world.add_service(service_spec("web", replicas=3))
    world.tick(8)
    failed = []
    for _ in range(3):
        for task in world.running(service):
            world.fail(task.id)
            failed.append(task.id)
        world.tick(60)
    assert len(world.running(service)) == 3
    world.update(service, service_spec("web", replicas=0))
    world.tick(60)
    kept = {task.id for task in world.tasks(service)}
    assert len(kept) == 5, "the history limit"
    assert set(failed[-3:]) < kept < set(failed[3:])
    tasks = of_kind(told(world, "n1"), Kind.TASK)
    assert {task.id for task in tasks} == set(failed[-3:])
    assert all(task.log_only and task.desired is Desired.SHUTDOWN for task in tasks)
    world.update(service, service_spec("web", replicas=1))
    world.tick(60)
    assert world.tasks(service) == world.running(service) != []
    world.fail(world.running(service)[0].id)
    world.tick(60)
    world.update(service, service_spec("web", replicas=0))
    world.tick(60)
    assert len(world.tasks(service)) == 1
    world.remove_service(service)
    world.tick(8)
    assert not world.state.tasks


def test_a_task_that_is_to_stop_leaves_the_load_balancers_first() -> None:
    world = settled()
    drained, other = web_nodes(world)
    world.drain(drained)
    world.look()
    endpoints = of_kind(told(world, other), Kind.ENDPOINT)
    ready = {e.node: e.ready for e in endpoints if isinstance(e, EndpointView)}
    assert ready[NodeId(drained)] is False
    assert ready[NodeId(other)] is True


def test_a_node_is_told_where_its_images_are_and_what_nobody_may_collect() -> None:
    world = settled()
    (web,) = [s for s in world.state.services.values() if s.spec.name == "web"]
    node = next(task.node for task in world.tasks(web.id) if task.node != "n1")
    records = told(world, node)
    assert of_kind(records, Kind.IMAGE) == [ImageView(digest=DIGEST, nodes=(NodeId("n1"),))]
    (cluster,) = of_kind(records, Kind.CLUSTER)
    assert isinstance(cluster, ClusterView)
    assert cluster.images == (DIGEST,)
    # After an update the image before is kept: a roll-back would need it.
    shop = next(n for n in world.state.networks.values() if n.spec.name == "shop")
    world.update(web.id, on_network(service_spec("web", image="busybox:2@sha256:cd"), shop))
    (cluster,) = of_kind(told(world, node), Kind.CLUSTER)
    assert isinstance(cluster, ClusterView)
    assert cluster.images == (DIGEST, "sha256:cd")


def test_the_news_lead_from_one_assignment_to_the_other() -> None:
    world = settled()
    drained, other = web_nodes(world)
    before = Assignments(world.view, {}).of(NodeId(other))
    world.drain(drained)
    world.tick(5)
    assignments = Assignments(world.view, {})
    after = assignments.of(NodeId(other))
    whole, same = assignments.news(NOTHING, after), assignments.news(after, after)
    assert whole == (after.items(), [])
    assert same == ({}, [])
    puts, removes = assignments.news(before, after)
    known = before.items()
    assert {**{k: v for k, v in known.items() if k not in removes}, **puts} == whole[0]
    assert len(puts) < len(whole[0])
    assert removes


def test_a_node_hears_of_few_that_have_its_image_and_of_none_once_it_has_it_too() -> None:
    world = settled()
    node = NodeId(web_nodes(world)[0])
    others = [NodeId(f"h{number:02}") for number in range(40)]
    seen: list[object] = []
    for count in range(1, len(others) + 1):
        plan = Assignments(world.view, {DIGEST: frozenset(others[:count])}).of(node)
        seen.append(plan.own[ItemKey(Kind.IMAGE, DIGEST)])
    view = unpack_untrusted(ImageView, seen[-1])
    assert len(view.nodes) == SOURCES_MAX
    assert len(set(seen)) <= SOURCES_MAX, "each change goes to the node's disk"
    plan = Assignments(world.view, {DIGEST: frozenset([*others, node])}).of(node)
    assert ItemKey(Kind.IMAGE, DIGEST) not in plan.own


def test_a_task_keeps_the_host_port_of_its_own_version() -> None:
    """Until the update comes to it, clients find it where they did."""
    world = World(2)

    def web(published: int) -> ServiceSpec:
        port = PortConfig(target=80, published=published, mode=PublishMode.HOST)
        spec = dataclasses.replace(service_spec(replicas=2), endpoint=EndpointSpec(ports=(port,)))
        return dataclasses.replace(spec, update=UpdateConfig(parallelism=1, delay=60.0))

    service = world.add_service(web(8080))
    world.tick(8)
    world.update(service, web(9090))
    world.tick(8)
    ports = {
        (task.spec_version, port.published)
        for node in world.state.nodes
        for task in of_kind(told(world, node), Kind.TASK)
        if isinstance(task, TaskAssignment) and task.desired <= Desired.RUNNING
        for port in task.ports
    }
    assert ports == {(1, 8080), (2, 9090)}


@pytest.mark.parametrize("seed", range(4))
def test_what_is_kept_of_earlier_views_is_what_would_be_made_anew(seed: int) -> None:
    world = World(4, seed=seed)
    world.add_network("shop")
    world.add_network("ingress", ingress=True)
    told = dict.fromkeys(world.state.nodes, NOTHING)
    known: dict[NodeId, dict[ItemKey, bytes]] = {node: {} for node in told}
    assignments: Assignments | None = None
    for number in range(60):
        act(world, number)
        world.tick(world.rng.randint(0, 3))
        if number % 5 == 0:
            holders = {DIGEST: frozenset(world.rng.sample(sorted(world.state.nodes), 2))}
        view = stirred(world)
        leaving = {id_: world.rng.random() < 0.5 for id_ in view.state.tasks if id_ < "9"}
        assignments = Assignments(view, holders, before=assignments, leaving=leaving)
        anew = Assignments(view, holders, leaving=leaving)
        for node in sorted(told):
            if world.rng.random() < 0.3:
                continue  # it is not told of every view
            plan = assignments.of(node)
            assert plan.items() == anew.of(node).items()
            puts, removes = assignments.news(told[node], plan)
            kept = {key: body for key, body in known[node].items() if key not in removes}
            known[node] = kept | {key: bytes(body) for key, body in puts.items()}
            assert known[node] == plan.items()
            told[node] = plan


def test_an_image_that_moves_concerns_only_who_has_got_it_or_lacks_it(monkeypatch):
    world = World(8)
    world.add_service(service_spec(replicas=8, image=f"busybox:1@{DIGEST}"))
    world.tick(8)
    nodes, view = sorted(world.state.nodes), world.view
    worked_out, own = [], Assignments._own

    def counted(assignments, placed, node, made):
        worked_out.append(node)
        return own(assignments, placed, node, made)

    monkeypatch.setattr(Assignments, "_own", counted)
    before, had, sources = None, set(), set()
    for _ in range(40):
        has = set(world.rng.sample(nodes, world.rng.randint(0, 8)))
        holders = {DIGEST: frozenset(has)} if has else {}
        worked_out.clear()
        before = Assignments(view, holders, before=before)
        told = {node: before.of(node).items() for node in nodes}
        assert (has & had).isdisjoint(worked_out)
        anew = Assignments(view, holders)
        if has:  # else a reader is chosen, and stays
            assert told == {node: anew.of(node).items() for node in nodes}
        sources |= {items.get(ItemKey(Kind.IMAGE, DIGEST)) for items in told.values()}
        had = has
    assert len(sources) > 10


def test_the_mesh_sends_to_each_task_where_its_version_listens() -> None:
    world = World(2)
    world.add_network("ingress", ingress=True)

    def web(target: int) -> ServiceSpec:
        ports = (PortConfig(target=target, published=8080),)
        spec = dataclasses.replace(service_spec(replicas=2), endpoint=EndpointSpec(ports=ports))
        return dataclasses.replace(spec, update=UpdateConfig(parallelism=1, delay=60.0))

    service = world.add_service(web(80))
    world.tick(8)
    before = Assignments(world.view, {})
    assert not any(e.ports for e in of_kind(told(world, "n1"), Kind.ENDPOINT))
    before.of(NodeId("n1"))
    world.update(service, web(8000))
    world.tick(8)
    kept = Assignments(world.view, {}, before=before).of(NodeId("n1"))
    assert kept.items() == Assignments(world.view, {}).of(NodeId("n1")).items()
    listening = {
        tuple(port.target for port in endpoint.ports)
        for endpoint in of_kind(told(world, "n1"), Kind.ENDPOINT)
        if isinstance(endpoint, EndpointView) and endpoint.ready
    }
    assert listening == {(80,), ()}


@pytest.mark.parametrize("subnet", ["fd00::/64", ""])
def test_nodes_learn_of_servers_of_ipv6_if_the_ingress_network_has_it(subnet: str) -> None:
    world = World(1)
    ingress = world.add_network("ingress", ingress=True)
    world.write(dataclasses.replace(ingress, subnet_ipv6=subnet))
    ports = EndpointSpec(ports=(PortConfig(target=80, published=8080),))
    world.add_service(dataclasses.replace(service_spec(replicas=1), endpoint=ports))
    world.tick(8)
    (task,), assignments = world.running(), None
    for said in None, ("80/tcp",), ():
        world.observe(task.id, TaskState.RUNNING, ready=True, ipv6_ports=said)
        assignments = Assignments(world.view, {}, before=assignments)
        items = assignments.of(task.node).items()
        (body,) = (body for key, body in items.items() if key.kind is Kind.ENDPOINT)
        assert unpack_untrusted(EndpointView, body).ipv6_ports == (said if subnet else ())


def test_all_nodes_learn_on_how_many_ports_the_tasks_of_a_service_listen() -> None:
    world = World(3)
    shop = world.add_network("shop")
    spec = on_network(service_spec(replicas=3), shop)
    spec = dataclasses.replace(spec, update=UpdateConfig(parallelism=1, delay=60.0))
    service = world.add_service(spec)
    world.tick(8)
    assignments = Assignments(world.view, {})

    def after(task: Task, listens: int | None) -> int:
        nonlocal assignments
        world.observe(task.id, TaskState.RUNNING, ready=True, listens=listens)
        assignments = Assignments(world.view, {}, before=assignments)
        key = ItemKey(Kind.SERVICE, service)
        (body,) = {assignments.of(one.node).items()[key] for one in world.running()}
        return unpack_untrusted(ServiceView, body).listens

    first, second, third = world.running()
    assert after(first, None) == 0
    assert after(first, 2) == 2, "those that have not told yet say nothing against it"
    assert after(second, 1) == 1
    assert after(third, 1) == 1
    world.update(service, with_task(spec, container=ContainerTemplate(image="batch:1")))
    world.tick(8)
    old, _, new = sorted(world.running(), key=lambda task: task.spec_version)
    assert after(old, 1) == 1
    assert after(new, 3) == 3
    assert after(new, 0) == 0


@pytest.mark.parametrize("what", ["its task ends", "its task is to stop", "its node is down"])
def test_nobody_is_left_waiting_for_a_reader_that_reads_no_more(what: str) -> None:
    world = World(3)
    world.add_service(service_spec("web", replicas=3, image=f"busybox:1@{DIGEST}"))
    world.tick(8)
    holders: dict[str, frozenset[NodeId]] = {}  # the same object, as the leader's is
    first, second, third = sorted(world.state.tasks.values(), key=lambda t: (t.created_at, t.id))

    def readers(assignments: Assignments) -> list[str]:
        bodies = (
            assignments.of(task.node).items().get(ItemKey(Kind.IMAGE, DIGEST))
            for task in (second, third)
        )
        return [unpack_untrusted(ImageView, body).reader if body else "itself" for body in bodies]

    assignments = None
    for _ in range(2):
        assignments = Assignments(world.view, holders, before=assignments)
        assert readers(assignments) == [first.node, first.node]
    if what == "its task ends":
        outcome = Outcome(state=TaskState.FAILED, at=world.now, error="no room")
        world.write(dataclasses.replace(first, outcome=outcome))
    elif what == "its task is to stop":
        world.write(dataclasses.replace(first, desired=Desired.SHUTDOWN))
    else:
        world.write(dataclasses.replace(world.state.nodes[first.node], state=NodeState.DOWN))
    assert readers(Assignments(world.view, holders, before=assignments)) == ["itself", second.node]


def test_a_node_that_is_down_gives_up_its_address_to_a_later_one() -> None:
    world, assignments = World(3), None

    def addresses_after(name: str, address: str, state: NodeState) -> list[str]:
        nonlocal assignments
        world.now += 1
        node = world.state.nodes[NodeId(name)]
        facts = dataclasses.replace(node.facts, address=address)
        world.write(dataclasses.replace(node, facts=facts, state=state, state_since=world.now))
        assignments = Assignments(world.view, {}, before=assignments)
        items = assignments.of(NodeId("n1")).items()
        bodies = (items[ItemKey(Kind.NODE, id_)] for id_ in ("n1", "n2"))
        return [unpack_untrusted(NodeView, body).address for body in bodies]

    assert addresses_after("n1", "10.9.0.1", NodeState.DOWN)[0] == "10.9.0.1"
    assert addresses_after("n2", "10.9.0.1", NodeState.READY) == ["", "10.9.0.1"]
    assert addresses_after("n2", "10.9.0.1", NodeState.DOWN) == ["", "10.9.0.1"]
    assert addresses_after("n2", "10.9.0.2", NodeState.READY) == ["10.9.0.1", "10.9.0.2"]


def test_a_node_hears_of_those_that_have_the_part_for_its_processor() -> None:
    world = settled()
    node = NodeId(web_nodes(world)[0])
    *others, box = (NodeId(f"h{number:02}") for number in range(40))
    holders = {DIGEST: frozenset([*others, box, node])}
    before = Assignments(world.view, holders)
    before.of(node)
    kind = world.state.nodes[node].facts.architecture
    lacks = {one: {DIGEST: (kind,)} for one in (*others, node)}
    items = Assignments(world.view, holders, before=before, lacks=lacks).of(node).items()
    assert unpack_untrusted(ImageView, items[ItemKey(Kind.IMAGE, DIGEST)]).nodes == (box,)


def test_a_task_is_told_as_lost_only_while_it_is_given_up_and_its_node_is_down() -> None:
    world, before = settled(), None
    (web,) = [s for s in world.state.services.values() if s.spec.name == "web"]
    first, second = world.tasks(web.id)
    key = ItemKey(Kind.ENDPOINT, endpoint_id(first.id, first.endpoints[0].network))
    node = world.state.nodes[first.node]
    down = dataclasses.replace(node, state=NodeState.DOWN)
    stopping = dataclasses.replace(first, desired=Desired.SHUTDOWN)
    for row, lost in (down, False), (stopping, True), (node, False), (down, True):
        world.write(dataclasses.replace(row, version=world.state.rows(row.table)[row.id].version))
        before = Assignments(world.view, {}, before=before)
        assert unpack_untrusted(EndpointView, before.of(second.node).items()[key]).lost is lost


@pytest.mark.parametrize("kind", ["service", "job", "scheduled"])
def test_an_image_before_the_previous_one_is_kept_only_for_tasks_that_may_run_it(kind) -> None:
    def spec(number: int) -> ServiceSpec:
        made = service_spec(replicas=1, image=f"app@sha256:{number}")
        if kind == "service":
            return made
        schedule = Schedule(cron="* * * * *") if kind == "scheduled" else None
        return dataclasses.replace(made, mode=ReplicatedJob(), schedule=schedule)

    def kept() -> set[str]:
        made.append(Assignments(world.view, holders, before=made[-1]))
        items = made[-1].of(NodeId("n1")).items()
        (body,) = (body for key, body in items.items() if key.kind is Kind.CLUSTER)
        return {digest[-1] for digest in unpack_untrusted(ClusterView, body).images}

    world = World(nodes=1)
    holders: dict[str, frozenset[NodeId]] = {}
    made = [Assignments(world.view, holders)]
    service = world.add_service(spec(1))
    world.tick(70)
    first = world.running()[0].id
    for number in 2, 3:
        world.update(service, spec(number))
    assert kept() == {"1", "2", "3"}
    for task in world.running() if kind == "scheduled" else ():
        world.fail(task.id)
    world.tick(30)
    assert world.state.tasks[first].outcome is not None
    assert kept() == ({"1", "2", "3"} if kind == "scheduled" else {"2", "3"})
