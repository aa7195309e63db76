"""What the plan of a drain says beforehand is what then happens."""

from dataclasses import replace

from swarmlet.manager.drainplan import plan_drain
from swarmlet.model import Global, Resources
from tests.manager.test_bindings import Site, only_on, spec_of, start
from tests.manager.test_replication import database
from tests.manager.world import GIB, service_spec, with_task


def plan_of(site, node="n1"):
    return plan_drain(site.view, site.state.nodes[node])


def stops(plan):
    return {one.service: (one.tasks, one.reason) for one in plan.effects if one.reason}


def test_it_names_what_will_stop_and_waits_for_what_moves():
    site = Site(1)
    large = Resources(memory_bytes=GIB * 2 // 5)
    specs = (
        spec_of(),
        service_spec("web", 2),
        with_task(service_spec("till", 1), placement=only_on("n1")),
        with_task(service_spec("cache", 2), reservations=large),
        replace(service_spec("agent"), mode=Global()),
    )
    ids = {spec.name: start(site, spec) for spec in specs}
    assert stops(plan_of(site))["web"] == (2, "the swarm has no other node")
    site.add_node("n2")
    start(site, with_task(service_spec("other", 1), reservations=large))
    expected = {
        "cache": (1, "no other node can run it (n2: insufficient memory)"),
        "db": (1, "its data is on this node: data"),
        "till": (1, "no other node can run it (n2: constraint node.hostname==n1)"),
    }
    assert stops(plan_of(site)) == expected

    site.drain("n1")
    seen = []
    for _ in range(30):
        plan = plan_of(site)
        seen += plan.waiting
        has_arrived = site.nodes_of(ids["web"]) == ["n2", "n2"]
        assert plan.waiting or has_arrived
        site.tick()
    assert {"web still has 2 tasks here", "web is starting 2 tasks on other nodes"} <= {*seen}
    assert (plan.waiting, plan.blockers, stops(plan)) == ([], [], expected)
    running = {name: len(site.running(id_)) for name, id_ in ids.items()}
    assert running == {"db": 0, "web": 2, "till": 0, "cache": 1, "agent": 1}


def test_a_host_stays_on_until_its_replicated_volume_is_safe_elsewhere():
    swarm, db = database()
    assert not stops(plan_of(swarm))
    swarm.drain("n1")
    for _ in range(40):
        is_safe = {"n2", "n3"} <= {*swarm.volume().in_sync} and swarm.volume().writer != "n1"
        assert plan_of(swarm).waiting or is_safe
        swarm.tick()
    plan = plan_of(swarm)
    assert (plan.waiting, plan.blockers, plan.warnings) == ([], [], [])
    assert swarm.nodes_of(db) in (["n2"], ["n3"])


def test_of_two_hosts_one_may_go_unless_it_has_the_only_copy():
    swarm, _ = database(2)
    swarm.drain("n1")
    swarm.tick(20)
    plan = plan_of(swarm)
    assert (plan.waiting, plan.warnings) == ([], ["volume data has 1 of 2 copies without it"])
    swarm.lose("n1")
    swarm.tick(5)
    assert plan_of(swarm, "n2").blockers == ["no other node has a complete copy of volume data"]
