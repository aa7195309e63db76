"""What an earlier release let in is still there after an upgrade, however odd.

Records get odd values in their fields, as the API of a release with fewer checks may have taken
them, and come as bytes of that release. The loops go on with all other objects, the API shows
everything, and the odd object can be removed.
"""

from __future__ import annotations

import dataclasses
import logging
import random
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from swarmlet.api.convert.network import read_network_spec
from swarmlet.api.convert.node import read_node_spec
from swarmlet.api.convert.service import read_service_spec
from swarmlet.cluster.state import Change, Guard, Put
from swarmlet.fields.errors import SpecError
from swarmlet.model import Network, NetworkId, Node, NodeId, Service, ServiceId, Table
from swarmlet.model.validation import check_network_spec, check_node, check_service
from swarmlet.util.codec import pack
from tests.seeds import IS_LONG, fresh
from tests.specs import documents
from tests.specs.leader import Leader, leader
from tests.specs.odd import NUMBERS, TEXTS
from tests.specs.trying import document_of

RELEASED = 7  # the schema of the first release
COUNT = 60
CHECKS: Mapping[type, Callable[[Any], None]] = {
    Service: check_service,
    Network: check_network_spec,
    Node: check_node,
}
Place = tuple[str | int, ...]


def is_allowed(row: Any) -> bool:
    """Whether the numbers in *row* are in their bounds, which no release has ever let be passed."""
    try:
        CHECKS[type(row)](row.spec)
    except SpecError:
        return False
    return True


def scalars_in(value: Any, place: Place = ()) -> Iterator[tuple[Place, Any]]:
    """Every field of a record that holds one value, at any depth, with its type."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        for field in dataclasses.fields(value):
            yield from scalars_in(getattr(value, field.name), (*place, field.name))
    elif isinstance(value, tuple):
        for index, item in enumerate(value):
            yield from scalars_in(item, (*place, index))
    elif type(value) in (str, int, float, bool):
        yield place, type(value)


def replaced(value: Any, place: Place, new: Any) -> Any:
    """*value* with *new* at *place*."""
    if not place:
        return new
    key, *rest = place
    if isinstance(key, int):
        items = list(value)
        items[key] = replaced(items[key], tuple(rest), new)
        return tuple(items)
    return dataclasses.replace(value, **{key: replaced(getattr(value, key), tuple(rest), new)})


def odd_of(cls: type, rng: random.Random) -> Any:
    if cls is str:
        return rng.choice([text for text in TEXTS if text != "\ud800"])
    if cls is bool:
        return rng.random() < 0.5
    numbers = [n for n in NUMBERS if abs(n) < 1 << 63]
    return cls(rng.choice(numbers))


def store(opened: Leader, row: Any) -> None:
    """Put *row* as a manager of the released version did."""
    store = opened.leadership.store
    version = store.state.version_of(row.table, row.id)
    change = Change(
        (Guard(row.table, row.id, version),),
        (Put(row.table, row.id, pack(row)),),
        schema=RELEASED,
    )
    store.apply(store.state.index + 1, 0, 1, b"\x01" + pack(change))


ROWS = {"service": "/services", "network": "/networks", "node": "/nodes"}


async def row_of(kind: str, opened: Leader) -> Any:
    if kind == "service":
        spec = read_service_spec(await document_of("service", opened))
        back = next(iter(opened.leadership.store.state.networks))
        networks = (dataclasses.replace(spec.task.networks[0], target=back),)
        spec = dataclasses.replace(spec, task=dataclasses.replace(spec.task, networks=networks))
        return Service(id=ServiceId("odd"), spec=spec, ports=spec.endpoint.ports)
    if kind == "network":
        network = read_network_spec(documents.NETWORK)
        subnet, gateway = "10.5.0.0/24", "10.5.0.1"
        return Network(id=NetworkId("odd"), spec=network, subnet=subnet, gateway=gateway, vni=5000)
    return Node(id=NodeId("odd"), spec=read_node_spec(documents.NODE))


@pytest.mark.parametrize("kind", ROWS)
async def test_an_odd_record_harms_no_other(
    kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (seed,) = fresh(f"odd records of a {kind}")
    rng = random.Random(seed)
    caplog.set_level(logging.CRITICAL, "swarmlet")
    async with leader(tmp_path) as opened:
        whole = await row_of(kind, opened)
        places = [(p, cls) for p, cls in scalars_in(whole) if p[0] in ("spec", "facts")]
        for _ in range(COUNT * (50 if IS_LONG else 1)):
            place, cls = rng.choice(places)
            value = odd_of(cls, rng)
            said = f"{'.'.join(map(str, place))} = {value!r:.100}"
            row = replaced(whole, place, value)
            if cls is not str and not is_allowed(row):
                continue
            store(opened, row)
            _, good = await opened.ask(
                "POST",
                "/services/create",
                {"Name": "good", "TaskTemplate": {"ContainerSpec": {"Image": "busybox:1"}}},
            )
            await opened.work(strict=False)
            tasks = opened.leadership.store.state.tasks.values()
            assert [t for t in tasks if t.service == good["ID"] and t.node], said
            for path in (*ROWS.values(), "/tasks", f"{ROWS[kind]}/odd"):
                status, shown = await opened.ask("GET", path)
                assert status == 200, f"{path} answers {shown} with {said}"
            for path in (f"/services/{good['ID']}", f"{ROWS[kind]}/odd?force=1"):
                status, answer = await opened.ask("DELETE", path)
                assert status in (200, 204), f"{path} stays with {said}: {answer}"
            opened.end_tasks()
            await opened.work(strict=False)
            await opened.work(strict=False)
            assert not opened.leadership.store.state.tasks, said
            assert opened.leadership.store.state.find(Table(kind), "odd") is None
