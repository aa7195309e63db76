"""Deploys a stack: makes the changes that survey.py has found, in their order.

Nothing is printed here: the caller learns what happens through its Hooks. The calls block, so a
Trio program makes them in a thread.
"""

from __future__ import annotations

import copy
import secrets
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Protocol

from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.docker.wellknown import is_api_socket
from swarmlet.stack.checks import (
    DeployError,
    ask_leader,
    changed_network,
    faults_beside_services,
    shared_ports,
)
from swarmlet.stack.compose.order import in_order
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.labels import is_same_image, tagged
from swarmlet.stack.plan import (
    CREATE,
    KEEP,
    KINDS,
    REMOVE,
    UPDATE,
    Change,
    Present,
    binding_volumes,
    image_update,
    named,
    service_update,
)
from swarmlet.stack.renames import predecessors, refusal_text
from swarmlet.stack.sidecars import all_containers, given_id, mounts, references
from swarmlet.stack.survey import Note, has_content, look_around, plan_changes
from swarmlet.stack.waiting import is_temporary
from swarmlet.util.errorcodes import NAME_TAKEN, PORT_TAKEN
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

#: depends_on: conditions for which the other service has to be there and well first.
COMPLETED = "service_completed_successfully"
WAITED = ("service_healthy", COMPLETED)
PAUSED = ("paused", "rollback_paused")
IN_PART = "The deployment is not finished; deploy it again to continue."
PUBLISHED = "is already published by service"
TRIES_MAX = 5
#: Characters of a digest that are shown: `sha256:` and twelve digits.
SHORT_DIGEST = 19


class Waiter(Protocol):
    """Waits until services have converged. Its waits raise if one does not."""

    @property
    def names(self) -> tuple[str, ...]:
        """The services that have not been waited for yet."""

    def add(self, id_: str, name: str, *, fresh: bool) -> None:
        """Add a service that was created (*fresh*) or updated."""

    def add_unchanged(self, id_: str, name: str, *, wants_rollback: bool) -> None: ...

    def wait_for_dependency(self, name: str) -> None: ...

    def wait_for_all(self, *, is_last: bool) -> None:
        """*is_last*: nothing remains to be deployed or removed after this wait."""


@dataclass(frozen=True, kw_only=True)
class Hooks:
    """How a deployment reports, and what only its caller can do. The defaults do nothing."""

    #: Gets each warning or remark for the user.
    note: Note = lambda _: None
    #: Gets each change when it has been made.
    changed: Callable[[Change], None] = lambda _: None
    #: May raise, to stop the deployment.
    before_change: Callable[[], None] = lambda: None
    #: For a plan: returns the digest that the image of a `build:` section would have.
    trial_build: Callable[[dict[str, Any]], str] | None = None
    #: Returns the headers with the registry login for an image.
    auth_headers: Callable[[str], dict[str, str]] = lambda _: {}
    #: Gets the services that are to converge.
    waiter: Waiter | None = None


@dataclass(frozen=True)
class Plan:
    """What a deployment would do."""

    #: Those of the objects that would not stay as they are.
    changes: list[Change]
    notes: list[str]
    #: Why the deployment would be refused; empty if it would not.
    faults: list[str]
    #: Each image with the digest that it has now.
    images: Mapping[str, str] = frozendict()


def built_images(stack: Stack) -> list[str]:
    return [tagged(one) for build in stack.builds.values() for one in build["names"]]


class Deployment:
    """Takes the result of survey(). Call plan(), or prepare() and then apply().

    The options are those of a Submission. Without *waits* it waits for nothing, not even for
    `depends_on`. *completed* makes it a rollback: those jobs are neither run again nor waited
    for, and a service that fails does not stop the others.
    """

    def __init__(
        self,
        client: Client,
        stack: Stack,
        changes: Iterable[Change],
        hooks: Hooks,
        *,
        resolve_image: str = "always",
        start_empty: Collection[str] = (),
        built: Mapping[str, str] | None = None,
        waits: bool = True,
        completed: Collection[str] | None = None,
    ) -> None:
        self._client = client
        self._stack = stack
        self._changes = {(change.kind, change.name): change for change in changes}
        self._hooks = hooks
        self._resolve_image = resolve_image
        self._built = dict.fromkeys(built_images(stack), "") if built is None else built
        self._waits = waits
        self._completed = completed
        self._errors: list[str] = []  # those after which a rollback has gone on
        self._pinned: dict[str, str] = {}
        self._has_changed = False
        self._warned: set[str] = set()
        #: The services whose tasks this deployment has created or updated.
        self._touched: set[str] = set()
        #: What the check has found for a plan: warnings, and by service the images that change.
        self._foreseen: list[str] = []
        self._replicated: dict[str, list[str]] = {}  # the volumes of each service that are so
        self._new_images: dict[str, list[str]] = {}
        self._start_empty = ",".join(start_empty) or None
        #: By service: the node that the check has found for its volumes, and what else binds it.
        self._volume_nodes: Mapping[str, str] = {}
        self._directories: Mapping[str, list[str]] = {}

    def plan(self) -> Plan:
        """Check the deployment without changing the swarm."""
        faults, changes = self._check(self._try_builds()), list(self._changes.values())
        for index, change in enumerate(changes):
            if lines := self._new_images.get(change.name) if change.kind == "service" else None:
                changes[index] = replace(change, verb=UPDATE, lines=[*change.lines, *lines])
        notes = dict.fromkeys([*self.bindings(), *self._foreseen, *self._grants()])
        changes = [change for change in changes if change.verb != KEEP]
        return Plan(changes, list(notes), faults, self._pinned)

    def prepare(self, *, is_resumed: bool = False) -> None:
        """Check all that can be checked. Raises DeployError.

        One that *is_resumed* has passed that, and the services that it has changed since may have
        written files. It only learns what it needs of the answers.
        """
        faults = self._check({})
        if faults and not is_resumed:
            raise DeployError("\n".join([*faults, "Nothing was deployed."]))

    @property
    def will_change(self) -> bool:
        """As far as the check has shown."""
        return bool(self._new_images) or any(one.verb != KEEP for one in self._changes.values())

    def with_digests(self) -> Stack:
        """The stack with the images that the check has found."""
        services = copy.deepcopy(dict(self._stack.services))
        for container in (one for spec in services.values() for one in all_containers(spec)):
            container["Image"] = self._pinned.get(container["Image"], container["Image"])
        return replace(self._stack, services=services)

    def apply(self) -> None:
        """Make the changes. Raises ClientError."""
        self._warn(self._grants())
        for name, document in self._stack.networks.items():
            self._put("network", name, partial(self._create_network, name, document))
        for kind in ("secret", "config"):
            for name, document in getattr(self._stack, f"{kind}s").items():
                try:
                    self._put(kind, name, partial(self._put_payload, kind, name, document))
                except Refused as exc:  # it is empty, or too long
                    if is_temporary(exc):
                        raise
                    raise DeployError(f"{kind} {name}: {exc}") from None
        for name in in_order(self._stack.waits):
            self._wait_for_dependencies(name)
            with self._going_on():
                self._deploy_service(name)
        gone = [change for change in self._changes.values() if change.verb == REMOVE]
        for change in gone:
            if change.kind == "service":
                with self._going_on():
                    self._remove(change)
        # Tasks that an update replaces have the old secrets and networks until it is through.
        rest = [change for change in gone if change.kind != "service"]
        if self._hooks.waiter and self._waits:
            with self._going_on():
                self._hooks.waiter.wait_for_all(is_last=not rest)
        if self._errors:
            raise DeployError("\n".join(self._errors))
        for change in rest:
            self._remove(change)

    @contextmanager
    def _going_on(self) -> Iterator[None]:
        """A rollback notes the block's failure, and goes on with the other services."""
        try:
            yield
        except ClientError as exc:
            if self._completed is None or is_temporary(exc):
                raise
            self._errors.append(str(exc))

    def _deploy_service(self, name: str) -> None:
        self._prune_predecessors(name)
        try:
            self._put("service", name, partial(self._put_with_ports, name))
        except Refused as exc:  # for what only the swarm knows, such as a port that is taken
            if is_temporary(exc):
                raise
            is_partial = self._has_changed and self._completed is None
            later = "; what came before it is deployed" if is_partial else ""
            raise DeployError(f"service {name}: {exc}{later}") from None
        if name not in self._touched:
            self._add_unchanged(name)

    def _check(self, unbuilt: Mapping[str, str]) -> list[str]:
        """Return the faults. *unbuilt* has the digest that each image would be built with."""
        faults: list[str] = []
        for change in self._changes.values():
            if change.kind != "service":
                faults += faults_beside_services(self._client, self._stack, change)
        present = look_around(self._client, brief=True)
        faults += self._overtaken_payloads(present)
        services = (one for one in self._changes.values() if one.kind == "service")
        changing = [one.name for one in services if one.verb in (UPDATE, REMOVE)]
        publishers: dict[int, dict[str, Any]] = {}  # the endpoints of earlier services, by port
        for name, spec in self._stack.services.items():
            ports = (spec.get("EndpointSpec") or {}).get("Ports") or ()
            try:
                self._check_service(name, present, unbuilt, changing if ports else [])
            except Refused as exc:
                faults.append(f"service {name}: {exc}")
            earlier: dict[str, Any] = {}
            for number in {one["PublishedPort"] for one in ports if one.get("PublishedPort")}:
                earlier |= publishers.setdefault(number, {})
                publishers[number][name] = spec["EndpointSpec"]
            for other, endpoint in earlier.items():
                for port in shared_ports(spec, endpoint)[:1]:
                    faults.append(f"service {name}: {port} {PUBLISHED} {other} of the same file")
        return faults or self._check_data(present)

    def _overtaken_payloads(self, present: Present) -> Iterator[str]:
        """Another client may have taken the name of a secret or config since the survey."""
        for kind in ("secret", "config"):
            for name, document in getattr(self._stack, f"{kind}s").items():
                row = getattr(present, kind).get(name)
                if row and not has_content(self._client, kind, row, document):
                    yield f"{kind} {name} has just been created with other content; deploy again"

    def _check_data(self, present: Present) -> list[str]:
        """The services are checked together, because those that share a volume need one node."""
        verbs = {name: self._changes["service", name].verb for name in self._stack.services}
        specs = [
            named(self._stack.services[name], present) for name in verbs if verbs[name] != KEEP
        ]
        query = {"startEmpty": self._start_empty}
        answer = ask_leader(self._client, "data", {"Specs": specs}, query=query) if specs else None
        answer = answer or {}
        self._volume_nodes = answer.get("Nodes", {})
        self._directories = answer.get("Directories", {})
        self._foreseen += answer.get("Warnings", ())
        renamed = (
            refusal_text(name, old)
            for name in verbs
            for old in (predecessors(self._stack, name, present) if verbs[name] == CREATE else ())
            if old.is_alike and ("service", old.name) not in self._changes
        )
        return [*answer.get("Faults", ()), *renamed]

    def _prune_predecessors(self, name: str) -> None:
        """Remove first what writes to the volumes of a new service, since it may be its old self.

        A node starts the new tasks only when those of the removed service have ended.
        """
        prunes = (one.verb == REMOVE and one.kind == "service" for one in self._changes.values())
        if self._changes["service", name].verb == CREATE and any(prunes):
            for old in predecessors(self._stack, name, look_around(self._client, brief=True)):
                if change := self._changes.pop(("service", old.name), None):
                    self._remove(change)

    def _check_service(
        self, name: str, present: Present, unbuilt: Mapping[str, str], changing: list[str]
    ) -> None:
        """*changing* are the services that may give up their ports. Raises Refused."""
        spec, current = copy.deepcopy(self._stack.services[name]), present.service.get(name)
        resolves, query, headers = self._resolution(spec, pins=not unbuilt)
        if current is not None:
            spec = service_update(spec, current, resolves=resolves)
        had = [one["Image"] for one in all_containers(current["Spec"])] if current else []
        asked = [one["Image"] for one in all_containers(spec)]
        body = {
            "Spec": named(spec, present),
            "Changing": changing,
            # An image that the service waits for already does not hinder another change.
            "Unbuilt": [*unbuilt, *(image for image in had if "@" not in image)],
            "SameTasks": self._changes["service", name].verb == KEEP,
        }
        answer = ask_leader(self._client, "service", body, query=query, headers=headers) or {}
        self._foreseen += answer.get("Warnings") or ()
        self._pinned |= answer.get("Images", {})
        self._replicated[name] = answer.get("Replicated") or []
        for old, new in zip(had, asked, strict=False):
            tag, _, digest = old.partition("@")
            pinned = answer.get("Images", {}).get(new, old)
            wanted = unbuilt.get(tagged(tag), pinned.partition("@")[2])
            if is_same_image(new.partition("@")[0], old) and wanted != digest:
                how = "a new build" if tagged(tag) in unbuilt else "the tag has moved"
                line = f"image {tag}: {digest[:SHORT_DIGEST]} → {wanted[:SHORT_DIGEST]} ({how})"
                self._new_images.setdefault(name, []).append(line)

    def _try_builds(self) -> dict[str, str]:
        """Return the digest that each image would get. Those of new services are not built."""
        if (build := self._hooks.trial_build) is None:
            return {}
        running = [
            container["Image"]
            for row in self._client.get("/services")
            if row["Spec"]["Name"] in self._stack.services
            for container in all_containers(row["Spec"])
        ]
        digests: dict[str, str] = {}
        for document in self._stack.builds.values():
            names = [tagged(name) for name in document["names"]]
            runs = any(is_same_image(name, image) for name in names for image in running)
            digests |= dict.fromkeys(names, build(document) if runs else "")
        return digests

    def bindings(self) -> Iterator[str]:
        """Say which of the new and changed services will stay on the nodes that have their data."""
        volumes_of = cache(self._volumes_of)
        for name, spec in self._stack.services.items():
            if self._changes["service", name].verb != KEEP:
                images = (container["Image"] for container in all_containers(spec))
                declared = [path for image in images for path in volumes_of(image)]
                volumes = binding_volumes(spec, declared, self._replicated.get(name, ()))
                if data := ", ".join(filter(None, (volumes, *self._directories.get(name, ())))):
                    yield f"service {name}: each replica is bound to its node by {data}"

    def _volumes_of(self, image: str) -> list[str]:
        """The paths that *image* declares with VOLUME; none if this node does not have it yet."""
        try:
            return list(self._client.get(f"/images/{image}/json")["Config"].get("Volumes") or ())
        except Refused:
            return []

    def _grants(self) -> list[str]:
        return [
            f"service {name} mounts {mount['Source']}: that grants it root on its node, and on a "
            "manager control of the whole swarm, even if the mount is read-only"
            for name, spec in self._stack.services.items()
            if self._changes["service", name].verb != KEEP
            for mount in mounts(spec, "bind")
            if is_api_socket(mount["Source"])
        ]

    def _warn(self, warnings: Iterable[str]) -> None:
        for warning in warnings:
            if warning not in self._warned:  # of one image by several services
                self._hooks.note(warning)
                self._warned.add(warning)

    def _tell(self, change: Change) -> None:
        self._has_changed = True
        self._hooks.changed(change)

    def _put(self, kind: str, name: str, make_change: Callable[[], None]) -> None:
        """If another deployment was faster, go on from what it has left."""
        if self._changes[kind, name].verb != KEEP:
            self._hooks.before_change()
        for _ in range(TRIES_MAX - 1):
            try:
                return make_change()
            except Refused as exc:
                if not (exc.is_overtaken or exc.code == NAME_TAKEN):
                    raise
            self._plan_again(kind, name)
        return make_change()

    def _plan_again(self, kind: str, name: str) -> None:
        present = look_around(self._client, brief=True)
        row, document = getattr(present, kind).get(name), getattr(self._stack, f"{kind}s")[name]
        if row is None:
            return
        if kind in ("secret", "config") and not has_content(self._client, kind, row, document):
            raise DeployError(f"{kind} {name} has just been created with other content. {IN_PART}")
        if kind == "service" and self._changes[kind, name].verb == CREATE:
            self._add_fresh(row["ID"], name)
        alone: dict[str, Any] = {
            f"{one}s": {name: document} if one == kind else {} for one in KINDS
        }
        (self._changes[kind, name],) = plan_changes(
            replace(self._stack, **alone), present, prune=False
        )

    def _create_network(self, name: str, document: Mapping[str, Any]) -> None:
        change = self._changes["network", name]
        if change.verb == UPDATE:
            raise DeployError(changed_network(self._stack, change))
        if change.verb == CREATE:
            if warning := self._client.post("/networks/create", document).get("Warning"):
                self._hooks.note(warning)
            self._tell(change)

    def _put_payload(self, kind: str, name: str, document: dict[str, Any]) -> None:
        change, client = self._changes[kind, name], self._client
        if change.verb == CREATE:
            client.post(f"/{kind}s/create", document)
            self._tell(change)
            return
        if change.verb == UPDATE:
            current = client.get(f"/{kind}s/{name}")
            version = current["Version"]["Index"]
            client.post(f"/{kind}s/{current['ID']}/update", document, version=version)
            self._tell(change)

    def _put_with_ports(self, name: str) -> None:
        """Put the service, and prune early what has its ports if only that is in the way.

        All else is pruned last, and so still runs if the deployment stops halfway.
        """
        try:
            self._put_service(name)
        except Refused as exc:
            if exc.code != PORT_TAKEN:
                raise
            spec, keys = self._stack.services[name], []
            for row in self._client.get("/services"):
                other = row["Spec"]["Name"]
                if other != name and (ports := shared_ports(spec, row.get("Endpoint"))):
                    change = self._changes.get(("service", other))
                    if change is None or change.verb != REMOVE:
                        advice = "choose another port or remove that one"
                        text = f"{ports[0]} {PUBLISHED} {other}; {advice}"
                        raise Refused(exc.status, text) from None
                    keys.append(("service", other))
            for key in keys:
                self._remove(self._changes.pop(key))
            self._put_service(name)

    def _put_service(self, name: str) -> None:
        spec, client = copy.deepcopy(self._stack.services[name]), self._client
        change = self._changes["service", name]
        for kind, reference in references(spec):
            path = f"/{kind.lower()}s/{reference[f'{kind}Name']}"
            reference[f"{kind}ID"] = given_id(kind, reference) or client.get(path)["ID"]
        resolves, query, headers = self._resolution(spec)
        headers["Swarmlet-Request"] = secrets.token_hex(16)
        query |= {
            "startEmpty": self._start_empty,
            "volumeNode": self._volume_nodes.get(name) or None,
        }
        # Files that earlier services have written since the check must not stop it halfway, and a
        # rollback, which has no check, is never refused.
        query["checkData"] = "false"
        query["completed"] = name in (self._completed or ()) or None
        if change.verb == CREATE:
            answer = client.call("POST", "/services/create", spec, query=query, headers=headers)
            self._add_fresh(answer["ID"], name)
            self._tell(change)
        elif change.verb == UPDATE or resolves or self._built_in(spec):
            current = client.get(f"/services/{name}")
            body = service_update(spec, current, resolves=resolves)
            if change.verb == KEEP:
                body = image_update(body, current)
                query["ifChanged"] = True  # else it would be what a rollback undoes
            query["version"] = current["Version"]["Index"]
            path = f"/services/{current['ID']}/update"
            answer = client.call("POST", path, body, query=query, headers=headers) or {}
            after = client.get(f"/services/{name}")
            if after["Spec"] != current["Spec"]:
                self._watch(current["ID"], name, fresh=False)
                self._tell(Change("service", name, UPDATE))
        else:
            return
        self._warn(answer.get("Warnings") or ())

    def _built_in(self, spec: dict[str, Any]) -> list[dict[str, Any]]:
        """The containers of *spec* whose images the stack builds, also for another service."""
        images = (one["Image"] for one in all_containers(self._stack.services[spec["Name"]]))
        pairs = zip(all_containers(spec), images, strict=True)
        return [container for container, image in pairs if image in self._built]

    def _resolution(
        self, spec: dict[str, Any], *, pins: bool = True
    ) -> tuple[bool, dict[str, Any], dict[str, str]]:
        """Return whether the tags of *spec* are looked up again, and the query and headers for it.

        With *pins*, images that were just built may get their digests in *spec*.
        """
        headers = self._hooks.auth_headers(spec["TaskTemplate"]["ContainerSpec"]["Image"])
        resolve = self._resolve_image
        # Of an image that was built here, a registry has an older one.
        built = self._built_in(spec)
        is_ours = resolve == "never" or len(built) == len(all_containers(spec))
        if built and not is_ours and pins and not self._pin(built):
            is_ours = True
            text = f"service {spec['Name']}: no registry is asked for its images"
            self._warn([f"{text}, so that it runs the swarm's own {built[0]['Image']}"])
        resolves = resolve == "always" or (bool(built) and is_ours)
        return resolves, {"queryRegistry": "false" if is_ours else None}, headers

    def _pin(self, containers: Collection[dict[str, Any]]) -> bool:
        """Name images that were just built by their digests; return whether all could be.

        The daemon asks registries for all images of a service or for none, but never for these.
        """
        if not all(self._built[container["Image"]] for container in containers):
            return False
        for container in containers:
            container["Image"] += f"@{self._built[container['Image']]}"
        return True

    def _has_tasks(self, name: str) -> bool:
        is_empty = self._stack.services[name]["Mode"] == {"Replicated": {"Replicas": 0}}
        return not is_empty and name not in (self._completed or ())

    def _add_fresh(self, id_: str, name: str) -> None:
        """Have a service watched with all its failures."""
        if self._has_tasks(name):
            self._watch(id_, name, fresh=True)

    def _watch(self, id_: str, name: str, *, fresh: bool) -> None:
        self._touched.add(name)
        if self._hooks.waiter and name not in (self._completed or ()):
            self._hooks.waiter.add(id_, name, fresh=fresh)

    def _add_unchanged(self, name: str) -> None:
        """Its spec is what the file says, but its tasks may not be."""
        row = self._client.get(f"/services/{name}")
        state = (row.get("UpdateStatus") or {}).get("State", "")
        if state in PAUSED:
            self._hooks.note(
                f"service {name}: its last update is paused; see `swarmlet service ps {name}`, "
                f"and resume it with `swarmlet service update {name}`"
            )
        if self._hooks.waiter and self._has_tasks(name):
            # A rollback that has begun already leads to the spec that the file has.
            self._hooks.waiter.add_unchanged(row["ID"], name, wants_rollback="rollback" in state)

    def _wait_for_dependencies(self, name: str) -> None:
        """Follow depends_on. A service that exists waits for jobs alone, such as a migration.

        It does so even if its file is the same, since its image may be another.
        """
        if (waiter := self._hooks.waiter) is None or not self._waits:
            return
        waited = WAITED if self._changes["service", name].verb == CREATE else (COMPLETED,)
        for other, how in self._stack.waits[name].items():
            if how in waited and other in waiter.names:
                with self._going_on():
                    waiter.wait_for_dependency(other)

    def _remove(self, change: Change) -> None:
        self._hooks.before_change()
        # What an update under way has replaced stays, so that there is a way back after its end.
        query = {"ifUnused": True} if change.kind in ("secret", "config") else {}
        try:
            self._client.delete(f"/{change.kind}s/{change.name}", **query)
        except Refused as exc:
            if exc.status == 404:  # another deployment was faster
                return
            if change.kind == "service":
                raise
            self._hooks.note(f"{change.kind} {change.name} stays for now: {exc}")
            return
        self._tell(change)
