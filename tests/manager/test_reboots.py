"""A rolling reboot, step by step, beside the leader's other roles."""

from dataclasses import replace

import pytest

from swarmlet.cluster.session import HostView
from swarmlet.cluster.state import SCHEMA
from swarmlet.manager import floatingips, reboots
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.upgrades import Host
from swarmlet.model import FloatingIp, Reboot, UpdateConfig, UpdateOrder
from tests.manager.test_bindings import only_on, start
from tests.manager.test_replication import database
from tests.manager.world import service_spec, with_task


class Shop:
    """n1 leads, and runs a database whose volume has its other copy on n2."""

    def __init__(self, nodes=3):
        self.swarm, self.db = database(nodes)
        self.swarm.write(replace(self.swarm.state.cluster, level=SCHEMA))
        self.web = start(self.swarm, service_spec("web", 3))
        self.swarm.hosts = dict.fromkeys(self.swarm.state.nodes, HostView(boot_id="first"))
        self.swarm.tick(10)
        self.back_at, self.rebooted, self.stays_off = {}, [], ""

    @property
    def hosts(self):
        up, same = self.swarm.view.is_up, {"architecture": "", "version": "", "level": SCHEMA}
        return [
            Host(
                id=id_,
                name=id_,
                is_manager=True,
                is_leader=id_ == "n1",
                is_down=not up(id_),
                is_healthy=up(id_),
                **same,
            )
            for id_ in self.swarm.state.nodes
        ]

    @property
    def reboot(self):
        return reboots.stored(self.swarm.state)

    def start(self, *nodes, **options):
        asked = Reboot(pending=nodes or tuple(self.swarm.state.nodes), **options)
        self.swarm.write(reboots.start(self.swarm.view, self.hosts, asked))

    def tick(self):
        swarm = self.swarm
        step = reboots.next_step(self.reboot, swarm.view, self.hosts, led_since=0.0)
        if isinstance(step, Reboot):
            swarm.write(step)
        elif self.reboot.step is reboots.REBOOTING and self.reboot.node not in self.rebooted:
            self.rebooted.append(node := self.reboot.node)
            swarm.lose(node)
            self.back_at[node] = swarm.now + 20
        for node, at in self.back_at.items():
            if at == swarm.now and node != self.stays_off:
                swarm.find_again(node)
                swarm.hosts[node] = HostView(boot_id="second")
        swarm.tick()

    def run(self):
        """Return for how many seconds the database was away, and the fewest tasks of web."""
        away, fewest = 0, 3
        for _ in range(1500):
            if not self.reboot.is_active:
                break
            self.tick()
            serving = [t for t in self.swarm.running() if self.swarm.view.is_ready(t)]
            away += all(task.service != self.db for task in serving)
            fewest = min(fewest, sum(task.service == self.web for task in serving))
        return away, fewest


def test_each_node_hands_over_before_it_reboots_and_the_leader_is_last():
    shop = Shop()
    shop.start()
    away, fewest = shop.run()
    assert (shop.rebooted, shop.reboot.step) == (["n2", "n3", "n1"], reboots.COMPLETE)
    assert fewest == 2
    assert 0 < away < 10, "it moved once, and did not wait for a host"
    volume = shop.swarm.volume()
    assert (volume.writer, {*volume.nodes}, {*volume.in_sync}) == ("n2", *[{"n1", "n2"}] * 2)


def test_with_start_first_no_task_is_missing():
    shop = Shop()
    spec = shop.swarm.state.services[shop.web].spec
    shop.swarm.update(shop.web, replace(spec, update=UpdateConfig(order=UpdateOrder.START_FIRST)))
    shop.swarm.tick(40)
    shop.start()
    assert shop.run()[1] == 3


def test_it_halts_if_a_node_does_not_return_and_leaves_it_usable():
    shop = Shop()
    shop.stays_off = "n2"
    shop.start(timeout=60)
    shop.run()
    assert shop.reboot.halted == "after 60 seconds, node n2 is not back from its reboot"
    assert shop.rebooted == ["n2"]
    with pytest.raises(Conflicting, match="manager n2 is away; solve that first"):
        shop.start("n3")
    shop.swarm.find_again("n2")
    till = start(shop.swarm, with_task(service_spec("till", 1), placement=only_on("n2")))
    assert shop.swarm.nodes_of(till) == ["n2"]


def test_the_next_node_waits_until_the_copies_are_in_sync():
    shop = Shop(2)
    shop.swarm.is_slow = True
    shop.start(timeout=100)
    shop.run()
    assert shop.reboot.halted.endswith("the copies of volume data are not in sync")
    assert (shop.rebooted, shop.reboot.done) == (["n2"], ("n2",))


def test_the_plan_says_what_stops():
    shop = Shop(2)
    start(shop.swarm, with_task(service_spec("till", 1), placement=only_on("n1")))
    hosts = shop.hosts
    assert reboots.effects(shop.swarm.view, Reboot(), hosts[0], hosts) == [
        "db: paused while volume data moves",
        "till: stopped until n1 is back, since no other node can run it",
        "the swarm has no leader until n1 is back",
    ]


def test_a_floating_ip_leaves_the_node_until_the_reboot_is_cancelled():
    shop = Shop()
    shop.swarm.write(FloatingIp(id="192.0.2.9"))
    shop.start("n3")
    shop.tick()
    assert floatingips.view_of(shop.swarm.state).drained == ("n3",)
    shop.swarm.write(reboots.cancel(shop.reboot))
    assert floatingips.view_of(shop.swarm.state).drained == ()


def test_a_restored_swarm_does_not_go_on_with_it():
    shop = Shop()
    shop.start()
    cluster = shop.swarm.state.cluster
    shop.swarm.write(replace(cluster, epoch=cluster.epoch + 1))
    shop.run()
    assert (shop.rebooted, shop.reboot.step) == ([], reboots.CANCELLED)


def test_managers_that_would_stay_locked_are_not_rebooted_unasked():
    shop = Shop()
    cluster = shop.swarm.state.cluster
    shop.swarm.write(replace(cluster, spec=replace(cluster.spec, autolock=True)))
    with pytest.raises(BadRequest, match="stays locked"):
        shop.start()
    shop.start(is_forced=True)
    with pytest.raises(Conflicting, match="under way"):
        shop.start(is_forced=True)
