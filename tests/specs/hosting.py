"""What a node makes of a task: the container, its plan and its filter. Pure, but for libseccomp."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.agent import taskconfig
from swarmlet.agent.templates import Place, fill_in
from swarmlet.cluster.session import TaskAssignment
from swarmlet.engine.hostfiles import HostFiles
from swarmlet.images.config import ImageConfig
from swarmlet.runtime.seccomp import Filters
from swarmlet.runtime.spec import ContainerSpec
from tests.runtime.recorder import UNIFIED, make

HOST = replace(UNIFIED, landlock=6, apparmor=True)
IMAGE = ImageConfig(architecture="amd64", entrypoint=("sh",))


def build(task: TaskAssignment) -> ContainerSpec:
    """Make all that a node computes of *task* before it asks its kernel."""
    files = task.template.container
    host = taskconfig.Host(
        node="n1",
        node_name="n1",
        volumes="/volumes",
        netns="/run/netns/x",
        resolver="127.0.0.11",
        files=HostFiles(),
        address="10.0.0.9",
        payloads={reference.id: b"a" for reference in (*files.secrets, *files.configs)},
    )
    task = fill_in(task, Place("n1", "n1", "x86_64"))
    spec = taskconfig.build(task, taskconfig.configure(task, IMAGE, host), ("/layer",), host)
    plan(spec)
    return spec


def plan(spec: ContainerSpec) -> None:
    make(spec, HOST)
    Filters(HOST).program(spec.seccomp, spec.process.capabilities.bounding)
