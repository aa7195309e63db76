"""What users write in flags: what it means, and that nonsense is a ValueError that says so."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.cli.common import moment
from swarmlet.docker import parsing
from swarmlet.docker.parsing import (
    complete_variable,
    parse_cpus,
    parse_env_file,
    parse_extra_host,
    parse_host,
    parse_mount,
    parse_network,
    parse_publish,
    parse_spread,
    parse_ulimit,
)
from swarmlet.docker.units import parse_size
from swarmlet.util.numerals import parse_duration


@pytest.mark.parametrize(
    ("text", "nanoseconds"),
    [
        ("0", 0),
        ("5s", 5_000_000_000),
        ("+5s", 5_000_000_000),
        ("1m30s", 90_000_000_000),
        ("1.5h", 5_400_000_000_000),
        ("200ms", 200_000_000),
        ("1us2ns", 1002),
    ],
)
def test_durations(text: str, nanoseconds: int) -> None:
    assert parse_duration(text) == nanoseconds


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("100", 100),
        ("4k", 4096),
        (".5k", 512),
        ("2.k", 2048),
        ("64m", 64 << 20),
        ("1.5GiB", 3 << 29),
        ("2GB", 2 << 30),
    ],
)
def test_sizes(text: str, size: int) -> None:
    assert parse_size(text) == size


def test_cpus() -> None:
    assert parse_cpus("0.5") == parse_cpus("1/2") == 500_000_000
    assert parse_cpus("2") == 2_000_000_000


def port(target: int, published: int, **more: Any) -> dict[str, Any]:
    return {
        "TargetPort": target,
        "PublishedPort": published,
        "Protocol": "tcp",
        "PublishMode": "ingress",
        **more,
    }


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("80", [port(80, 0)]),
        ("8080:80", [port(80, 8080)]),
        ("53:53/udp", [port(53, 53, Protocol="udp")]),
        ("127.0.0.1:8080:80", [port(80, 8080, IP="127.0.0.1")]),
        ("[::1]:8080:80", [port(80, 8080, IP="::1")]),
        ("8000-8001:80-81", [port(80, 8000), port(81, 8001)]),
        ("published=8080,target=80,mode=host", [port(80, 8080, PublishMode="host")]),
        ("published=8080,target=80,protocol=TCP,mode=Host", [port(80, 8080, PublishMode="host")]),
        (
            "published=1,target=2,protocol=udp,ip=10.0.0.0/8,iface=eth0",
            [port(2, 1, Protocol="udp", IP="10.0.0.0/8", Interface="eth0")],
        ),
    ],
)
def test_published_ports(text: str, ports: list[dict[str, Any]]) -> None:
    assert parse_publish(text) == ports


@pytest.mark.parametrize(
    ("text", "mount"),
    [
        (
            "type=bind,source=/a,target=/b,readonly,bind-propagation=rslave",
            {
                "Type": "bind",
                "Source": "/a",
                "Target": "/b",
                "ReadOnly": True,
                "BindOptions": {"Propagation": "rslave"},
            },
        ),
        (
            "type=bind,source=/a,target=/b,bind-recursive=disabled,consistency=Cached",
            {
                "Type": "bind",
                "Source": "/a",
                "Target": "/b",
                "BindOptions": {"NonRecursive": True},
                "Consistency": "cached",
            },
        ),
        (
            "type=bind,source=/a,target=/b,ro,bind-recursive=readonly,bind-propagation=rprivate",
            {
                "Type": "bind",
                "Source": "/a",
                "Target": "/b",
                "ReadOnly": True,
                "BindOptions": {"ReadOnlyForceRecursive": True, "Propagation": "rprivate"},
            },
        ),
        (
            "type=tmpfs,dst=/t,tmpfs-size=1m,tmpfs-mode=1777",
            {
                "Type": "tmpfs",
                "Target": "/t",
                "TmpfsOptions": {"SizeBytes": 1 << 20, "Mode": 0o1777},
            },
        ),
        (
            'source=v,target=/v,volume-driver=local,"volume-opt=o=addr=1,rw",volume-opt=type=nfs',
            {
                "Type": "volume",
                "Source": "v",
                "Target": "/v",
                "VolumeOptions": {
                    "DriverConfig": {
                        "Name": "local",
                        "Options": {"o": "addr=1,rw", "type": "nfs"},
                    }
                },
            },
        ),
    ],
)
def test_mounts(text: str, mount: dict[str, Any]) -> None:
    assert parse_mount(text) == mount


def test_the_rest() -> None:
    assert parse_network("shop") == {"Target": "shop"}
    assert parse_network("name=shop,alias=a,alias=b") == {"Target": "shop", "Aliases": ["a", "b"]}
    assert parse_host("db:10.0.0.5") == "10.0.0.5 db"
    assert parse_host("db:fe80::1") == "fe80::1 db"
    assert parse_host("db=[fe80::1]") == "fe80::1 db"
    assert parse_extra_host("db=1.2.3.4") == parse_extra_host("db:1.2.3.4") == "db:1.2.3.4"
    assert parse_extra_host("db=::1") == parse_extra_host("db:::1") == "db:::1"
    assert parse_ulimit("nofile=1:2") == {"Name": "nofile", "Soft": 1, "Hard": 2}
    assert parse_ulimit("nproc=5") == {"Name": "nproc", "Soft": 5, "Hard": 5}
    assert parse_spread("spread=node.labels.zone") == {
        "Spread": {"SpreadDescriptor": "node.labels.zone"}
    }


def test_moments_are_ages_or_times() -> None:
    assert moment("") is None
    assert moment("0") == "0"  # all that was ever written, where 0s is now
    assert moment("2026-12-19T17:00:00Z") == "2026-12-19T17:00:00Z"
    assert float(moment("0s") or 0) > 0
    assert time.time() + 3600 <= float(moment("-61m") or 0)


def test_a_moment_without_a_zone_is_the_users_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "EST5")
    time.tzset()
    try:
        assert moment("1970-01-01T00:00:01") == "18001.000000"
        assert moment("1970-01-01") == "18000.000000"
    finally:
        monkeypatch.undo()
        time.tzset()


def test_variables_come_from_files_and_from_here() -> None:
    here = {"HOME": "/root"}
    assert complete_variable("A=b=c", here) == "A=b=c"
    assert complete_variable("HOME", here) == "HOME=/root"
    assert complete_variable("NONE", here) == "NONE"
    lines = ["# comment", "", " A=1 \n", "HOME", "B=two words"]
    assert parse_env_file(lines, here) == ["A=1 ", "HOME=/root", "B=two words"]
    with pytest.raises(ValueError, match=r"line 2: .* names no variable"):
        parse_env_file(["A=1", "=x"], here)


PARSERS: list[Callable[[str], Any]] = [
    parse_duration,
    parse_size,
    parse_cpus,
    parse_publish,
    parse_mount,
    parse_network,
    parse_host,
    parse_extra_host,
    parse_ulimit,
    parse_spread,
    parsing.parse_pair,
]


@given(st.sampled_from(PARSERS), st.text("0123456789=,:.-/\"'abkmstype ²٣", max_size=20))
def test_any_text_is_a_value_or_a_value_error(parse: Callable[[str], Any], text: str) -> None:
    try:
        parse(text)
    except ValueError as exc:
        message = str(exc)
    else:
        return
    assert message


@given(st.integers(0, 10**15))
def test_every_count_of_nanoseconds_can_be_written(nanoseconds: int) -> None:
    assert parse_duration(f"{nanoseconds}ns") == nanoseconds


@pytest.mark.parametrize(
    ("long", "short"),
    [
        ("target=80", "80"),
        ("target=80,ip=127.0.0.1", "127.0.0.1::80"),
        ("published=8080-8081,target=80-81,protocol=udp", "8080-8081:80-81/udp"),
    ],
)
def test_a_containers_port_in_the_long_form(long: str, short: str) -> None:
    assert parsing.parse_binding(long) == parsing.parse_binding(short)


def test_blanks_around_an_alias_are_no_part_of_it() -> None:
    text = "name=yard , alias= web"
    assert parsing.parse_endpoint(text) == ("yard", {"Aliases": ["web"]})
    assert parse_network(text) == {"Target": "yard", "Aliases": ["web"]}
