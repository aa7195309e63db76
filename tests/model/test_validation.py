"""What is refused before it enters the store: there every node would have to live with it."""

from __future__ import annotations

import dataclasses
import ipaddress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.topology import Name
from overlay.topology import NetworkId as OverlayId
from swarmlet.agent.validation import check_asked
from swarmlet.api.convert.create import read_create
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ItemKey, Kind, NodeView
from swarmlet.fields.errors import SpecError
from swarmlet.model import (
    ClusterSpec,
    ContainerTemplate,
    FileReference,
    NetworkAttachment,
    NetworkSpec,
    NodeFacts,
    NodeId,
    Placement,
    PortConfig,
    PublishMode,
    ServiceSpec,
    TaskTemplate,
)
from swarmlet.model.nodefacts import usable_facts
from swarmlet.model.specs import EndpointSpec
from swarmlet.model.validation import (
    MTU_OPTION,
    NAME_CHARACTERS_MAX,
    check_cluster,
    check_network_spec,
    check_service,
)
from swarmlet.network.topology import build

TASK = TaskTemplate(container=ContainerTemplate(image="busybox:1"))


def service(name: str = "web", *, alias: str = "", port: PortConfig | None = None) -> ServiceSpec:
    attachment = NetworkAttachment(target="shop", aliases=(alias,) if alias else ())
    task = dataclasses.replace(TASK, networks=(attachment,))
    return ServiceSpec(name=name, task=task, endpoint=EndpointSpec(ports=(port,) if port else ()))


@given(st.text("aZ0-_.", min_size=1, max_size=NAME_CHARACTERS_MAX + 1), st.booleans())
def test_every_name_that_is_let_in_can_be_asked_for_in_dns(name: str, is_alias: bool) -> None:
    """One that cannot would end the work on the network of every host."""
    try:
        check_service(service(alias=name) if is_alias else service(name))
    except SpecError:
        return
    network, task = OverlayId("shop"), "t" * 25
    for full in (name, f"tasks.{name}", f"{name}.{'n' * 26}.{task}"):
        Name(network=network, name=full, addresses=())


@pytest.mark.parametrize(
    ("spec", "path"),
    [
        (service("web..shop"), "name"),
        (service(alias="my alias"), "task_template.networks[0].aliases[0]"),
        (service(port=PortConfig(target=80, ip="fe80::1%eth0 drop")), "endpoint_spec.ports[0].ip"),
        (service(port=PortConfig(target=80, iface='eth0" drop')), "endpoint_spec.ports[0].iface"),
    ],
)
def test_a_service_that_would_stop_every_hosts_network_is_refused(
    spec: ServiceSpec, path: str
) -> None:
    with pytest.raises(SpecError) as refused:
        check_service(spec)
    assert refused.value.path == path


def on_host(port: PortConfig, *others: str) -> ServiceSpec:
    attachments = tuple(NetworkAttachment(target=name) for name in ("host", *others))
    task = dataclasses.replace(TASK, networks=attachments)
    return ServiceSpec(name="web", task=task, endpoint=EndpointSpec(ports=(port,)))


def test_on_the_hosts_network_a_port_is_the_programs_own() -> None:
    good = PortConfig(target=80, published=80, mode=PublishMode.HOST)
    check_service(on_host(good))
    for spec, reason in (
        (on_host(dataclasses.replace(good, mode=PublishMode.INGRESS)), "mode=host"),
        (on_host(dataclasses.replace(good, published=8080)), "listen at 8080"),
        (on_host(dataclasses.replace(good, ip="10.0.0.1")), "itself says where"),
        (on_host(good, "shop"), "cannot be combined with"),
    ):
        with pytest.raises(SpecError, match=reason):
            check_service(spec)


@pytest.mark.parametrize("other", ["./a", "/run/secrets//a", "a/"])
def test_targets_that_older_releases_took_for_two_places_are_still_taken(other: str) -> None:
    secrets = tuple(FileReference(id="s", name="s", target=target) for target in ("a", other))
    container = dataclasses.replace(TASK.container, secrets=secrets)
    check_asked(ServiceSpec(name="web", task=dataclasses.replace(TASK, container=container)))


LINES = ("a\nnameserver 192.0.2.66", "a\r", "a\0")


@pytest.mark.parametrize("field", ["hostname", "dns_search", "dns_options"])
@pytest.mark.parametrize("text", LINES)
def test_no_name_of_a_service_begins_another_line_of_its_files(field: str, text: str) -> None:
    value = text if field == "hostname" else (text,)
    container = dataclasses.replace(TASK.container, **{field: value})
    with pytest.raises(SpecError):
        check_service(ServiceSpec(name="web", task=dataclasses.replace(TASK, container=container)))


@pytest.mark.parametrize(
    "path", ["Hostname", "Domainname", "HostConfig.DnsSearch", "HostConfig.DnsOptions"]
)
@pytest.mark.parametrize("text", LINES)
def test_nor_does_one_of_a_container_by_hand(path: str, text: str) -> None:
    body = (
        {"HostConfig": {path.partition(".")[2]: [text]}}
        if path.startswith("HostConfig")
        else {path: text}
    )
    with pytest.raises(SpecError, match=path):
        read_create({"Image": "busybox", **body})


@pytest.mark.parametrize(
    "facts",
    [
        NodeFacts(address="10.0.0.2", underlay_mtu=1500),
        NodeFacts(address="10.0.0.2", underlay_mtu=576),
        NodeFacts(address="eth0"),
        NodeFacts(address="fd00::2"),
        NodeFacts(address="10.0.0.2", detour_address="10.0.0.3", detour_key="k" * 43 + "="),
        NodeFacts(address="10.0.0.2", detour_address="240.0.0.3", detour_key="no key"),
    ],
)
def test_what_a_node_says_of_itself_stops_no_other_hosts_network(facts: NodeFacts) -> None:
    usable = usable_facts(facts)
    own = NodeView(id=NodeId("n1"), name="h1", address="10.0.0.1", port=1)
    other = NodeView(
        id=NodeId("n2"),
        name="h2",
        address=usable.address,
        port=1,
        underlay_mtu=usable.underlay_mtu,
        detour_address=usable.detour_address,
        detour_key=usable.detour_key,
    )
    assert not other.detour_address
    topology = build(
        Assignment(records={ItemKey(Kind.NODE, node.id): node for node in (own, other)}),
        own=own.id,
        address=own.address,
        gateway=ipaddress.ip_network("172.31.0.0/20"),
        gateways={},
        sandboxes=(),
        masked=(),
    )
    assert topology.underlay.mtu_bytes in (None, 1500)


@pytest.mark.parametrize("mtu", ["abc", "", "-1", "67", "99999999999999999999"])
def test_a_networks_mtu_is_a_number_that_a_packet_can_have(mtu: str) -> None:
    check_network_spec(NetworkSpec(name="shop", options={MTU_OPTION: "1400"}))
    with pytest.raises(SpecError, match="is not an MTU"):
        check_network_spec(NetworkSpec(name="shop", options={MTU_OPTION: mtu}))


@pytest.mark.parametrize(
    "spec",
    [
        ClusterSpec(heartbeat=1e-9),
        ClusterSpec(certificate_life=1.0),
        ClusterSpec(gossip_key_life=1.0),
        ClusterSpec(pools=("10.0.0.0",), subnet_bits=24),
        ClusterSpec(pools=("10.0.0.0/16",), subnet_bits=8),
        ClusterSpec(pools=("fd00::/48",), subnet_bits=29),
    ],
)
def test_settings_that_no_leader_could_work_with_are_refused(spec: ClusterSpec) -> None:
    check_cluster(ClusterSpec())
    with pytest.raises(SpecError):
        check_cluster(spec)


@pytest.mark.parametrize("value", ["", "a"])
def test_a_constraint_with_many_blanks_is_refused_and_does_not_hang(value: str) -> None:
    placement = Placement(constraints=(f"node.id=={value}{' ' * 300_000}!",))
    spec = ServiceSpec(name="web", task=dataclasses.replace(TASK, placement=placement))
    with pytest.raises(SpecError, match="constraints"):
        check_service(spec)
