"""`swarmlet version | info | system dial-stdio`."""

from __future__ import annotations

import os

from swarmlet import VERSION
from swarmlet.cli.app import DEFAULT_HOST, App, emit
from swarmlet.cli.common import document_format_option
from swarmlet.cli.declare import command, pass_app
from swarmlet.cli.output import facts, human_memory, show_documents
lazy from swarmlet.cli.attach import Duplex
lazy from swarmlet.model import ARCHITECTURES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


@command()
@document_format_option
@pass_app
def version(app: App, format_: str) -> None:
    """Show the versions of client and daemon.

    swarmlet version
    """
    if not format_:
        emit(f"Client: swarmlet {VERSION}")
    server = app.client.get("/version")
    # The last component is swarmlet itself; a daemon of version 0.1 has no other.
    own = server["Components"][-1]
    server["Version"] = own["Version"]
    if format_:
        machine = os.uname().machine
        client = {"Version": VERSION, **{key: server[key] for key in ("ApiVersion", "Os")}}
        client["Arch"] = ARCHITECTURES.get(machine, machine) if app.is_remote else server["Arch"]
        show_documents([{"Client": client, "Server": server}], format_)
        return
    emit(f"Daemon: swarmlet {server['Version']}")
    emit(f"  API:    {server['ApiVersion']} (Docker Engine API, from {server['MinAPIVersion']})")
    emit(f"  System: {server['Os']}/{server['Arch']}, kernel {server['KernelVersion']}")
    emit(f"  Python: {own['Details']['Python']}")


@command()
@document_format_option
@pass_app
def info(app: App, format_: str) -> None:
    """Show this node and its swarm.

    swarmlet info --format '{{.Swarm.NodeID}}'
    """
    document = app.client.get("/info")
    if own := document.get("Swarmlet"):  # a daemon of version 0.1 has only its own version
        document["ServerVersion"] = own["Version"]
    if format_:
        show_documents([document], format_)
        return
    for line in facts(_info_rows(document)):
        emit(line)


@command()
@pass_app
def dial_stdio(app: App) -> None:
    """Connect standard input and output with the API's socket, for clients over ssh.

    docker -H ssh://root@10.0.0.5 ps
    """
    if not app.has_flags:  # a client wants this machine, whichever context its account uses
        app = App(os.environ.get("SWARMLET_HOST") or DEFAULT_HOST)
    # Without a terminal sshd sends no signal when its client has gone.
    Duplex(app.client.connect(), b"", framed=False, stdin=True, keys=None, ends_unheard=True).run()


def _info_rows(document: Mapping[str, Any]) -> list[tuple[str, str]]:
    swarm = document["Swarm"]
    cluster = swarm.get("Cluster") or {}
    is_manager = swarm["ControlAvailable"] or swarm["LocalNodeState"] == "locked"
    role = "manager" if is_manager else "worker"
    if swarm.get("Witness"):
        role += " (witness)"
    is_in = swarm["LocalNodeState"] != "inactive"
    managers = ", ".join(manager["Addr"] for manager in swarm.get("RemoteManagers") or ())
    counts = f"{swarm['Nodes']} ({swarm['Managers']} managers)" if swarm.get("Nodes") else ""
    return [
        ("Name", document["Name"]),
        ("Version", document["ServerVersion"]),
        ("Swarm", swarm["LocalNodeState"]),
        ("Node", swarm["NodeID"]),
        ("Role", role if is_in else ""),
        ("Address", swarm["NodeAddr"]),
        ("Managers", managers),
        ("Nodes", counts),
        ("Cluster", cluster.get("ID", "")),
        ("Error", swarm["Error"]),
        ("Containers", f"{document['Containers']} ({document['ContainersRunning']} running)"),
        ("Images", str(document["Images"])),
        ("System", f"{document['OperatingSystem']}, kernel {document['KernelVersion']}"),
        ("Cgroups", f"v{document['CgroupVersion']}"),
        ("CPUs", str(document["NCPU"])),
        ("Memory", human_memory(document["MemTotal"])),
        ("State directory", document["DockerRootDir"]),
        *(("Warning", text.removeprefix("WARNING: ")) for text in document.get("Warnings") or ()),
    ]
