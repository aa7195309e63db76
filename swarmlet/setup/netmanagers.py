"""Programs that manage the host's network, and how each is told to leave our interfaces alone.

One that takes them removes their addresses, asks containers for a lease, and may send the host's
default route there. Where a file of our own can say so, `install` writes it. A program that has
only the administrator's file is named, with the line to add.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

from swarmlet.files.textfiles import decode
from swarmlet.util.records import dataclass

ETC, RUN = Path("/etc"), Path("/run")
PREFIX = "swl-"
#: One of each kind that stays in the host's namespace (overlay/naming.py).
LINKS = tuple(PREFIX + kind for kind in ("gw", "ingress", "detour", "n012345678"))
HEADING = "# Written by `swarmlet install`; `swarmlet uninstall` removes it.\n"
#: What connman ignores until its file has a list.
CONNMAN_IGNORES = "vmnet,vboxnet,virbr,ifb,ve-,vb-"


@dataclass(frozen=True, slots=True, kw_only=True)
class DropIn:
    """Our file for one program, and where that program notes which interfaces it has taken."""

    service: str
    file: str  # below ETC
    settings: str
    notes: str  # below RUN: a directory with a file for each interface's index
    taken: str  # a pattern for a line there

    @property
    def path(self) -> Path:
        return ETC / self.file

    @property
    def text(self) -> str:
        return HEADING + self.settings

    def is_written(self) -> bool:
        """Whether the file is there and ours. Without the heading it is the administrator's."""
        return text_of(self.path).startswith(HEADING)

    def links_taken(self) -> list[str]:
        return [
            name
            for index, name in socket.if_nameindex()
            if name.startswith(PREFIX) and _found(self.taken, RUN / self.notes / str(index))
        ]


DROP_INS = (
    DropIn(
        service="systemd-networkd",
        file="systemd/network/00-swarmlet.network",  # the first file that matches counts
        settings=f"[Match]\nName={PREFIX}*\n\n[Link]\nUnmanaged=yes\n",
        notes="systemd/netif/links",
        taken="ADMIN_STATE=(configuring|configured|failed)",
    ),
    DropIn(
        service="NetworkManager",
        file="NetworkManager/conf.d/swarmlet.conf",
        # Not `unmanaged-devices`: that is one list, which another file may replace.
        settings=f"[device-swarmlet]\nmatch-device=interface-name:{PREFIX}*\nmanaged=0\n",
        notes="NetworkManager/devices",
        taken="managed=true",
    ),
)


def conflicts() -> Iterator[tuple[str, str]]:
    """For each program that takes our interfaces: that in words, and what to do."""
    for one in DROP_INS:
        if taken := one.links_taken():
            first = "" if one.is_written() else "run `swarmlet install` again, then "
            yield f"{one.service} manages {', '.join(taken)}", f"{first}reboot"
    for service, change in (("dhcpcd", _change_for_dhcpcd()), ("connman", _change_for_connman())):
        if change:
            yield (
                f"{service} takes the interfaces {PREFIX}*, and may route the host's traffic there",
                f"{change}, then reboot",
            )


def _change_for_dhcpcd() -> str:
    # One that was started for a single interface, as by ifupdown, has that in the file's name.
    if not any(text_of(RUN / name) for name in ("dhcpcd/pid", "dhcpcd.pid")):
        return ""
    file = ETC / "dhcpcd.conf"

    def matching(option: str, *, default: str) -> set[str]:
        patterns = " ".join(_found(rf"{option}[ \t]+([^#\n]*)", file)) or default
        words = patterns.replace(",", " ").split()
        return {link for link in LINKS for word in words if fnmatchcase(link, word)}

    if matching("allowinterfaces", default="*") <= matching("denyinterfaces", default=""):
        return ""
    return f"put `denyinterfaces {PREFIX}*` at the top of {file}"


def _change_for_connman() -> str:
    if not os.path.exists(RUN / "connman/resolv.conf"):  # it writes that at its start
        return ""
    file, option = ETC / "connman/main.conf", "NetworkInterfaceBlacklist"
    *_, listed = CONNMAN_IGNORES, *_found(rf"{option}[ \t]*=(.*)", file)
    ignored = tuple(listed.replace(",", " ").split())
    if all(link.startswith(ignored) for link in LINKS):
        return ""
    return f"set `{option}={','.join((*ignored, PREFIX))}` under [General] in {file}"


def _found(pattern: str, file: Path) -> list[str]:
    """What matches *pattern* at the beginning of a line."""
    return re.findall(rf"^[ \t]*{pattern}", text_of(file), re.MULTILINE)


def text_of(file: Path) -> str:
    """What can be read of a file of settings; "" if it is missing."""
    try:
        return decode(file.read_bytes(), "replace")
    except OSError, ValueError:
        return ""
