"""`--link`: the variables that programs of Docker's early years look for."""

from __future__ import annotations

from swarmlet.agent.standalone.links import Linked, variables
from swarmlet.agent.standalone.records import ContainerConfig, ContainerRecord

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


def test_a_link_on_another_network_is_a_name_alone() -> None:
    database = Linked("db", "db", "10.0.0.2", "0123456789ab", ("5432/tcp",))
    assert database.hosts == "db:10.0.0.2"
    assert list(variables(WEB, database)) == []
