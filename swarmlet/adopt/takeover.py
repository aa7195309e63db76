"""Carries out a plan: prepares swarmlet, stops Docker's containers, copies their files, and starts.

All that can be done while Docker's containers run comes first, so that the stop is short.
"""

from __future__ import annotations

import base64
import json
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Any

from swarmlet.adopt.containers import ADDED, MODIFIED, changed_paths
from swarmlet.adopt.health import container_fault, wait_until, wait_until_healthy, was_well
from swarmlet.adopt.inventory import AdoptError, Document
from swarmlet.adopt.journal import STOP_SECONDS, Journal, update_spec
from swarmlet.adopt.plan import Plan, Volume
from swarmlet.adopt.projects import COMPOSE_PROJECT, is_running, labels_of, name_of
from swarmlet.client.sync import Client
from swarmlet.stack.sidecars import references

TAR = "tar", "--create", "--format=posix", "--numeric-owner", "--acls", "--xattrs", "--sparse"
TAR_OPTIONS = "--xattrs-include=*", "--warning=no-file-ignored"  # the latter is about sockets
PIECE_BYTES = 1 << 20
#: In the mode of a file, as Go has it.
GO_DIRECTORY = 1 << 31
COMPOSE_SERVICE, DEPENDS_ON = "com.docker.compose.service", "com.docker.compose.depends_on"


class Takeover:
    """*timeout* is the seconds that the project has for becoming healthy."""

    def __init__(
        self,
        plan: Plan,
        journal: Journal,
        docker: Client,
        swarmlet: Client,
        *,
        say: Callable[[str], None],
        timeout: float,
    ) -> None:
        self._plan, self._journal = plan, journal
        self._docker, self._swarmlet = docker, swarmlet
        self._say, self._timeout = say, timeout
        self._entry: Document = {"Names": plan.project.names, "Steps": []}
        self._entry |= {"HasRun": False, "IsDone": False}
        # Compose has started them in the order of their dependencies.
        running = filter(is_running, plan.project.containers)
        self._running = sorted(running, key=partial(_start_order, plan))

    def run(self) -> float:
        """Return the seconds for which nothing ran. If it raises, the journal has what to undo."""
        self._journal.projects[self._plan.project.name] = self._entry
        self._prepare()
        stopped_at = time.monotonic()
        self._stop_docker()
        for name, volume in self._plan.volumes.items():
            self._copy_volume(name, volume)
        for container in self._plan.project.containers:
            self._create_container(container)
        self._start()
        seconds = time.monotonic() - stopped_at
        self._say("checking health")
        wait_until_healthy(self._swarmlet, self._plan, self._timeout)
        self._entry["IsDone"] = True
        self._journal.save()
        return seconds

    def _undo_by(self, *step: Any) -> None:
        self._entry["Steps"].append(list(step))
        self._journal.save()

    def _prepare(self) -> None:
        plan, client = self._plan, self._swarmlet
        for name, id_ in plan.images.items():
            self._copy_image(name, id_)
        secrets = {
            name: {**body, "Data": base64.b64encode(Path(file).read_bytes()).decode()}
            for name, (body, file) in plan.secrets.items()
        }
        bodies = {"networks": plan.networks, "secrets": secrets, "configs": plan.configs}
        for kind, named in bodies.items():
            for name, body in named.items():
                self._undo_by("remove", f"/{kind}/{name}")
                client.post(f"/{kind}/create", body)
        for name, volume in plan.volumes.items():
            self._undo_by("remove_volume", name, bool(volume.source))
            client.post("/volumes/create", volume.body)

    def _copy_image(self, name: str, id_: str) -> None:
        if all(image["Id"] != id_ for image in self._plan.swarmlet.images):
            self._say(f"copying image {name}")
            archive = self._docker.stream("GET", f"/images/{id_}/get")
            answer = b"".join(self._swarmlet.stream("POST", "/images/load", pieces=archive))
            last = json.loads(answer.splitlines()[-1])
            if "error" in last:
                raise AdoptError(f"image {name} was not copied: {last['error']}")
            id_ = last["stream"].split()[-1]  # a Docker with containerd's store has other IDs
        repository, _, tag = name.rpartition(":")
        self._swarmlet.post(f"/images/{id_}/tag", repo=repository, tag=tag)

    def _stop_docker(self) -> None:
        self._say("stopping Docker's containers")
        docker, project = self._docker, self._plan.project
        for container in reversed(self._running):
            self._undo_by("start", container["Id"])
            docker.post(f"/containers/{container['Id']}/stop")
        if project.tasks:
            self._drain()

    def _drain(self) -> None:
        node = self._plan.docker.node
        self._undo_by("restore_availability", node["ID"], node["Spec"]["Availability"])
        path = f"/nodes/{node['ID']}"
        update_spec(self._docker, path, lambda spec: {**spec, "Availability": "drain"})

        def what_runs() -> str:
            filters = {"label": {"com.docker.swarm.task.id": True}}
            running = self._docker.get("/containers/json", filters=filters)
            return f"Docker still runs {running[0]['Names'][0][1:]}" if running else ""

        wait_until(what_runs, STOP_SECONDS)

    def _copy_volume(self, name: str, volume: Volume) -> None:
        if volume.source:
            self._say(f"copying volume {name}")
            self._put(f"/swarmlet/volumes/{name}/archive", _archive_of(volume.source))

    def _create_container(self, container: Document) -> None:
        name, old = name_of(container), f"/containers/{container['Id']}"
        # Otherwise Docker would start it again after a reboot, beside the new one.
        if (policy := container["HostConfig"]["RestartPolicy"])["Name"] not in ("", "no"):
            self._undo_by("restore_policy", container["Id"], policy)
            self._docker.post(f"{old}/update", {"RestartPolicy": {"Name": "no"}})
        self._undo_by("remove_container", name)
        self._swarmlet.post("/containers/create", self._plan.containers[name], name=name)
        changes = self._docker.get(f"{old}/changes") or ()
        added = changed_paths(container, changes, ADDED)
        # A directory that is only modified would be sent with all that the image has in it.
        modified = changed_paths(container, changes, MODIFIED)
        for path in *added, *(one for one in modified if not self._is_directory(old, one)):
            archive = self._docker.stream("GET", f"{old}/archive", query={"path": path})
            self._put(f"/containers/{name}/archive", archive, path=str(PurePosixPath(path).parent))

    def _is_directory(self, container: str, path: str) -> bool:
        stat = self._docker.head(f"{container}/archive", path=path)["x-docker-container-path-stat"]
        return bool(json.loads(base64.b64decode(stat))["mode"] & GO_DIRECTORY)

    def _put(self, target: str, archive: Iterable[bytes], **query: str) -> None:
        b"".join(self._swarmlet.stream("PUT", target, pieces=archive, query=query))

    def _start(self) -> None:
        self._say("starting in swarmlet")
        plan, client = self._plan, self._swarmlet
        self._entry["HasRun"] = True
        self._journal.save()
        if plan.node_labels:
            self._label_node()
        for name, spec in plan.services.items():
            self._put_service(name, spec)
        for container in self._running:
            for other in filter(was_well, _awaited_by(container, self._running)):
                wait_until(partial(self._fault_of, other), self._timeout)
            client.post(f"/containers/{name_of(container)}/start")

    def _fault_of(self, old: Document) -> str:
        return container_fault(old, self._swarmlet.get(f"/containers/{name_of(old)}/json")["State"])

    def _label_node(self) -> None:
        node = self._plan.swarmlet.node
        before = node["Spec"].get("Labels") or {}
        for name, spec in self._plan.services.items():
            if "Global" in spec["Mode"]:  # its task here ends with the label
                self._undo_by("wait_for_tasks", name)
        self._undo_by("restore_labels", node["ID"], before)
        labels = {**self._plan.node_labels, **before}
        update_spec(self._swarmlet, f"/nodes/{node['ID']}", lambda spec: {**spec, "Labels": labels})

    def _put_service(self, name: str, spec: Document) -> None:
        client = self._swarmlet
        if (before := self._plan.swarmlet.services.get(name)) is not None:
            placement = before["Spec"]["TaskTemplate"].get("Placement")
            self._undo_by("restore_service", name, before["Spec"]["Mode"], placement)
            # The replicas that it gets here have already run that way under Docker.
            update_spec(client, f"/services/{name}", lambda _: spec, checkData="false")
            return
        for kind, reference in references(spec):
            row = client.get(f"/{kind.lower()}s/{reference[f'{kind}Name']}")
            reference[f"{kind}ID"] = row["ID"]
        self._undo_by("remove_service", name)
        # A registry may have a newer image under that tag than the one that Docker ran.
        answer = client.post("/services/create", spec, queryRegistry="false", checkData="false")
        for warning in answer.get("Warnings") or ():
            self._say(warning)


def _start_order(plan: Plan, container: Document) -> tuple[bool, str]:
    """One that joins the network of another comes after it, whenever that was last restarted."""
    mode = plan.containers[name_of(container)]["HostConfig"]["NetworkMode"]
    return mode.startswith("container:"), container["State"]["StartedAt"]


def _awaited_by(container: Document, in_order: list[Document]) -> Iterator[Document]:
    """The containers that are started earlier, and that Compose would wait for."""
    labels = labels_of(container)
    conditions = (text.split(":") for text in labels.get(DEPENDS_ON, "").split(","))
    services = {words[0] for words in conditions if words[1:2] == ["service_healthy"]}
    for other in in_order[: in_order.index(container)]:
        theirs = labels_of(other)
        is_same_project = theirs.get(COMPOSE_PROJECT) == labels.get(COMPOSE_PROJECT)
        if is_same_project and theirs.get(COMPOSE_SERVICE) in services:
            yield other


def _archive_of(directory: str) -> Iterator[bytes]:
    """Raises AdoptError in place of the end, so that a partial archive is never taken as whole."""
    command = [*TAR, *TAR_OPTIONS, "--directory", directory, "."]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as tar:
        assert tar.stdout is not None
        yield from iter(partial(tar.stdout.read, PIECE_BYTES), b"")
    if tar.returncode:
        raise AdoptError(f"tar could not read all of {directory}")
