"""A rebalance moves the fewest tasks that spread a service evenly, as its updates would."""

from collections import Counter
from dataclasses import replace

import pytest

from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.manager import evictions
from swarmlet.model import Placement, Resources, Table, UpdateConfig, UpdateOrder
from tests.manager.test_bindings import Site, spec_of, start
from tests.manager.world import GIB, service_spec, with_task


def crowded(spec, *others):
    """All tasks of *spec* are on n1, and then the other nodes join."""
    site = Site(1)
    site.write(replace(site.state.cluster, level=SCHEMA))
    id_ = start(site, spec)
    site.tick(10)
    for name in others:
        site.add_node(name)
    site.tick()
    return site, id_


def rebalance(site):
    draft, ids = Draft(site.state), evictions.uneven(site.view, site.state.services.values())
    evictions.start_rebalance(site.view, draft, ids)
    site.commit(draft.change())
    return ids


def row_of(site, id_):
    return site.state.find(Table.REBALANCE, id_)


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("parallelism", [1, 2])
def test_it_moves_the_fewest_tasks_within_the_update_settings(order, parallelism):
    update = UpdateConfig(order=order, parallelism=parallelism)
    site, web = crowded(replace(service_spec("web", 7), update=update), "n2", "n3")
    before, fewest = {task.id for task in site.running(web)}, 7
    assert rebalance(site) == [web]
    for second in range(80):
        site.tick()
        fewest = min(fewest, len(site.running(web)))
        if second == 6:
            site.change_leader()
    assert Counter(site.nodes_of(web)) == {"n1": 3, "n2": 2, "n3": 2}
    assert len(before & {task.id for task in site.running(web)}) == 3
    assert fewest == (7 if order is UpdateOrder.START_FIRST else 7 - parallelism)
    assert (row_of(site, web).is_active, row_of(site, web).moved) == (False, 4)
    assert rebalance(site) == []
    site.remove_service(web)
    site.tick(5)
    assert row_of(site, web) is None


def test_tasks_with_data_stay():
    site, _ = crowded(replace(spec_of(), mode=service_spec(replicas=2).mode), "n2")
    assert rebalance(site) == []


def test_no_task_is_stopped_for_a_node_without_room():
    large = Resources(memory_bytes=GIB // 5)
    site, _ = crowded(with_task(service_spec("web", 4), reservations=large), "n2")
    start(site, with_task(service_spec("other", 1), reservations=Resources(memory_bytes=GIB)))
    assert rebalance(site) == []


def test_placement_preferences_decide_what_is_even():
    spread = Placement(spread=("node.labels.room",))
    site, web = crowded(with_task(service_spec("web", 4), placement=spread), "n2", "n3")
    for name in ("n2", "n3"):
        site.edit_node(name, spec=replace(site.state.nodes[name].spec, labels={"room": "back"}))
    rebalance(site)
    site.tick(40)
    assert site.nodes_of(web) == ["n1", "n1", "n2", "n3"]


def test_after_a_failure_it_ends_and_the_old_task_serves_on():
    update = UpdateConfig(order=UpdateOrder.START_FIRST)
    site, web = crowded(replace(service_spec("web", 4), update=update), "n2")
    before = site.running(web)
    rebalance(site)
    site.look()
    [new] = {task.id for task in site.tasks(web)} - {task.id for task in before}
    site.fail(new)
    site.tick(60)
    assert row_of(site, web).error.startswith("a moved task failed")
    assert site.running(web) == before
