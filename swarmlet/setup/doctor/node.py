"""What is known of the daemon that runs here, and of the networks that it has made."""

from __future__ import annotations

import socket
from contextlib import closing, suppress
from pathlib import Path

from overlay import netlink, netns
from overlay.naming import VXLAN, holds_bridge
from overlay.rtnetlink import NetlinkSocket
from swarmlet.api.client import Client, ClientError
from swarmlet.setup.doctor.findings import NOT_TRIED
from swarmlet.util.records import dataclass

#: For an answer. The daemon itself waits a few for a leader that is away.
ANSWER_SECONDS = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Daemon:
    """What it says of itself; where none runs, nothing."""

    silence: str | None = None  # why it has said nothing, although it is there
    in_swarm: bool = False
    address: str = ""  # by which other nodes reach it
    data_path_port: int | None = None  # of its swarm: only a manager tells
    warnings: tuple[str, ...] = ()  # about the addresses of its networks
    encrypts: bool = True  # its swarm does, or a new one would
    encryption_fault: str = ""


def ask(run_dir: Path) -> Daemon:
    path = str(run_dir / "swarmlet.sock")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except PermissionError:
            return Daemon(silence=NOT_TRIED)
        except BlockingIOError:
            return Daemon(silence="it accepts no connections")
        except OSError:
            return Daemon()
    with closing(Client(path, seconds=ANSWER_SECONDS)) as client:
        try:
            swarm = client.get("/info")["Swarm"]
        except ClientError as error:
            return Daemon(silence=str(error).partition(";")[0])  # its advice is for other commands
        networks = []
        with suppress(ClientError):
            networks = client.get("/networks")
        encryption = {}
        with suppress(ClientError):
            encryption = client.get("/swarmlet/encryption")
    return Daemon(
        in_swarm=swarm["LocalNodeState"] != "inactive",
        encrypts=bool(encryption.get("Ports")) or swarm["LocalNodeState"] != "active",
        encryption_fault=encryption.get("Error", ""),
        address=swarm.get("NodeAddr") or "",
        data_path_port=(swarm.get("Cluster") or {}).get("DataPathPort"),
        warnings=tuple(text for network in networks for text in network.get("Warnings") or ()),
    )


def vxlan_port(run_dir: Path) -> int | None:
    """The UDP port that this node's overlay networks have open, if it has any.

    They outlive the daemon, and a node of a swarm may have none. Raises OSError without the right
    to look.
    """
    folder = run_dir / "netns"
    for name, is_namespace in netns.listing(folder).items():
        if is_namespace and holds_bridge(name):
            with suppress(FileNotFoundError):  # removed meanwhile
                link = netns.run_in_netns(folder / name, _links).get(VXLAN)
                if link and link.vxlan and link.settings.up:
                    return link.vxlan.port
    return None


def _links() -> dict[str, netlink.Link]:
    with NetlinkSocket() as sock:
        return netlink.read_links(sock, "")
