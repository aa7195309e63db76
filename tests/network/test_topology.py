"""From the assignment to the host's network: what is ready is sent to, what is not is there."""

from __future__ import annotations

import dataclasses
import ipaddress
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from overlay import NameView, views
from overlay.memo import Memo
from overlay.publishing import port_ranges
from overlay.topology import Attachment, HostPort, Network, Protocol, SandboxId, Topology
from overlay.topology import NetworkId as OverlayId
from swarmlet.cluster.assignment import Assignment, load
from swarmlet.cluster.session import (
    EndpointView,
    ItemKey,
    Kind,
    NetworkView,
    NodeView,
    ServiceNetwork,
    ServiceView,
    TaskAssignment,
)
from swarmlet.model import (
    NAMESPACE,
    ContainerTemplate,
    Desired,
    Endpoint,
    NetworkId,
    NodeId,
    PortConfig,
    PublishMode,
    ServiceId,
    TaskId,
    TaskTemplate,
)
from swarmlet.network.local import LocalSandbox, LocalTopology, give_gateways, mac_of
from swarmlet.network.needs import concerned, leave_out
from swarmlet.network.topology import build
from swarmlet.util.codec import pack

SHOP, INGRESS = NetworkId("shop1"), NetworkId("ingr1")
GATEWAY = ipaddress.ip_network("172.31.192.0/20")


def assignment(*records: tuple[Kind, str, Any]) -> Assignment:
    stored = load(1, 1, {ItemKey(kind, id_): pack(record) for kind, id_, record in records})
    return replace(stored, remembered=False)  # a manager has said the same


def network(id_: NetworkId, *, ingress: bool = False, internal: bool = False) -> NetworkView:
    third = 1 if ingress else 0
    return NetworkView(
        id=id_,
        name=id_,
        vni=4097 + third,
        subnet=f"10.128.{third}.0/24",
        gateway=f"10.128.{third}.1",
        ingress=ingress,
        internal=internal,
    )


def endpoint(
    task: str, node: str, octet: int, *, ready: bool, on: NetworkId = SHOP
) -> EndpointView:
    third = 1 if on == INGRESS else 0
    return EndpointView(
        task=TaskId(task),
        service=ServiceId("s1"),
        slot=octet,
        node=NodeId(node),
        network=on,
        address=f"10.128.{third}.{octet}",
        mac=f"02:00:00:00:0{third}:{octet:02x}",
        ready=ready,
    )


def node(id_: str, octet: int, *, mtu: int = 0) -> NodeView:
    ingress = Endpoint(
        network=INGRESS, address=f"10.128.1.{200 + octet}", mac=f"02:00:00:00:99:{octet:02x}"
    )
    address = f"10.0.0.{octet}"
    return NodeView(
        id=NodeId(id_), name=id_, address=address, port=7947, ingress=ingress, underlay_mtu=mtu
    )


def task(id_: str, **fields: Any) -> TaskAssignment:
    return TaskAssignment(
        id=TaskId(id_),
        service=ServiceId("s1"),
        service_name="web",
        slot=1,
        spec_version=1,
        desired=Desired.RUNNING,
        template=TaskTemplate(container=ContainerTemplate(image="busybox")),
        endpoints=(
            Endpoint(network=INGRESS, address="10.128.1.5", mac="02:00:00:00:01:05"),
            Endpoint(network=SHOP, address="10.128.0.5", mac="02:00:00:00:00:05"),
        ),
        node=NodeId("a"),
        **fields,
    )


SERVICE = ServiceView(
    id=ServiceId("s1"),
    name="web",
    networks=(ServiceNetwork(network=SHOP, address="10.128.0.2", aliases=("www",)),),
    ports=(PortConfig(target=80, published=8080),),
)


def usual(*extra: tuple[Kind, str, Any], internal: bool = False) -> Assignment:
    return assignment(
        (Kind.NODE, "a", node("a", 1, mtu=1500)),
        (Kind.NODE, "b", node("b", 2, mtu=1400)),
        (Kind.NETWORK, SHOP, network(SHOP, internal=internal)),
        (Kind.NETWORK, INGRESS, network(INGRESS, ingress=True)),
        (Kind.SERVICE, "s1", SERVICE),
        (Kind.ENDPOINT, "t5.shop1", endpoint("t5", "a", 5, ready=True)),
        (Kind.ENDPOINT, "t6.shop1", endpoint("t6", "b", 6, ready=True)),
        (Kind.ENDPOINT, "t7.shop1", endpoint("t7", "b", 7, ready=False)),
        (Kind.ENDPOINT, "t6.ingr1", endpoint("t6", "b", 6, ready=True, on=INGRESS)),
        (Kind.TASK, "t5", task("t5")),
        *extra,
    )


def built(
    given: Assignment, *, masked: tuple[str, ...] = (), address: str = "10.0.0.1", **more: Any
) -> Topology:
    sandboxes = ["t5"]
    return build(
        given,
        own=NodeId("a"),
        address=address,
        gateway=GATEWAY,
        sandboxes=sandboxes,
        masked=[NodeId(name) for name in masked],
        **{"gateways": give_gateways(GATEWAY, {}, dict.fromkeys(sandboxes, ""))[0], **more},
    )


def test_a_task_is_known_as_one_of_its_virtual_ips_service() -> None:
    topology = built(usual())
    (vip,) = topology.virtual_ips
    assert vip.service
    assert {sandbox.service for sandbox in topology.sandboxes} == {vip.service}


@pytest.mark.parametrize(("host", "member", "backends"), [(1, 9, 1), (1, 6, 0), (6, 9, 0)])
def test_clients_of_the_mesh_are_not_sent_to_a_bridge_that_has_a_tasks_address(
    host: int, member: int, backends: int
) -> None:
    id_, subnet = OverlayId("b"), ipaddress.ip_network("10.128.1.0/25")
    bridge = Network(id=id_, name="b", vni=0, subnet=subnet, host_address=subnet[host])
    on = Attachment(network=id_, address=subnet[member], mac="02:00:00:00:07:01", interface="eth1")
    local = LocalTopology(networks=(bridge,), sandboxes=(LocalSandbox(id="c", attachments=(on,)),))
    gateways = give_gateways(GATEWAY, {}, {"t5": "", "c": ""})[0]
    (port,) = port_ranges(built(usual(), local=local, gateways=gateways))
    assert len(port.backends) == backends


def test_only_ready_tasks_are_backends_and_all_have_an_address() -> None:
    topology = built(usual())
    (vip,) = topology.virtual_ips
    assert [str(address) for address in vip.backends] == ["10.128.0.5", "10.128.0.6"]
    (port,) = topology.published_ports
    assert [str(address) for address in port.backends] == ["10.128.1.6"]
    on_shop = {
        str(e.address): str(e.vtep) for e in topology.endpoints if e.network == OverlayId(SHOP)
    }
    assert on_shop == {"10.128.0.5": "10.0.0.1", "10.128.0.6": "10.0.0.2", "10.128.0.7": "10.0.0.2"}


def test_after_a_boot_without_a_manager_the_host_and_gossip_say_who_is_ready() -> None:
    def backends(**known: Any) -> list[str]:
        (vip,) = built(replace(usual(), remembered=True), **known).virtual_ips
        return [str(address) for address in vip.backends]

    assert backends() == []
    assert backends(serving={"t5"}) == ["10.128.0.5"]
    assert backends(alive={"b"}) == ["10.128.0.6", "10.128.0.7"]
    # A restart of the daemon takes nobody out of a load balancer.
    assert backends(serving={"t5"}, restarted=True) == ["10.128.0.5", "10.128.0.6"]
    # Nor that one which became ready after the last time that the disk was written.
    stored = replace(usual(), remembered=True)
    unready = {
        key: pack(replace(record, ready=False)) if isinstance(record, EndpointView) else body
        for key, body in stored.items.items()
        for record in [stored.records[key]]
    }
    (vip,) = built(load(1, 1, unready), restarted=True).virtual_ips
    assert [str(address) for address in vip.backends] == ["10.128.0.6", "10.128.0.7"]


def test_what_the_last_daemon_has_noted_counts_more_than_gossip() -> None:
    stored = replace(usual(), remembered=True, noted=True)
    (vip,) = built(stored, alive={"b"}, restarted=True).virtual_ips
    assert [str(address) for address in vip.backends] == ["10.128.0.6"]


def test_names_mean_the_virtual_address_the_tasks_and_the_task() -> None:
    names = {n.name: [str(a) for a in n.addresses] for n in built(usual()).names}
    assert names["web"] == names["www"] == ["10.128.0.2"]
    assert names["tasks.web"] == names["tasks.www"] == ["10.128.0.5", "10.128.0.6"]
    assert names["web.7.t7"] == names["t7"] == ["10.128.0.7"]


def test_a_shared_alias_passes_over_a_service_without_ready_tasks() -> None:
    aliases = "www", "web", "store", "next"  # of a service, its name, of a container, of nobody
    networks = (ServiceNetwork(network=SHOP, address="10.128.0.3", aliases=aliases),)
    idle = replace(SERVICE, id=ServiceId("s2"), name="idle", networks=networks, ports=())
    db = replace(endpoint("d" * 64, "b", 9, ready=True), service=ServiceId(""), names=("store",))
    names = built(usual((Kind.SERVICE, "s2", idle), (Kind.ENDPOINT, f"{db.task}.{SHOP}", db))).names
    assert {n.name for n in names if "10.128.0.3" in map(str, n.addresses)} == {"idle", "next"}


@pytest.mark.parametrize("is_ready", [True, False])
@pytest.mark.parametrize("own_network", [SHOP, NetworkId("wiki1")])
def test_a_name_means_the_service_of_the_own_stack_first(
    own_network: NetworkId, is_ready: bool
) -> None:
    """The task is on both networks, and SHOP, which the stacks share, is asked first."""
    prefix = "10.128.0" if own_network == SHOP else "10.128.2"
    wiki = replace(
        network(NetworkId("wiki1")), vni=5000, subnet="10.128.2.0/24", gateway="10.128.2.1"
    )
    entry = ServiceNetwork(network=own_network, address=f"{prefix}.3", aliases=("www",))
    own = ServiceView(id=ServiceId("s2"), name="wiki_www", networks=(entry,), stack="wiki")
    its = replace(
        endpoint("t9", "b", 9, ready=is_ready, on=own_network),
        service=own.id,
        address=f"{prefix}.9",
    )

    def view_of(stack: str) -> NameView:
        asking = task("t5", service_labels={NAMESPACE: stack})
        second = Endpoint(network=wiki.id, address="10.128.2.5", mac="02:00:00:00:02:05")
        told = usual(
            (Kind.NETWORK, wiki.id, wiki),
            (Kind.SERVICE, "s1", replace(SERVICE, stack="blog")),
            (Kind.SERVICE, "s2", own),
            (Kind.ENDPOINT, f"t9.{own_network}", its),
            (Kind.TASK, "t5", replace(asking, endpoints=(*asking.endpoints, second))),
        )
        (view,) = views(built(told)).values()
        return view

    def found(stack: str, name: str) -> list[str]:
        return [str(address) for address in view_of(stack).addresses(name) or ()]

    assert found("wiki", "www") == [f"{prefix}.3"]
    assert found("wiki", "tasks.www") == [f"{prefix}.9"] * is_ready
    assert found("wiki", "web") == found("blog", "www") == ["10.128.0.2"]
    if own_network != SHOP:
        assert found("wiki", f"www.{SHOP}") == found("other", "www") == ["10.128.0.2"]


def test_an_alias_may_be_that_of_one_task() -> None:
    alias = "web-{{.Task.Ordinal}}.web"
    networks = (ServiceNetwork(network=SHOP, address="10.128.0.2", aliases=(alias,)),)
    named = replace(SERVICE, networks=networks)
    names = {n.name: n.addresses for n in built(usual((Kind.SERVICE, "s1", named))).names}
    assert [str(a) for a in names["web-4.web"]] == ["10.128.0.5"]
    assert not any("{{" in name for name in names)


def test_an_alias_may_give_tasks_that_are_not_ready_too() -> None:
    networks = (ServiceNetwork(network=SHOP, address="", aliases=("peers=all.tasks.web",)),)
    named = replace(SERVICE, networks=networks)
    names = {n.name: n.addresses for n in built(usual((Kind.SERVICE, "s1", named))).names}
    assert names["peers"] == (*names["tasks.web"], *names["t7"])


def test_a_tasks_own_network_is_eth0_and_the_ingress_comes_after() -> None:
    (sandbox,) = built(usual()).sandboxes
    assert [(a.network, a.interface) for a in sandbox.attachments] == [
        (OverlayId(SHOP), "eth0"),
        (OverlayId(INGRESS), "eth1"),
    ]
    assert sandbox.gateway
    assert sandbox.gateway.interface == "eth2"


def test_a_task_on_internal_networks_only_has_no_way_out() -> None:
    (sandbox,) = built(usual(internal=True)).sandboxes
    assert sandbox.gateway is None


def test_every_node_answers_for_the_ingress() -> None:
    topology = built(usual())
    assert topology.ingress
    assert {str(g.vtep): str(g.address) for g in topology.ingress.gateways} == {
        "10.0.0.1": "10.128.1.201",
        "10.0.0.2": "10.128.1.202",
    }


def test_dead_hosts_are_masked_and_the_own_never_is() -> None:
    topology = built(usual(), masked=("a", "b", "unknown"))
    assert {str(address) for address in topology.masked} == {"10.0.0.2"}


def test_the_smallest_underlay_of_all_hosts_counts() -> None:
    assert built(usual()).underlay.mtu_bytes == 1400


def test_a_port_of_the_host_leads_to_its_task() -> None:
    port = PortConfig(target=80, published=9000, mode=PublishMode.HOST)
    topology = built(usual((Kind.TASK, "t5", task("t5", ports=(port,)))))
    (host_port,) = topology.host_ports
    assert (host_port.port, host_port.sandbox, host_port.target_port) == (9000, "t5", 80)


def test_a_port_that_a_container_had_before_is_not_the_services() -> None:
    def mesh_ports(within: str = "") -> list[int]:
        local = HostPort(
            protocol=Protocol.TCP,
            port=8080,
            sandbox=SandboxId("mine"),
            target_port=80,
            within=ipaddress.ip_network(within) if within else None,
        )
        topology = built(usual(), local=LocalTopology(host_ports=(local,)))
        assert local in topology.host_ports
        return [port.port for port in topology.published_ports]

    assert mesh_ports() == []
    assert mesh_ports("127.0.0.1/32") == [8080]  # at the host's other addresses


def test_the_swarms_own_ports_are_never_translated() -> None:
    listeners = built(usual()).listeners
    assert {(one.protocol.value, one.port) for one in listeners} == {
        ("tcp", 7947),
        ("udp", 7947),
        ("udp", 4789),
    }


def test_each_task_is_asked_at_the_port_of_its_version() -> None:
    old = replace(
        endpoint("t8", "b", 8, ready=True, on=INGRESS),
        ports=(PortConfig(target=79, published=8080),),
    )
    found = built(usual((Kind.ENDPOINT, "t8.ingr1", old))).published_ports
    assert {(port.port, port.target_port, *map(str, port.backends)) for port in found} == {
        (8080, 80, "10.128.1.6"),
        (8080, 79, "10.128.1.8"),
    }


@pytest.mark.parametrize(
    ("had", "new_is_ready", "octets"),
    [
        (PortConfig(target=79, published=7070), True, [6]),
        (PortConfig(target=80, published=7070), True, [6, 8]),
        (PortConfig(target=79, published=7070), False, [8]),  # it may listen there all the same
    ],
)
def test_an_older_task_without_the_port_is_asked_only_while_no_other_has_it(
    had: PortConfig, new_is_ready: bool, octets: list[int]
) -> None:
    old = replace(endpoint("t8", "b", 8, ready=True, on=INGRESS), ports=(had,))
    new = endpoint("t6", "b", 6, ready=new_is_ready, on=INGRESS)
    given = usual((Kind.ENDPOINT, "t8.ingr1", old), (Kind.ENDPOINT, "t6.ingr1", new))
    (port,) = built(given).published_ports
    assert (port.port, port.target_port) == (8080, 80)
    assert list(map(str, port.backends)) == [f"10.128.1.{octet}" for octet in octets]


def test_the_resolvers_that_a_service_names_are_its_tasks_own() -> None:
    asking = TaskTemplate(container=ContainerTemplate(image="i", dns_servers=("10.9.9.9",)))
    given = dataclasses.replace(task("t5"), template=asking)
    (sandbox,) = built(usual((Kind.TASK, "t5", given))).sandboxes
    assert sandbox.name_servers == (ipaddress.ip_address("10.9.9.9"),)


def test_a_change_makes_anew_only_what_it_concerns() -> None:
    memo, shut = Memo(), LocalSandbox(id="shut", interface="")
    gateways = {"t5": 2, "shut": 3, "open": 4}
    inside = replace(network(SHOP), internal=True)
    assignments = [
        usual(),
        usual((Kind.SERVICE, "s9", replace(SERVICE, id=ServiceId("s9")))),
        usual((Kind.NETWORK, SHOP, inside)),
    ]
    found = []
    for number, given in enumerate(assignments):
        sandboxes = (shut, LocalSandbox(id="open", network_in=8 * number))
        options: dict[str, Any] = {
            "local": LocalTopology(sandboxes=sandboxes),
            "gateways": gateways,
        }
        found.append(built(given, **options, memo=memo))
        assert found[-1] == built(given, **options), "as without what was kept"
    (task1, shut1, open1), (task2, shut2, open2), (task3, _, _) = (t.sandboxes for t in found)
    assert task1 is task2
    assert shut1 is shut2
    assert task3.gateway is None, "its network is shut in since"
    assert (open1.bytes_in, open2.bytes_in) == (0, 1)


@pytest.mark.parametrize(
    "change",
    [
        (Kind.SERVICE, "s1", replace(SERVICE, name="front")),
        (Kind.SERVICE, "s1", replace(SERVICE, networks=(ServiceNetwork(network=SHOP),))),
        (Kind.ENDPOINT, "t7.shop1", endpoint("t7", "b", 7, ready=True)),
        (Kind.ENDPOINT, "t6.shop1", endpoint("t6", "a", 6, ready=True)),
        (Kind.NODE, "b", node("b", 3, mtu=1400)),
        (Kind.NETWORK, SHOP, replace(network(SHOP), subnet_ipv6="fd00:7::/64")),
    ],
)
def test_names_and_addresses_that_are_kept_follow_each_change(change) -> None:
    memo = Memo()
    first, second = (built(usual(), memo=memo) for _ in range(2))
    for part in ("names", "virtual_ips", "endpoints"):
        assert list(map(id, getattr(first, part))) == list(map(id, getattr(second, part)))
    assert built(usual(change), memo=memo) == built(usual(change)) != first


def test_places_on_the_bridge_are_kept_and_given_again_when_free() -> None:
    first, _ = give_gateways(GATEWAY, {}, {"a": "", "b": ""})
    assert first == {"a": 2, "b": 3}
    assert give_gateways(GATEWAY, first, {"b": "", "c": ""}) == ({"b": 3, "c": 2}, {})


def test_no_more_get_a_place_than_a_bridge_has_ports() -> None:
    large, running = GATEWAY.supernet(new_prefix=16), {f"z{n}": n for n in range(2, 1021)}
    given, refused = give_gateways(large, running, dict.fromkeys([*running, "a", "b"], ""))
    assert given == running | {"a": 1021}
    assert "1,020 containers" in refused["b"]


def test_no_mac_is_twice_on_the_bridge() -> None:
    """Tools that make a container again ask for the MAC that `inspect` showed."""
    second, third = mac_of(GATEWAY[2]), mac_of(GATEWAY[3])
    given, refused = give_gateways(
        GATEWAY, {"a": 2}, {"a": "", "b": second, "c": third, "d": third}
    )
    assert given == {"a": 2, "c": 4}
    assert refused.keys() == {"b", "d"}
    assert give_gateways(GATEWAY, given, {"a": "", "c": third, "e": ""})[0]["e"] == 5


def test_a_faulty_record_keeps_only_its_own_tasks_from_their_network() -> None:
    """An address that is none, and a network with a number that VXLAN has not got."""
    odd = replace(network(SHOP), id=NetworkId("odd1"), name="odd", vni=1 << 30)
    broken = endpoint("t8", "a", 8, ready=True)
    given = usual(
        (Kind.NETWORK, "odd1", odd),
        (Kind.ENDPOINT, "t8.shop1", replace(broken, address="10.128.0.x")),
    )
    with pytest.raises(ValueError, match=r"10\.128\.0\.x|VNI"):
        built(given)
    rest, faults = leave_out(given, built)
    assert {key.id for key in faults} == {"odd1", "t8.shop1"}
    assert built(rest) == built(usual())
    assert set(concerned(given, faults)) == {"t8"}


@pytest.mark.parametrize(
    ("value", "takes_ipv6"), [("0", True), ("00", True), ("1", False), ("10", False)]
)
def test_a_container_that_turns_ipv6_off_gets_none_from_the_swarm(
    value: str, takes_ipv6: bool
) -> None:
    own = endpoint("d" * 64, "a", 9, ready=True)
    on = Attachment(network=OverlayId(SHOP), address=ipaddress.ip_address(own.address), mac=own.mac)
    mine = LocalSandbox(id="d" * 64, attachments=(on,), interface="gw0", takes_ipv6=takes_ipv6)
    sysctls = {"net.ipv6.conf.all.disable_ipv6": value}
    template = TaskTemplate(container=ContainerTemplate(image="i", sysctls=sysctls))
    topology = built(
        usual(
            (Kind.NETWORK, SHOP, replace(network(SHOP), subnet_ipv6="fd00:20::/64")),
            (Kind.TASK, "t5", replace(task("t5"), template=template)),
        ),
        local=LocalTopology(sandboxes=(mine,)),
        gateways={"t5": 2, mine.id: 3},
    )
    on_shop = [a for s in topology.sandboxes for a in s.attachments if a.network == OverlayId(SHOP)]
    assert [a.has_ipv6 for a in on_shop] == [takes_ipv6] * 2


@pytest.mark.parametrize("off", [(), (6,), (5, 6)])
def test_ipv6_leads_only_to_the_tasks_that_have_it(off: tuple[int, ...]) -> None:
    ends = [replace(endpoint(f"t{n}", "b", n, ready=True), takes_ipv6=n not in off) for n in (5, 6)]
    topology = built(
        usual(
            (Kind.NETWORK, SHOP, replace(network(SHOP), subnet_ipv6="fd00:20::/64")),
            *((Kind.ENDPOINT, f"{end.task}.shop1", end) for end in ends),
        )
    )
    left = [f"fd00:20::{n}" for n in (5, 6) if n not in off]
    four, six = topology.virtual_ips
    assert (len(four.backends), list(map(str, six.backends))) == (2, left)
    named = {n.name: [str(a) for a in n.addresses if a.version == 6] for n in topology.names}
    assert named["tasks.web"] == left
    assert named["web"] == (["fd00:20::2"] if left else [])
    assert named["web.6.t6"] == ([] if off else ["fd00:20::6"])


def test_a_containers_interfaces_are_worked_out_again_only_with_their_network(monkeypatch) -> None:
    own = endpoint("mine", "a", 9, ready=True)
    on = Attachment(network=OverlayId(SHOP), address=ipaddress.ip_address(own.address), mac=own.mac)
    mine = LocalSandbox(id="mine", attachments=(on,), interface="gw0")
    options: dict[str, Any] = {
        "local": LocalTopology(sandboxes=(mine,)),
        "gateways": {"t5": 2, mine.id: 3},
    }
    dual = Kind.NETWORK, SHOP, replace(network(SHOP), subnet_ipv6="fd00:20::/64")
    memo = Memo()
    for given in usual(), usual(dual), assignment(), usual():
        assert built(given, **options, memo=memo) == built(given, **options)
    monkeypatch.setattr("swarmlet.network.topology.ipv6_of", asked := Mock(return_value=None))
    built(usual(), **options, memo=memo)
    asked.assert_not_called()


def test_a_container_whose_address_a_task_has_got_meanwhile_is_off_that_network() -> None:
    taken = endpoint("t9", "b", 9, ready=True)
    on = Attachment(
        network=OverlayId(SHOP), address=ipaddress.ip_address(taken.address), mac=taken.mac
    )
    mine = LocalSandbox(id="d" * 64, attachments=(on,), interface="gw0")
    topology = built(
        usual((Kind.ENDPOINT, f"t9.{SHOP}", taken)),
        local=LocalTopology(sandboxes=(mine,)),
        gateways={"t5": 2, mine.id: 3},
    )
    assert [s.attachments for s in topology.sandboxes if s.id == mine.id] == [()]
    assert not topology.is_local(on.network, on.address)


def test_a_container_run_by_hand_is_on_the_swarms_network_as_tasks_are() -> None:
    db = replace(
        endpoint("d" * 64, "a", 9, ready=True), service=ServiceId(""), names=("db", "store")
    )
    attachments = tuple(
        Attachment(network=OverlayId(on), address=ipaddress.ip_address(db.address), mac=db.mac)
        for on in (SHOP, "gone")
    )
    mine = LocalSandbox(
        id="d" * 64,
        attachments=(attachments[0], replace(attachments[1], interface="eth1")),
        interface="gw0",
    )
    topology = built(
        usual((Kind.ENDPOINT, f"{mine.id}.{SHOP}", db)),
        local=LocalTopology(sandboxes=(mine,)),
        gateways={"t5": 2, mine.id: 3},
    )
    (sandbox,) = (s for s in topology.sandboxes if s.id == mine.id)
    assert [a.network for a in sandbox.attachments] == [OverlayId(SHOP)], (
        "a network that is gone is left out"
    )
    names = {n.name: [str(a) for a in n.addresses] for n in topology.names}
    assert names["db"] == names["store"] == ["10.128.0.9"]
    (vip,) = topology.virtual_ips
    assert "10.128.0.9" not in map(str, vip.backends)


def test_an_address_of_ipv6_has_the_place_that_the_other_one_has() -> None:
    dual = replace(network(SHOP), subnet_ipv6="fd00:20::/64")
    topology = built(usual((Kind.NETWORK, SHOP, dual)))
    (sandbox,) = topology.sandboxes
    assert [str(a.address_ipv6) for a in sandbox.attachments] == ["fd00:20::5", "None"]
    on_b = [str(e.address) for e in topology.endpoints if e.mac == "02:00:00:00:00:06"]
    assert on_b == ["10.128.0.6", "fd00:20::6"]
    names = {n.name: [str(a) for a in n.addresses] for n in topology.names}
    assert names["web.6.t6"] == ["10.128.0.6", "fd00:20::6"]
    assert names["tasks.web"] == ["10.128.0.5", "fd00:20::5", "10.128.0.6", "fd00:20::6"]
    of_ipv4, of_ipv6 = topology.virtual_ips
    assert names["web"] == [str(of_ipv4.address), str(of_ipv6.address)]
    assert [str(a) for a in of_ipv4.backends] == ["10.128.0.5", "10.128.0.6"]
    assert [str(a) for a in of_ipv6.backends] == ["fd00:20::5", "fd00:20::6"]
    # Its way out, between the host and it alone.
    assert sandbox.gateway is not None
    assert topology.gateway_ipv6 is not None
    assert sandbox.gateway.address_ipv6 in topology.gateway_ipv6
    assert topology.gateway_ipv6.is_private


def test_addresses_of_every_subnet_have_one_of_ipv6_beside_them() -> None:
    wide = replace(network(SHOP), subnet_ipv6="fd00:20::/64", more_subnets=("10.127.255.0/24",))
    first = task("t5")
    endpoint = replace(first.endpoints[1], address="10.127.255.9")
    known = usual(
        (Kind.NETWORK, SHOP, wide), (Kind.TASK, "t5", replace(first, endpoints=(endpoint,)))
    )
    ((attachment,),) = (sandbox.attachments for sandbox in built(known).sandboxes)
    assert attachment.address_ipv6 == ipaddress.IPv6Network("fd00:20::/64")[9 - 256]


def test_the_ports_of_encrypted_networks_stay_the_swarms_while_there_is_one() -> None:
    def ports(encrypted: bool) -> list[int]:
        vault = replace(network(SHOP), encrypted=encrypted)
        listeners = built(usual((Kind.NETWORK, SHOP, vault))).listeners
        return sorted(one.port for one in listeners if one.protocol is Protocol.UDP)

    assert ports(encrypted=False) == [4789, 7947]
    assert ports(encrypted=True) == [4789, 7947, 7948, 7949]


@pytest.mark.parametrize(
    ("hostname", "name"),
    [
        ("rabbit", "rabbit"),
        ("{{.Service.Name}}-{{.Task.Slot}}.{{.Node.Hostname}}", "web-8.b"),
        ("WWW", None),  # the service's alias stays its virtual address
        ('{{index .Service.Labels "a"}}', None),
        ("{{.Node.Platform.OS}}", None),
        ("two words", None),
        ("{{", None),
        ("{{range 10}}{{end}}a", "a"),
        ("{{range 20000}}{{end}}a", None),  # every node would work on it, for each task
    ],
)
def test_a_task_is_found_by_its_host_name(hostname: str, name: str | None) -> None:
    plain = endpoint("t8", "b", 8, ready=False)
    before = built(usual((Kind.ENDPOINT, "t8.shop1", plain)))
    after = built(usual((Kind.ENDPOINT, "t8.shop1", replace(plain, hostname=hostname))))
    added = {n.name: [str(a) for a in n.addresses] for n in set(after.names) - set(before.names)}
    assert added == ({name: ["10.128.0.8"]} if name else {})


def test_an_alias_may_stand_for_the_tasks_of_its_service() -> None:
    network = replace(SERVICE.networks[0], aliases=("peers=tasks.web",))
    topology = built(usual((Kind.SERVICE, "s1", replace(SERVICE, networks=(network,)))))
    found = {name.name: name.addresses for name in topology.names}
    assert found["peers"] == found["tasks.web"] != found["web"]
