"""Which of the kernel's limits are raised. tests/test_machine.py shows what for."""

from __future__ import annotations

import pytest

from swarmlet.network import sysctls

ARP, INOTIFY = "net/ipv4/neigh/default/gc_thresh", "fs/inotify/max_user_instances"
CONNECTIONS = "net/netfilter/nf_conntrack_max"
#: A Raspberry Pi with 1 GB, and without IPv6.
STOCK = {f"{ARP}2": 512, f"{ARP}3": 1024, sysctls.BACKLOG: 1000, INOTIFY: 128}
STOCK |= {sysctls.BUCKETS: 7680, CONNECTIONS: 7680}


@pytest.fixture
def raised(tmp_path, monkeypatch):
    monkeypatch.setattr(sysctls, "memory_bytes", lambda: 1 << 30)

    def among(values):
        for name, value in values.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{value}\n")
        sysctls.make_room(tmp_path)
        after = {name: int((tmp_path / name).read_text()) for name in values}
        return dict(after.items() - values.items())

    return among


def test_defaults_are_raised(raised):
    assert raised(STOCK) == {
        f"{ARP}2": 16_384,
        f"{ARP}3": 32_768,
        sysctls.BACKLOG: 8192,
        INOTIFY: 8192,
        sysctls.BUCKETS: 65_536,
        CONNECTIONS: 65_536,
    }


def test_a_table_that_somebody_has_sized_stays(raised):
    chosen = {f"{ARP}3": 2048, INOTIFY: 100, CONNECTIONS: 500_000}
    assert raised(STOCK | chosen).keys() == {sysctls.BACKLOG}


def test_a_large_host_keeps_its_room_for_connections(raised):
    assert CONNECTIONS not in raised(STOCK | {sysctls.BUCKETS: 262_144, CONNECTIONS: 262_144})


def test_a_daemon_in_a_container_leaves_the_machine_alone(raised):
    assert raised({INOTIFY: 128, sysctls.BUCKETS: 7680, CONNECTIONS: 7680}) == {}
