"""Containers run by hand are found without a look at the others."""

from __future__ import annotations

import pytest

from swarmlet.engine.container import Container
from swarmlet.engine.errors import Invalid, NoSuch
from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.records import ContainerConfig, ContainerRecord
from swarmlet.engine.table import Table


def container(id_, name, **config):
    config = ContainerConfig(image="busybox", **config)
    record = ContainerRecord(id=id_, name=name, created_at=0, config=config, image="", image_id="")
    return Container(record, lambda _: None, Stage.RESTING)


def test_names_follow_renaming_and_removal():
    web, db = container("aa1", "web"), container("aa2", "db")
    table = Table([web, db])
    table.rename(web, "shop")
    table.rename(db, "web")
    assert (table.find("/shop"), table.find("web"), table.named("db")) == (web, db, None)
    with pytest.raises(Invalid, match="2 ids begin so"):
        table.find("aa")
    del table["aa2"]
    assert table.find("aa") is web
    with pytest.raises(NoSuch):
        table.find("web")


def test_what_is_known_of_removed_containers_is_dropped_and_the_rest_kept():
    side = container("b", "side", pid="container:a")
    table = Table([container("a", "main"), side])
    for number in range(500):
        table[f"x{number}"] = container(f"x{number}", f"job{number}", network="container:a")
        del table[f"x{number}"]
    assert table.sharing() == [side]
    assert table.named("side") is side
    assert len(table._ids) + len(table._sharing) < 20


def test_a_lookup_reads_no_other_record():
    table = Table(container(f"{number:04}", f"job{number}") for number in range(100))
    wanted = table["0042"]
    for other in table.values():
        if other is not wanted:
            del other.record
    assert table.find("job42") is table.find("0042") is wanted
    assert table.sharing() == []
