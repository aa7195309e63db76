"""A site that gets its hub's orders to upgrade, with nodes that do at once what they are told."""

from dataclasses import replace

import pytest

from swarmlet.manager import siteupgrades, upgrades
from swarmlet.manager.siteupgrades import Order, Progress, SiteNode, Start
from swarmlet.manager.upgrades import FINALIZE_AFTER, FINALIZED, UPGRADED, Wait
from tests.manager.test_upgrades import ASKED
from tests.manager.test_upgrades import Site as Swarm

NEW, COMPLETE = Order("1.10.0", "2", False), Order("1.10.0", "2", True)
BACK, AGAIN = Order("0.20.0", "", True), Order("1.30.0", "2", False)


class Site(Swarm):
    def __init__(self, *names, **options):
        super().__init__(*names, **options)
        self.upgrade, self.problems = replace(ASKED, phase=FINALIZED, release="1", is_over=True), {}

    def as_reported(self):
        nodes = [
            SiteNode(name, report.running, name in self.down)
            for name, report in self.reports.items()
        ]
        return siteupgrades.Site(self.upgrade, nodes, self.problems)

    def follow(self, order):
        """Return the state and the message in which the site comes to rest."""
        for _ in range(100):
            match step := siteupgrades.next_step(order, self.as_reported()):
                case Start():
                    fields = {"order": order.id, "awaits_fleet": not order.is_complete}
                    known = tuple(self.problems)
                    self.start(
                        replace(ASKED, release=order.release, known_problems=known, **fields)
                    )
                case Progress():
                    if self.step() == Wait():
                        self.reported = step.id
                        return step.state, step.message
                case _:
                    self.store(step)
        pytest.fail("it does not come to rest")

    @property
    def versions(self):
        return "".join(report.running for report in self.reports.values())


def test_an_upgrade_is_finalized_only_after_its_rollout_is_complete():
    site = Site("m1", "w1")
    assert (site.follow(Order("0.0.0", "", True)), site.versions) == (("deployed", ""), "11")
    assert (site.follow(NEW), site.versions) == (("deployed", ""), "22")
    site.now += 2 * FINALIZE_AFTER
    site.follow(NEW)
    assert site.upgrade.phase is UPGRADED
    site.follow(COMPLETE)
    assert site.upgrade.phase is FINALIZED
    assert (site.follow(BACK), site.versions) == (("failed", "the upgrade to 2 is finalized"), "22")


def test_a_failure_is_reported_until_the_hub_orders_the_way_back_or_another_try():
    site = Site("m1", "w1", broken=["m1"])
    state, message = site.follow(NEW)
    assert (state, message[:3], site.versions) == ("failed", "m1:", "12")
    assert (site.follow(BACK), site.versions) == (("deployed", ""), "11")
    assert (site.follow(NEW), site.reported, site.versions) == (("deployed", ""), BACK.id, "11")
    site.broken.clear()
    assert (site.follow(AGAIN), site.versions) == (("deployed", ""), "22")


def test_only_new_problems_of_services_count_and_only_during_the_rollout():
    site = Site("m1")
    site.problems = {"old": "it was broken before"}
    assert site.follow(NEW) == ("deployed", "")
    site.problems["new"] = "it has broken now"
    assert site.follow(NEW) == ("unhealthy", "it has broken now")
    assert site.follow(COMPLETE) == ("deployed", "")


def test_a_node_that_is_off_is_named():
    site = Site("m1", "w1")
    site.down.add("w1")
    assert (site.follow(NEW), site.versions) == (("deployed", "w1 is off, and catches up"), "21")
    site.down.clear()
    assert (site.follow(NEW), site.versions) == (("deployed", ""), "22")


def test_a_node_is_not_hidden_by_another_of_its_name():
    nodes = [SiteNode("raspberrypi", version, is_down=False) for version in "12"]
    assert siteupgrades.next_step(NEW, siteupgrades.Site(None, nodes)) == Start()


def test_what_a_user_has_done_at_the_site_is_not_undone():
    site = Site("m1", "w1")
    site.follow(NEW)
    site.store(upgrades.roll_back(site.upgrade))
    assert site.follow(NEW) == ("failed", "a user has rolled it back at the site")
    site.start(replace(ASKED, release="3"))
    for order in AGAIN, Order("0.40.0", "", True):
        assert (site.follow(order), site.versions) == (("deployed", ""), "33")
    site.change("w1", running="1", current="1", rollback="")
    site.store(replace(site.upgrade, is_over=True))
    assert site.follow(AGAIN) == ("failed", "m1 runs the newer version 3")


def test_a_rollback_ends_at_the_ordered_release_though_that_was_never_finalized():
    site = Site("m1")
    site.follow(COMPLETE)
    assert (site.follow(Order("2.20.0", "3", False)), site.versions) == (("deployed", ""), "3")
    assert (site.follow(Order("1.30.0", "2", True)), site.versions) == (("deployed", ""), "2")


@pytest.mark.parametrize("waited", [0, 2 * FINALIZE_AFTER])
def test_a_newer_release_is_no_rollback_though_the_hub_counts_its_revisions_anew(waited):
    site = Site("m1")
    site.follow(earlier := Order("3.10.0", "2", True))
    site.now += waited
    site.follow(earlier)
    order = Order("1.50.0", "3", False)
    assert siteupgrades.next_step(order, site.as_reported()) == Start()
    assert (site.follow(order), site.versions) == (("deployed", ""), "3")


def test_a_hub_is_not_finalized_while_the_upgrade_of_its_sites_is_halted():
    hub = Site("m1")
    hub.follow(COMPLETE)
    later = hub.upgrade, hub.hosts(), hub.now + 2 * FINALIZE_AFTER
    assert upgrades.next_step(*later).upgrade.phase is FINALIZED
    assert upgrades.next_step(*later, is_held=True) == Wait()
