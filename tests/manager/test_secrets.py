"""Secrets and configs: who may have them, who needs them, and how they travel to a node."""

from __future__ import annotations

import dataclasses
import random

import pytest

from swarmlet.cluster.session import FILE_KINDS, RECORDS_BYTES_MAX, RECORDS_MAX, Kind, in_pieces
from swarmlet.cluster.state import Draft
from swarmlet.daemon.clusterevents import between
from swarmlet.docker.wellknown import CONTENT_BYTES_MAX
from swarmlet.fields.errors import SpecError
from swarmlet.manager import kinds, secrets
from swarmlet.manager.errors import Conflicting, NotFound, OutOfSequence
from swarmlet.model import (
    Availability,
    Config,
    ContainerTemplate,
    FailureAction,
    FileReference,
    Global,
    NodeId,
    ReplicatedJob,
    Secret,
    ServiceSpec,
    Table,
    UpdateConfig,
    UpdatePhase,
    UpdateStatus,
)
from tests.manager.leading import lead
from tests.manager.test_assignments import of_kind, told
from tests.manager.test_control import control_of
from tests.manager.world import World, service_spec, with_task


def add(world: World, name: str, data: bytes = b"x") -> Secret:
    return world.put(Secret(id="", name=name, data=data), f"id-{name}")


def using(*rows: Secret) -> ServiceSpec:
    references = tuple(FileReference(id=s.id, name=s.name, target=s.name) for s in rows)
    container = ContainerTemplate(image="busybox:1", secrets=references)
    return with_task(service_spec("web", replicas=1), container=container)


def test_only_the_node_of_a_task_that_needs_it_is_told_a_secret() -> None:
    world = World(3)
    token, _ = add(world, "token", b"s3cret"), add(world, "other")
    web = world.add_service(using(token))
    world.tick(8)
    (chosen,) = world.nodes_of(web)
    for node in world.state.nodes:
        expected = [b"s3cret"] if node == chosen else []
        assert [view.data for view in of_kind(told(world, node), Kind.SECRET)] == expected
    assert b"s3cret" not in repr(world.state).encode()


def test_configs_stay_on_a_node_for_a_jobs_next_run_and_secrets_do_not() -> None:
    world = World(1)
    spec = using(add(world, "token"))
    world.put(Config(id="", name="c", data=b"x"), "c")
    configs = (FileReference(id="c", name="c", target="c"),)
    spec = with_task(spec, container=dataclasses.replace(spec.task.container, configs=configs))
    job = world.add_service(dataclasses.replace(spec, mode=ReplicatedJob(completions=1)))

    def files() -> list[int]:
        world.tick(8)
        return [len(of_kind(told(world, NodeId("n1")), kind)) for kind in FILE_KINDS]

    assert files() == [1, 1]
    world.complete(world.running(job)[0].id)
    assert files() == [0, 1]
    world.remove_service(job)
    assert files() == [0, 0]


def test_what_a_service_uses_stays_until_its_update_has_ended() -> None:
    world = World(1)
    old, new = add(world, "old"), add(world, "new")
    web = world.add_service(using(old))

    with pytest.raises(
        Conflicting, match=r"in use by service web.*-rm old`, and let that update end"
    ):
        remove(world, old)
    remove(world, new)
    row = world.state.services[web]
    for phase in UpdatePhase:
        update = UpdateStatus(phase=phase)
        world.write(
            dataclasses.replace(row, spec=using(new), previous_spec=row.spec, update=update)
        )
        with pytest.raises(Conflicting):
            remove(world, new)
        if phase in (UpdatePhase.COMPLETED, UpdatePhase.ROLLBACK_COMPLETED):
            remove(world, old)
        else:
            with pytest.raises(Conflicting):
                remove(world, old)


def remove(world: World, secret: Secret, *, if_unused: bool = True) -> None:
    asked = kinds.Delete(table=Table.SECRET, ids=(secret.id,), if_unused=if_unused)
    kinds.delete(world.state, Draft(world.state), asked)


def test_what_is_removed_under_an_old_task_is_hidden_and_goes_with_that() -> None:
    world = World(2)
    old = add(world, "old")
    web = world.add_service(dataclasses.replace(using(old), mode=Global()))
    world.tick(6)
    with pytest.raises(
        Conflicting, match=r"in use by service web.*--secret-rm old` .*following service: web"
    ):
        remove(world, old, if_unused=False)
    world.drain("n2", Availability.PAUSE)
    world.update(web, dataclasses.replace(using(), mode=Global()))
    before = world.state
    world.delete(old)
    assert [one.action for one in between(before, world.state)] == ["remove"]
    world.tick(30)
    assert not kinds.listed(world.state, Table.SECRET)
    assert of_kind(told(world, NodeId("n2")), Kind.SECRET)
    with pytest.raises(NotFound):
        remove(world, old)
    with pytest.raises(SpecError, match="secret old not found"):
        secrets.check_references(world.state, using(old))
    before = world.state
    world.drain("n2", Availability.ACTIVE)
    world.tick(30)
    assert not world.state.rows(Secret.table)
    assert "secret" not in {one.kind for one in between(before, world.state)}
    service = world.state.services[web]
    assert service.previous_spec is not None
    with pytest.raises(SpecError, match="secret old was removed, so there is no way back"):
        secrets.check_references(world.state, service.previous_spec, service)


@pytest.mark.parametrize("is_taken", [False, True])
def test_an_update_that_fails_goes_back_to_what_was_removed_meanwhile(is_taken: bool) -> None:
    world = World(1)
    old = dataclasses.replace(add(world, "old"), labels={"of": "shop"})
    world.write(old)
    web = world.add_service(using(old))
    world.tick(6)
    world.broken.add("busybox:2")
    back = UpdateConfig(failure_action=FailureAction.ROLLBACK)
    world.update(web, dataclasses.replace(service_spec(image="busybox:2"), update=back))
    world.delete(old)
    other = dataclasses.replace(old, id="other", labels={})
    if is_taken:
        world.write(other)
    world.tick(60)
    (seen,) = kinds.listed(world.state, Table.SECRET).values()
    assert (seen.id, seen.labels) == (("other", {}) if is_taken else (old.id, old.labels))
    assert world.phase(web) is UpdatePhase.ROLLBACK_COMPLETED
    assert of_kind(told(world, NodeId("n1")), Kind.SECRET)
    secrets.check_references(world.state, using(old), world.state.services[web])  # as to scale it


def test_long_labels_are_not_kept_with_what_is_hidden() -> None:
    world = World(1)
    old = add(world, "old")
    world.write(dataclasses.replace(old, labels={"a": "x" * secrets.HIDDEN_LABELS_BYTES_MAX}))
    web = world.add_service(using(old))
    world.update(web, using())
    world.delete(old)
    assert not world.state.rows(Secret.table)[old.id].labels


def test_what_a_task_of_an_older_version_uses_stays() -> None:
    world = World(2)
    old = add(world, "old")
    web = world.add_service(dataclasses.replace(using(old), mode=Global()))
    world.tick(6)
    world.drain("n2", Availability.PAUSE)
    world.update(web, dataclasses.replace(using(), mode=Global()))
    world.tick(30)
    assert world.phase(web) is UpdatePhase.COMPLETED
    with pytest.raises(Conflicting, match=r"in use by service web.* on n2"):
        remove(world, old)
    world.drain("n2", Availability.ACTIVE)
    world.tick()
    remove(world, old)


def test_what_tasks_use_stays_over_two_failed_updates_but_not_after_their_service() -> None:
    world = World(2)
    old = add(world, "old")
    web = world.add_service(dataclasses.replace(using(old), mode=service_spec().mode))
    world.tick(6)
    for image in ("busybox:2", "busybox:3"):
        world.broken.add(image)
        world.update(web, service_spec(image=image))
        world.tick(30)
    with pytest.raises(Conflicting, match="in use by service web"):
        remove(world, old)
    world.remove_service(web)
    remove(world, old)


def test_what_a_job_no_longer_names_may_go_at_once() -> None:
    world = World(1)
    old, mode = add(world, "old"), ReplicatedJob(completions=1)
    job = world.add_service(dataclasses.replace(using(old), mode=mode))
    world.tick(6)
    world.update(job, dataclasses.replace(using(), mode=mode))
    remove(world, old)


def test_what_cannot_be_kept_is_refused() -> None:
    world = World(1)
    add(world, "token")
    with pytest.raises(Conflicting, match="secret token already exists"):
        add(world, "token")
    for data in (b"", bytes(CONTENT_BYTES_MAX["secret"] + 1)):
        with pytest.raises(SpecError, match="a secret has 1 to 512000"):
            add(world, "other", data)
    add(world, "two..dots")
    for name in ("..", "a..", "a/../b"):
        with pytest.raises(SpecError, match="not a valid name"):
            add(world, name)
    add(world, "n" * 64)
    with pytest.raises(SpecError, match="a name has at most 64"):
        add(world, "n" * 65)
    add(world, "largest", bytes(CONTENT_BYTES_MAX["secret"]))
    world.put(Config(id="", name="token", data=b"x"), "c")  # each kind has its own names
    with pytest.raises(NotFound):
        world.delete(Config(id="id-token", name="token", data=b""))
    with pytest.raises(OutOfSequence):
        world.put(Secret(id="id-token", name="token", data=b"x", version=0))


def test_a_spec_names_secrets_that_are_there() -> None:
    world = World(1)
    token = add(world, "token")
    secrets.check_references(world.state, using(token))
    gone = dataclasses.replace(token, id="gone")
    with pytest.raises(SpecError, match=r"secrets\[1\]: secret token not found"):
        secrets.check_references(world.state, using(token, gone))


def test_every_piece_of_an_assignment_fits_into_a_frame() -> None:
    rng = random.Random(5)
    sizes = [rng.choice((10, 1000, 100_000, 500_000)) for _ in range(300)] + [10] * 1200
    pieces = list(in_pieces(sizes, lambda size: size))
    assert [size for piece in pieces for size in piece] == sizes
    for piece in pieces:
        assert len(piece) <= RECORDS_MAX
        assert len(piece) == 1 or sum(piece) <= RECORDS_BYTES_MAX
    assert list(in_pieces([], len)) == [()]


async def test_the_store_tells_raft_how_much_was_deleted() -> None:
    control = control_of(leadership := lead(World(1)))
    await control.put(Config(id="", name="large", data=bytes(100_000)))
    ids = tuple(leadership.store.state.rows(Table.CONFIG))
    assert leadership.store.freed_bytes == 0
    await control.delete(kinds.Delete(table=Table.CONFIG, ids=ids))
    assert 100_000 < leadership.store.freed_bytes < 101_000


async def test_labels_that_are_there_already_are_not_written_again() -> None:
    control = control_of(leadership := lead(World(1)))
    await control.put(Secret(id="", name="token", data=b"x", labels={"a": "b"}))
    (made,) = leadership.store.state.rows(Table.SECRET).values()
    before = leadership.store.state.index
    await control.put(made)
    assert leadership.store.state.index == before
    await control.put(dataclasses.replace(made, labels={}))
    assert leadership.store.state.index > before
