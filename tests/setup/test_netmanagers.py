"""Programs, tables and cards of the host that cost packets: what install does and doctor says."""

from __future__ import annotations

import fnmatch
import socket
from pathlib import Path

import pytest

from overlay.naming import Naming
from swarmlet.setup import install, netmanagers, uninstall
from swarmlet.setup.doctor import Status, traffic

NETWORKD, NETWORK_MANAGER = netmanagers.DROP_INS


@pytest.fixture(autouse=True)
def _own_folders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(netmanagers, "ETC", Path("etc"))
    monkeypatch.setattr(netmanagers, "RUN", Path("run"))
    monkeypatch.setattr(traffic, "PROC", Path("proc"))
    monkeypatch.setattr(traffic, "INTERFACES", Path("net"))


def write(path: str | Path, text: str = "") -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def problems() -> str:
    found = (one for one in traffic.examine("network") if one.status is not Status.FOUND)
    return "\n".join(f"{one.detail}: {one.fix}" for one in found)


def test_the_interfaces_are_those_that_the_daemon_makes() -> None:
    ours = Naming()
    assert {ours.gateway_link, ours.ingress_link, ours.nat_tunnel_link} < set(netmanagers.LINKS)
    assert fnmatch.filter(netmanagers.LINKS, ours.internal_links)


def test_a_drop_in_is_written_once_and_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []

    def systemctl(*words: str) -> None:
        calls.append(words)
        raise install.InstallError("not active")

    monkeypatch.setattr(install, "systemctl", systemctl)
    NETWORKD.path.parent.mkdir(parents=True)
    for _ in range(2):
        install.reserve_interfaces(print)
    assert calls == [("reload", "systemd-networkd")]
    assert NETWORKD.path.stat().st_mode & 0o777 == 0o644, "networkd is not root"
    assert not NETWORK_MANAGER.path.parent.exists()
    write(NETWORK_MANAGER.path, "# the administrator's")
    install.reserve_interfaces(print)
    uninstall.remove_drop_ins(print)
    assert not NETWORKD.path.exists()
    assert NETWORK_MANAGER.path.read_text() == "# the administrator's"


def test_interfaces_that_were_taken_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "if_nameindex", lambda: [(2, "eth0"), (3, "swl-gw")])
    write("run/systemd/netif/links/2", "ADMIN_STATE=configured\n")
    write("run/systemd/netif/links/3", "ADMIN_STATE=unmanaged\n")
    assert not problems()
    write("run/systemd/netif/links/3", "ADMIN_STATE=configuring\n")
    write("run/NetworkManager/devices/3", "[device]\nmanaged=true\n")
    assert problems().count("manages swl-gw: run `swarmlet install`") == 2


@pytest.mark.parametrize(
    ("settings", "takes"),
    [
        ("duid\n#denyinterfaces swl-*\n", True),
        ("denyinterfaces veth* swl-gw\n", True),
        ("denyinterfaces wlan0\ndenyinterfaces veth*,swl-*\n", False),
        ("allowinterfaces eth0 wlan*\n", False),
    ],
)
def test_a_dhcpcd_for_all_interfaces_is_named(settings: str, takes: bool) -> None:
    write("etc/dhcpcd.conf", settings)
    write("run/dhcpcd/eth0-4.pid", "7")
    assert not problems()
    write("run/dhcpcd/pid", "8")
    said: list[str] = []
    install.reserve_interfaces(said.append)
    assert ("denyinterfaces swl-*" in problems()) == bool(said) == takes


def test_the_line_for_connman_keeps_what_it_ignored_before() -> None:
    write("run/connman/resolv.conf")
    assert "ve-,vb-,swl-`" in problems()
    write("etc/connman/main.conf", "[General]\nNetworkInterfaceBlacklist = usb,veth\n")
    assert "=usb,veth,swl-`" in problems()
    write("etc/connman/main.conf", "[General]\n" + problems().split("`")[1])
    assert not problems()


def test_tables_that_are_nearly_full_are_named() -> None:
    write("proc/sys/net/netfilter/nf_conntrack_max", "1000\n")
    write("proc/sys/net/netfilter/nf_conntrack_count", "799\n")
    write("proc/sys/net/ipv4/neigh/default/gc_thresh3", "1024\n")
    write("proc/net/stat/arp_cache", "entries forced_gc_runs\n3f0 0\n3f0 0\n")  # permanent ones
    assert not problems()
    write("proc/sys/net/netfilter/nf_conntrack_count", "800\n")
    write("proc/net/stat/arp_cache", "entries forced_gc_runs\n3f0 0\n3f0 a\n")
    assert "800 of 1,000" in problems()
    assert "1,008 of 1,024" in problems()


@pytest.mark.parametrize(("driver", "is_named"), [("vmxnet3", True), ("e1000", False)])
def test_a_card_that_may_break_vxlan_is_named(driver: str, is_named: bool) -> None:
    for name in ("lo", "gone0"):  # loopback always offloads
        Path(f"net/{name}/device").mkdir(parents=True)
        write(driver)
        Path(f"net/{name}/device/driver").symlink_to(Path(driver).absolute())
    assert ("ethtool -K lo tx off" in problems()) == is_named
    assert "gone0" not in problems()
