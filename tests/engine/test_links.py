"""`--link`: the variables that programs of Docker's early years look for."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from swarmlet.engine.networks.links import Linked, find_linked, variables
from swarmlet.engine.records import Attachment, ContainerConfig, ContainerRecord
from swarmlet.engine.table import Table

WEB = ContainerRecord(
    id="1" * 64,
    name="web",
    created_at=0,
    config=ContainerConfig(image="web"),
    image="sha256:1",
    image_id="sha256:1",
)


def test_a_link_on_the_default_bridge_is_told_in_variables() -> None:
    exposed, env = ("5432/tcp", "53/udp"), ("PATH=/bin", "HOME=/", "USER=me")
    database = Linked("my-db", "pg", "10.0.0.2", "bridge", exposed, env, "0123456789ab")
    assert database.hosts == "my-db 0123456789ab pg:10.0.0.2"
    assert list(variables(WEB, database)) == [
        "MY_DB_PORT=udp://10.0.0.2:53",
        "MY_DB_PORT_53_UDP=udp://10.0.0.2:53",
        "MY_DB_PORT_53_UDP_ADDR=10.0.0.2",
        "MY_DB_PORT_53_UDP_PORT=53",
        "MY_DB_PORT_53_UDP_PROTO=udp",
        "MY_DB_PORT_5432_TCP=tcp://10.0.0.2:5432",
        "MY_DB_PORT_5432_TCP_ADDR=10.0.0.2",
        "MY_DB_PORT_5432_TCP_PORT=5432",
        "MY_DB_PORT_5432_TCP_PROTO=tcp",
        "MY_DB_NAME=/web/my-db",
        "MY_DB_ENV_USER=me",
    ]


def test_ports_in_a_row_are_told_as_a_range_too() -> None:
    exposed = ("80-81/tcp", "82/tcp", "81/udp", "84/tcp")
    told = variables(WEB, Linked("db", "pg", "10.0.0.2", "bridge", exposed))
    assert [entry for entry in told if "_START=" in entry or "_END=" in entry] == [
        "DB_PORT_80_TCP_START=tcp://10.0.0.2:80",
        "DB_PORT_80_TCP_PORT_START=80",
        "DB_PORT_80_TCP_END=tcp://10.0.0.2:82",
        "DB_PORT_80_TCP_PORT_END=82",
    ]


def test_a_link_on_another_network_is_a_name_alone() -> None:
    database = Linked("db", "db", "10.0.0.2", "0123456789ab", ("5432/tcp",))
    assert database.hosts == "db:10.0.0.2"
    assert list(variables(WEB, database)) == []


def test_a_link_takes_the_default_bridge_where_both_share_another_network_too() -> None:
    on = Attachment(network="yard", address="172.20.0.2"), Attachment(network="bridge")
    both = WEB.changed(config=ContainerConfig(image="web", attachments=on))
    other = Mock(record=both, id=both.id, runs=True)
    other.name = "pg"
    found = find_linked(both, "pg:db", Table([other]), lambda _: "10.0.0.2")
    assert (found.network, found.address) == ("bridge", "10.0.0.2")


def test_a_link_to_one_in_the_network_of_another_leads_to_that() -> None:
    def container(name: str, **more: Any) -> Any:
        record = WEB.changed(id=name, name=name, config=ContainerConfig(image="i", **more))
        return SimpleNamespace(id=name, name=name, record=record, runs=True)

    on_bridge = (Attachment(network="bridge"),)
    known = {
        "vpn": container("vpn", attachments=on_bridge),
        "app": container("app", network="container:vpn"),
        "db": container("db", network="container:app"),
    }
    web = container("web", attachments=on_bridge).record
    linked = find_linked(web, "db:store", Table(known.values()), {"vpn": "10.0.0.2"}.__getitem__)
    assert linked.hosts == "store vpn:10.0.0.2"
