"""A container's /etc/hosts, and what its resolv.conf takes over from its host's."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from swarmlet.engine.hostfiles import resolv_conf
from swarmlet.engine.records import ContainerConfig
from swarmlet.engine.spec import hosts_text

HOST = """\
# Generated
domain old.lan
search shop.lan example.com  # the last one counts
nameserver 10.0.0.1
nameserver 10.0.0.2
options edns0 trust-ad
"""


def test_where_nothing_is_asked_for_the_hosts_words_count() -> None:
    text = resolv_conf(HOST, search=(), options=())
    assert text.splitlines() == [
        "nameserver 10.0.0.1",
        "nameserver 10.0.0.2",
        "search shop.lan example.com",
        "options edns0 trust-ad",
    ]


def test_our_resolver_is_asked_for_names_without_a_dot_before_a_domain_is_added() -> None:
    text = resolv_conf(HOST, resolver="127.0.0.11", search=(), options=())
    assert text.splitlines() == [
        "nameserver 127.0.0.11",
        "search shop.lan example.com",
        "options edns0 trust-ad ndots:0",
    ]


def test_options_of_the_host_do_not_send_names_of_services_elsewhere() -> None:
    host = "nameserver 10.0.0.1\nsearch a.b\noptions ndots:5 rotate timeout:1 no-tld-query\n"
    text = resolv_conf(host, resolver="127.0.0.11", search=(), options=())
    assert text.splitlines()[-1] == "options timeout:1 ndots:0"
    assert "ndots:5 rotate" in resolv_conf(host, search=(), options=())


def test_what_is_asked_for_takes_the_place_of_the_hosts() -> None:
    asked = resolv_conf(HOST, servers=["9.9.9.9"], search=["a.b"], options=["ndots:2"])
    assert asked.splitlines() == ["nameserver 9.9.9.9", "search a.b", "options ndots:2"]
    assert "search" not in resolv_conf(HOST, search=["."], options=())
    assert resolv_conf("", search=(), options=()) == ""


@pytest.mark.parametrize(
    ("disabled", "addresses"), [("0", ["127.0.0.1", "::1"]), ("1", ["127.0.0.1"])]
)
def test_localhost_has_no_ipv6_where_that_is_turned_off(
    disabled: str, addresses: list[str]
) -> None:
    config = ContainerConfig(image="a", sysctls={"net.ipv6.conf.all.disable_ipv6": disabled})
    lines = map(str.split, hosts_text(config, "web", Mock(addresses=())).splitlines())
    assert [address for address, *names in lines if "localhost" in names] == addresses


def test_remarks_of_the_host_are_not_servers_or_domains():
    host = "nameserver 10.0.0.1 ; by DHCP\nnameserver 10.0.0.2 spare\nsearch lan ;old\n"
    text = resolv_conf(host, search=(), options=())
    assert text == "nameserver 10.0.0.1\nnameserver 10.0.0.2\nsearch lan\n"


def test_other_lines_of_the_host_are_copied():
    host = "sortlist 10.1.0.0/255.255.0.0 10.2.0.0 # near\n\n# sortlist 10.3.0.0\n"
    text = resolv_conf(host, servers=["10.0.0.1"], search=(), options=())
    assert text == "nameserver 10.0.0.1\nsortlist 10.1.0.0/255.255.0.0 10.2.0.0\n"
