"""The host's own settings under /proc/sys/net before we changed them, to be given back.

Sync; works in the namespace of the calling thread.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Container, Mapping
from contextlib import suppress
from pathlib import Path

from overlay import nftables, reservedports, tables
from overlay.desired import FORWARDING, FORWARDING_6
from overlay.forwarding import ACROSS, guard
from overlay.naming import Naming

logger = logging.getLogger(__name__)

PROC_SYS_NET = Path("/proc/sys/net")
ACCEPTS_RA = "ipv6/conf/*/accept_ra"
#: What the kernel sets along with a setting, and would not give back with it.
SET_ALONG = {
    FORWARDING[4]: ("ipv4/conf/*/forwarding", "ipv4/conf/all/accept_redirects"),
    FORWARDING_6: ("ipv6/conf/*/forwarding",),
}

#: That setting of one interface, if a rule can name it. IPv6 forwards on all or on none.
_FORWARDS = r"ipv4/conf/(?!(?:all|default|lo)/)([\w.@+-]+)/forwarding"


class SavedSettings:
    """One file of lines name=value in the daemon's run folder, there while something is changed."""

    def __init__(self, run_dir: Path, naming: Naming | None = None) -> None:
        self._naming = naming or Naming()
        self._path = run_dir / "sysctls"
        self._reserved = run_dir / "reserved-ports"

    def reserve(self, ports: Collection[int]) -> None:
        """Keep Linux from drawing *ports* for the host's programs, until restore()."""
        reservedports.reserve(ports, self._reserved)

    def reserved_by_others(self) -> set[int]:
        return reservedports.reserved_by_others(self._reserved)

    def keep(self, name: str, *, ours: Container[str] = ()) -> None:
        """Remember what *name* is, which is about to be changed, but not for the links *ours*."""
        saved = self._read()
        if name not in saved:
            new = _present(name, ours).items()
            self._write(saved | {key: value for key, value in new if key not in saved})
        if name == FORWARDING_6:
            self.keep_advertised_routes()

    def has_switched(self, version: int) -> bool:
        """Whether it was us who switched on the forwarding of that *version* of IP."""
        return FORWARDING[version] in self._read()

    def routed(self, version: int, ours: Callable[[], Container[str]] = tuple) -> list[str] | None:
        """Return the interfaces that forwarded that *version* of IP before we switched it on.

        None if the host was a router. *ours* gives the links that keep() leaves out.
        """
        switch, before = FORWARDING[version], self._read()
        if switch not in before:
            before = _present(switch, ours())
        if before.get(switch) != "0":
            return None
        on = (name for name, value in before.items() if value == "1")
        found = (re.fullmatch(_FORWARDS, name, re.ASCII) for name in on if version == 4)
        return sorted(one[1] for one in found if one and not self._naming.is_own(one[1]))

    def take_over_guards(self) -> None:
        """Remove the tables that restore() has left, once our own have such rules again.

        They also tell that the host was no router, after `uninstall` has removed our file.
        """
        with suppress(OSError):  # our tables will say what is wrong with nftables
            nft = nftables.open_nft()
            there = nft("list tables\n").splitlines()
            for version, own in (4, self._naming.table), (6, self._naming.table_6):
                if f"table {(table := self._naming.guard_table(version))}" in there:
                    if not self.has_switched(version):
                        self._write(self._read() | {FORWARDING[version]: "0"})
                    if f"chain {ACROSS} " in (nftables.read(nft, own) or ""):
                        nftables.remove(nft, table)

    def restore(self) -> bool:
        """Give the host its own back, once our tables are gone; False if nothing was changed.

        Forwarding stays where another program needs it. A Docker that has found it switched on
        does not look again, and its containers would be cut off. A small table then goes on
        keeping the host's networks apart, until a reboot removes both.
        """
        self.reserve(())
        routed = {v: self.routed(v) for v in FORWARDING if self.has_switched(v)}
        saved = self._read()
        needed = _masqueraded() if saved else set()
        owed = {name: saved.pop(name) for name in [*saved] if name.split("/")[0] in needed}
        for name, value in saved.items():
            with suppress(FileNotFoundError):  # an interface's that is gone
                (PROC_SYS_NET / name).write_text(value)
        for version, links in routed.items():
            self._leave_guard(version, links if FORWARDING[version] in owed else None)
        if any(owed.get(switch) == "0" for switch in FORWARDING.values()):
            self._write(owed)  # or the next swarm would take the host for a router
        else:
            self._path.unlink(missing_ok=True)
        return bool(saved)

    def _leave_guard(self, version: int, routed: list[str] | None) -> None:
        """Leave the table for that *version* of IP, or with None leave none."""
        table = self._naming.guard_table(version)
        try:
            if routed is None:
                nftables.remove(nftables.open_nft(), table)
            else:
                nftables.open_nft()(tables.whole(table, guard(version, self._naming.links, routed)))
                logger.info("forwarding stays on for another program guard=%r", table)
        except OSError as exc:
            logger.warning("guard of forwarding not changed table=%r reason=%s", table, exc)

    def keep_advertised_routes(self) -> None:
        """Let the host's interfaces go on listening to routers, if it forwards IPv6 only for us.

        A host that forwards stops that, and drops its default route, unless accept_ra is 2.
        """
        saved = self._read()
        if saved.get(FORWARDING_6) != "0":
            return
        listening = {name: "1" for name, value in _values(ACCEPTS_RA).items() if value == "1"}
        if listening:
            self._write(saved | listening)
        for name in listening:
            with suppress(FileNotFoundError):  # an interface's that is gone
                (PROC_SYS_NET / name).write_text("2")

    def _read(self) -> dict[str, str]:
        try:
            lines = self._path.read_text().splitlines()
        except FileNotFoundError:
            return {}
        return dict(line.rsplit("=", 1) for line in lines if "=" in line)

    def _write(self, saved: Mapping[str, str]) -> None:
        temporary = self._path.with_suffix(".new")
        temporary.write_text("".join(f"{name}={value}\n" for name, value in saved.items()))
        temporary.rename(self._path)


def _masqueraded() -> set[str]:
    """Which of "ipv4" and "ipv6" the host masquerades, as Docker, Podman and libvirt have it do."""
    found = set()
    with suppress(OSError):  # without nftables it has no such rules
        # Those of iptables are listed as `xt target "MASQUERADE"` by some builds of nft.
        listed = f"\n{nftables.open_nft()('list ruleset').lower()}".split("\ntable ")
        found = {table.partition(" ")[0] for table in listed if "masquerade" in table}
    for family, names in zip(("ip", "ip6"), nftables.LEGACY_TABLES, strict=True):
        if names.exists() and "nat" in names.read_text().split():  # its rules cannot be seen
            found.add(family)
    return {name for name, own in (("ipv4", "ip"), ("ipv6", "ip6")) if found & {own, "inet"}}


def _present(name: str, ours: Container[str]) -> dict[str, str]:
    """That setting and what is set along with it, in the order in which they are given back."""
    found = _values(name, *SET_ALONG.get(name, ()))
    return {key: value for key, value in found.items() if Path(key).parent.name not in ours}


def _values(*patterns: str) -> dict[str, str]:
    found = {}
    for path in (path for pattern in patterns for path in PROC_SYS_NET.glob(pattern)):
        with suppress(FileNotFoundError):  # an interface's that is gone
            found[str(path.relative_to(PROC_SYS_NET))] = path.read_text().strip()
    return found
