"""Containers that do not run cost little, however many they are."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarmlet.api.containers.queries import container_counts
from swarmlet.engine import recordfiles
from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.records import ContainerConfig
from tests.engine.engines import open_engine
from tests.images.test_cost import count

pytestmark = pytest.mark.level4

CONFIG = ContainerConfig(image="busybox", command=("true",), network="none")


async def test_what_rests_is_not_written_again_when_it_is_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_engine(tmp_path) as (engine, _, _nursery):
        await engine.create(CONFIG, name="created")
        ended = await engine.create(CONFIG, name="ended")
        await engine.start(ended)
        await ended.wait_until(lambda: ended.rests)
        written = count(monkeypatch, recordfiles, "keep")
        await engine.load()
        for container in engine.containers.values():
            async with engine.monitor.hold(container):
                assert container.stage is Stage.RESTING
        assert written.call_count == 0


async def test_an_image_is_measured_once_for_all_its_containers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_engine(tmp_path) as (engine, images, _nursery):
        made = [await engine.create(CONFIG, name=name) for name in ("one", "two")]
        measured = count(monkeypatch, images, "summary")
        one, two = await engine.sizes_of(made)
        assert one[1] == two[1] > 0
        assert measured.call_count == 1


async def test_ps_and_info_describe_no_stopped_container(tmp_path, monkeypatch):
    async with open_engine(tmp_path) as (engine, _images, _nursery):
        await engine.create(CONFIG, name="one")
        node = Mock(engine=engine, supervisor=Mock(containers={}))
        described = count(monkeypatch, engine.lookup, "_standalone")
        assert not list(engine.lookup.each(stopped=False))
        assert container_counts(node)["ContainersStopped"] == 1
        assert described.call_count == 0


async def test_finding_one_container_describes_no_other(tmp_path, monkeypatch):
    async with open_engine(tmp_path) as (engine, _images, _nursery):
        one, _ = [await engine.create(CONFIG, name=name) for name in ("one", "two")]
        # Its `containers` cannot be gone through.
        supervisor = Mock(state_of=lambda _: None, beginning_with=lambda _: [])
        monkeypatch.setattr(engine.lookup, "_supervisor", supervisor)
        described = count(monkeypatch, engine.lookup, "_standalone")
        for reference in (one.id, one.id[:12], "one"):
            assert engine.lookup.find(reference).container is one
        assert described.call_count == 3


async def test_loaded_containers_keep_once_what_they_repeat(tmp_path):
    async with open_engine(tmp_path) as (engine, _images, _nursery):
        for name in ("one", "two"):
            await engine.create(replace(CONFIG, labels={"a": "long"}), name=name)
        await engine.load()
        one, two = (container.record.config for container in engine.containers.values())
        assert one.labels["a"] is two.labels["a"]
        assert one.env[0] is two.env[0]


async def test_events_that_wait_have_no_copy_of_the_labels(tmp_path):
    labels, told = dict.fromkeys(["name", *map(str, range(5000))], ""), []
    async with open_engine(tmp_path, lambda *event: told.append(event[-1])) as (engine, *_):
        container = await engine.create(replace(CONFIG, labels=labels), name="one")
        tracemalloc.start()
        try:
            for number in range(20):
                await engine.rename(container, f"c{number}")
            assert tracemalloc.get_traced_memory()[0] < 1 << 20
        finally:
            tracemalloc.stop()
    assert told[-1]["name"] == "c19"
    assert told[-1].keys() > labels.keys()
