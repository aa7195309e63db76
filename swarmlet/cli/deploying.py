"""Makes the swarm have what a stack says: the changes that stackplan.py finds, in their order."""

from __future__ import annotations

import copy
import secrets
import sys
import tempfile
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.common import for_each
from swarmlet.cli.declare import Choice, Option, add_options
from swarmlet.cli.dryrun import ask_leader, changed_network, faults_beside_services, shared_ports
from swarmlet.cli.stackplan import (
    CREATE,
    KEEP,
    KINDS,
    REMOVE,
    UPDATE,
    Change,
    Present,
    binding_volumes,
    find_changes,
    image_update,
    named,
    renamed,
    service_update,
    stack_of,
)
from swarmlet.cli.stackvolumes import with_existing_volumes
from swarmlet.cli.watch import Watcher
from swarmlet.client.sync import Refused
from swarmlet.docker.wellknown import is_api_socket
from swarmlet.fields.errors import SpecError
from swarmlet.stack.compose.translate import Stack, in_order
from swarmlet.stack.kubernetes.configmaps import Earlier, read_earlier
from swarmlet.stack.labels import first_name, is_same_image, latest, next_name, tagged
from swarmlet.stack.sidecars import all_containers, mounts, references

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

DONE = {CREATE: "Created", UPDATE: "Updated", REMOVE: "Removed"}
#: depends_on: conditions for which the other service has to be there and well first.
COMPLETED = "service_completed_successfully"
WAITED = ("service_healthy", COMPLETED)
PAUSED = ("paused", "rollback_paused")
IN_PART = "The deployment is not finished; deploy it again to go on."
#: What the daemon says of a port that another service has.
PORT_TAKEN = "is already published by service"
#: And of what another client has created since we looked.
NAME_TAKEN = "already exists"
TRIES_MAX = 5
#: Characters of a digest that are shown: `sha256:` and twelve digits.
SHORT_DIGEST = 19

#: What a Deployment is told by flags.
IMAGE_OPTIONS = (
    Option(
        "--resolve-image",
        type=Choice("always", "changed", "never"),
        default="always",
        help="When to ask the registry for newer images: always, for changed services, or never.",
    ),
    Option(
        "--with-registry-auth",
        is_flag=True,
        help="Let the nodes use your `swarmlet login` to pull the images.",
    ),
)
deploy_options = add_options(
    *IMAGE_OPTIONS,
    Option("-d", "--detach", is_flag=True, help="Do not wait until all tasks run."),
    Option("-q", "--quiet", is_flag=True, help="Show no progress."),
)


def look_around(app: App, **configs: Any) -> Present:
    """*configs* is the query for those: with their contents they may be many megabytes."""
    get = app.client.get
    return Present(
        # Of the networks of this node, those that services may name as well.
        network={
            row["Name"]: row
            for row in get("/networks", asked="true")
            if row["Scope"] == "swarm" or row["Name"] in ("host", "none")
        },
        secret={row["Spec"]["Name"]: row for row in get("/secrets")},
        config={row["Spec"]["Name"]: row for row in get("/configs", **configs)},
        service={row["Spec"]["Name"]: row for row in get("/services")},
    )


def earlier_of(present: Present) -> Earlier:
    """What earlier manifests of Kubernetes have left."""
    rows = (
        sorted(found.values(), key=lambda row: str(row["CreatedAt"]))
        for found in (present.config, present.secret)
    )
    return read_earlier(*rows)


def survey(
    app: App, stack: Stack, prune: bool, *, asks_nodes: bool = False
) -> tuple[Stack, list[Change]]:
    """The changes, and the stack with the names that secrets and configs have in the swarm.

    With *asks_nodes* its services also find the volumes that exist already.
    """
    present = look_around(app, brief=True)
    if stack.bound:
        stack = _kept_here(app, stack)
    used = {
        one[f"{kind}Name"] for spec in stack.services.values() for kind, one in references(spec)
    }
    for kind, names in stack.external.items():
        needed = set(names) if kind == "network" else used.intersection(names)
        missing = sorted(needed - set(getattr(present, kind)) - {"host", "none", "bridge"})
        if missing:
            raise Failure(
                f"{kind} {missing[0]} is external and not there; create it with "
                f"`swarmlet {kind} create {missing[0]}`"
            )
    for kind in ("secret", "config"):
        if others := _other_names(app, stack, present, kind):
            stack = renamed(stack, kind, others)
    changes = _plan(stack, present, prune=prune)
    if asks_nodes and (placed := with_existing_volumes(app, stack, present)) != stack:
        return placed, _plan(placed, present, prune=prune)
    return stack, changes


def _plan(stack: Stack, present: Present, *, prune: bool) -> list[Change]:
    try:
        return find_changes(stack, present, prune=prune)
    except SpecError as exc:
        raise Failure(str(exc)) from None


def _other_names(app: App, stack: Stack, present: Present, kind: str) -> dict[str, str]:
    """The swarm's names of secrets or configs by those in the file, where they differ."""
    rows, names = getattr(present, kind), {}
    versions: dict[str, dict[str, Any]] = {}
    for name, own in present.of_stack(kind, stack.name).items():
        versions.setdefault(first_name(own), {})[name] = own
    for name, document in getattr(stack, f"{kind}s").items():
        row = latest(versions.get(name, {}), name) or rows.get(name)
        if row is None:
            continue
        is_same = _has_content(app, kind, row, document)
        if is_same and stack_of(row) != stack.name:
            progress(f"{kind} {name} is not of stack {stack.name}; it is used, and left as it is")
        new = row["Spec"]["Name"] if is_same else next_name(row, name, rows)
        if new != name:
            names[name] = new
    return names


def _kept_here(app: App, stack: Stack) -> Stack:
    """Keep services with folders beside the file on this node, which has them.

    As with Compose, a relative path that is missing is made. An absolute one may be on a disk that
    is not mounted, so it has to be there.
    """
    node, services = app.client.get("/info")["Swarm"]["NodeID"], dict(stack.services)
    for name in stack.bound:
        spec = services[name] = copy.deepcopy(services[name])
        spec["TaskTemplate"]["Placement"]["Constraints"] = [f"node.id=={node}"]
        for mount in mounts(spec, "bind"):
            if mount["Source"] in stack.relative_paths:
                mount["BindOptions"] = {"CreateMountpoint": True, **mount.get("BindOptions", {})}
    if len(app.client.get("/nodes")) > 1:
        names = ", ".join(stack.bound)
        progress(
            f"{names}: kept on this node, which has the folders beside the file; use volumes, or "
            "write deploy.placement.constraints, to have it otherwise"
        )
    return replace(stack, services=services)


def _has_content(app: App, kind: str, row: Mapping[str, Any], document: Mapping[str, Any]) -> bool:
    """Whether a secret or config has the wanted content, which of a secret only the daemon knows.

    With the labels that it has nothing is written.
    """
    asked = {**document, "Name": row["Spec"]["Name"], "Labels": row["Spec"].get("Labels") or {}}
    try:
        app.client.post(f"/{kind}s/{row['ID']}/update", asked, version=row["Version"]["Index"])
    except Refused as exc:
        if "cannot be changed" not in str(exc):
            raise
        return False
    return True


def show_changes(changes: Iterable[Change]) -> bool:
    """Print what is not as it is to be; return whether there is anything."""
    found = [change for change in changes if change.verb != KEEP]
    for change in found:
        emit(str(change))
        for line in change.lines:
            emit(f"    {line}")
    if not found:
        emit("Nothing would change.")
    return bool(found)


class Deployment:
    def __init__(
        self, app: App, stack: Stack, changes: Iterable[Change], options: Mapping[str, Any]
    ) -> None:
        self._app = app
        self._stack = stack
        self._changes = {(change.kind, change.name): change for change in changes}
        self._options = options
        self._watcher = Watcher(app.client, quiet=options["quiet"], wants_all=True)
        self._has_changed = False
        self._warned: set[str] = set()
        #: What the check has found for a plan: warnings, and by service the images that change.
        self._foreseen: list[str] = []
        self._new_images: dict[str, list[str]] = {}

    def plan(self) -> bool:
        """Show what would change, and return whether there is anything. Raises Failure."""
        unbuilt = {} if self._options["no_build"] else self._try_builds()
        faults, shown = self._check(unbuilt), list(self._changes.values())
        for place, change in enumerate(shown):
            if lines := self._new_images.get(change.name) if change.kind == "service" else None:
                shown[place] = replace(change, verb=UPDATE, lines=[*change.lines, *lines])
        has_changes = show_changes(shown)
        self._tell_bindings()
        self._warn([*self._foreseen, *self._grants()])
        if faults:
            raise Failure("\n".join(faults))
        return has_changes

    def prepare(self) -> None:
        """Build the images, and check all that can be checked. Raises Failure."""
        if not self._options["no_build"]:
            for document in self._stack.builds.values():
                self._build(document)
        if faults := self._check({}):
            raise Failure("\n".join([*faults, "Nothing was deployed."]))

    def run(self, *, is_last: bool = True) -> None:
        """After prepare(). *is_last*: the command deploys no other stack after this one."""
        self._warn(self._grants())
        for name, document in self._stack.networks.items():
            self._put("network", name, partial(self._create_network, name, document))
        for kind in ("secret", "config"):
            for name, document in getattr(self._stack, f"{kind}s").items():
                try:
                    self._put(kind, name, partial(self._put_payload, kind, name, document))
                except Refused as exc:  # it is empty, or too long
                    raise Failure(f"{kind} {name}: {exc}") from None
        for name in in_order(self._stack.waits):
            try:
                self._wait_for_others(name)
            except KeyboardInterrupt:
                progress(IN_PART)
                raise
            try:
                self._put("service", name, partial(self._put_with_ports, name))
            except Refused as exc:  # for what only the swarm knows, such as a port that is taken
                later = "; what came before it is deployed" if self._has_changed else ""
                raise Failure(f"service {name}: {exc}{later}") from None
            if name not in self._watcher.names:
                self._add_unchanged(name)
        gone = [change for change in self._changes.values() if change.verb == REMOVE]
        for change in gone:
            if change.kind == "service":
                self._remove(change)
        # Tasks that an update replaces have the old secrets and networks until it is through.
        rest = [change for change in gone if change.kind != "service"]
        if not self._options["detach"]:
            self._watch_all(is_last=is_last and not rest)
        elif not self._options["quiet"]:  # a service that is watched names its nodes
            self._tell_bindings()
        for change in rest:
            self._remove(change)
        if not (self._has_changed or gone) and not self._options["quiet"]:
            emit(f"Nothing has changed: stack {self._stack.name} is what the file says.")

    def _check(self, unbuilt: Mapping[str, str]) -> list[str]:
        """Return the faults. *unbuilt* has the digest that each image would be built with."""
        faults: list[str] = []
        for change in self._changes.values():
            if change.kind != "service":
                faults += faults_beside_services(self._app, self._stack, change)
        present = look_around(self._app, brief=True)
        earlier: dict[str, Any] = {}
        for name, spec in self._stack.services.items():
            try:
                self._check_service(name, present, unbuilt)
            except Refused as exc:
                faults.append(f"service {name}: {exc}")
            for other, endpoint in earlier.items():
                for port in shared_ports(spec, endpoint)[:1]:
                    faults.append(f"service {name}: {port} {PORT_TAKEN} {other} of the same file")
            earlier[name] = spec.get("EndpointSpec")
        return faults

    def _check_service(self, name: str, present: Present, unbuilt: Mapping[str, str]) -> None:
        """Raises Refused."""
        spec, current = copy.deepcopy(self._stack.services[name]), present.service.get(name)
        resolves, query, headers = self._resolution(spec, pins=not unbuilt)
        if current is not None:
            spec = service_update(spec, current, resolves=resolves)
        changes = [one for one in self._changes.values() if one.kind == "service"]
        had = [one["Image"] for one in all_containers(current["Spec"])] if current else []
        asked = [one["Image"] for one in all_containers(spec)]
        body = {
            "Spec": named(spec, present),
            "Changing": [one.name for one in changes if one.verb in (UPDATE, REMOVE)],
            # An image that the service waits for already does not hinder another change.
            "Unbuilt": [*unbuilt, *(image for image in had if "@" not in image)],
            "SameTasks": self._changes["service", name].verb == KEEP,
        }
        answer = ask_leader(self._app, "service", body, query=query, headers=headers) or {}
        self._foreseen += answer.get("Warnings") or ()
        for old, new in zip(had, asked, strict=False):
            tag, _, digest = old.partition("@")
            pinned = answer.get("Images", {}).get(new, old)
            wanted = unbuilt.get(tagged(tag), pinned.partition("@")[2])
            if is_same_image(new.partition("@")[0], old) and wanted != digest:
                how = "a new build" if tagged(tag) in unbuilt else "the tag has moved"
                line = f"image {tag}: {digest[:SHORT_DIGEST]} -> {wanted[:SHORT_DIGEST]} ({how})"
                self._new_images.setdefault(name, []).append(line)

    def _try_builds(self) -> dict[str, str]:
        """Return the digest that each image would get. Those of new services are not built."""
        running = [
            container["Image"]
            for row in self._app.client.get("/services")
            if row["Spec"]["Name"] in self._stack.services
            for container in all_containers(row["Spec"])
        ]
        digests: dict[str, str] = {}
        for document in self._stack.builds.values():
            names = [tagged(name) for name in document["names"]]
            runs = any(is_same_image(name, image) for name in names for image in running)
            digests |= dict.fromkeys(names, self._build(document, is_trial=True) if runs else "")
        return digests

    def _tell_bindings(self) -> None:
        """Say which of the new and changed services will stay on the nodes that have their data."""
        for name, spec in self._stack.services.items():
            if self._changes["service", name].verb != KEEP:
                images = (container["Image"] for container in all_containers(spec))
                declared = [path for image in images for path in self._volumes_of(image)]
                if volumes := binding_volumes(spec, declared):
                    progress(f"service {name}: each replica is bound to its node by {volumes}")

    def _volumes_of(self, image: str) -> list[str]:
        """The paths that *image* declares with VOLUME; none if this node does not have it yet."""
        try:
            return list(
                self._app.client.get(f"/images/{image}/json")["Config"].get("Volumes") or ()
            )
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
                progress(warning)
                self._warned.add(warning)

    def _tell(self, change: Change) -> None:
        self._has_changed = True
        if not self._options["quiet"]:
            emit(f"{DONE[change.verb]} {change.kind} {change.name}")
            sys.stdout.flush()

    def _put(self, kind: str, name: str, make_change: Callable[[], None]) -> None:
        """If another deployment was faster, go on from what it has left."""
        for _ in range(TRIES_MAX - 1):
            try:
                return make_change()
            except Refused as exc:
                if not (exc.is_overtaken or NAME_TAKEN in str(exc)):
                    raise
            self._plan_again(kind, name)
        return make_change()

    def _plan_again(self, kind: str, name: str) -> None:
        present = look_around(self._app, brief=True)
        row, document = getattr(present, kind).get(name), getattr(self._stack, f"{kind}s")[name]
        if row is None:
            return
        if kind in ("secret", "config") and not _has_content(self._app, kind, row, document):
            raise Failure(f"{kind} {name} has just been created with other content. {IN_PART}")
        if kind == "service" and self._changes[kind, name].verb == CREATE:
            self._add_fresh(row["ID"], name)
        alone: dict[str, Any] = {
            f"{one}s": {name: document} if one == kind else {} for one in KINDS
        }
        (self._changes[kind, name],) = _plan(replace(self._stack, **alone), present, prune=False)

    def _create_network(self, name: str, document: Mapping[str, Any]) -> None:
        change = self._changes["network", name]
        if change.verb == UPDATE:
            raise Failure(changed_network(self._stack, change))
        if change.verb == CREATE:
            if warning := self._app.client.post("/networks/create", document).get("Warning"):
                progress(warning)
            self._tell(change)

    def _put_payload(self, kind: str, name: str, document: dict[str, Any]) -> None:
        change, client = self._changes[kind, name], self._app.client
        if change.verb == CREATE:
            client.post(f"/{kind}s/create", document)
            self._tell(change)
            return
        if change.verb == UPDATE:
            current = client.get(f"/{kind}s/{name}")
            version = current["Version"]["Index"]
            client.post(f"/{kind}s/{current['ID']}/update", document, version=version)
            self._tell(change)

    def _build(self, document: dict[str, Any], *, is_trial: bool = False) -> str:
        """A trial tags nothing, and returns the digest that the image would have."""
        from swarmlet.cli.build import build, trial_build

        quiet = self._options["quiet"]
        given = {one.name: one.default for one in build.options} | document
        given |= {"quiet": quiet, "look": "quiet" if quiet else "auto"}
        with tempfile.NamedTemporaryFile("w", prefix="Dockerfile.", encoding="utf-8") as file:
            if text := given.pop("inline"):
                file.write(text)
                file.flush()
                given["dockerfile"] = file.name
            if is_trial:
                return trial_build(self._app, **given)
            build.act(self._app, **given)
        return ""

    def _put_with_ports(self, name: str) -> None:
        """Put the service, and prune early what has its ports if only that is in the way.

        All else is pruned last, and so still runs if the deployment stops halfway.
        """
        try:
            self._put_service(name)
        except Refused as exc:
            if PORT_TAKEN not in str(exc):
                raise
            spec, keys = self._stack.services[name], []
            for row in self._app.client.get("/services"):
                other = row["Spec"]["Name"]
                if other != name and (ports := shared_ports(spec, row.get("Endpoint"))):
                    change = self._changes.get(("service", other))
                    if change is None or change.verb != REMOVE:
                        advice = "choose another port or remove that one"
                        text = f"{ports[0]} {PORT_TAKEN} {other}; {advice}"
                        raise Refused(exc.status, text) from None
                    keys.append(("service", other))
            for key in keys:
                self._remove(self._changes.pop(key))
            self._put_service(name)

    def _put_service(self, name: str) -> None:
        spec, client = copy.deepcopy(self._stack.services[name]), self._app.client
        change = self._changes["service", name]
        for kind, reference in references(spec):
            found = client.get(f"/{kind.lower()}s/{reference[f'{kind}Name']}")
            reference[f"{kind}ID"] = found["ID"]
        resolves, query, headers = self._resolution(spec)
        headers["Swarmlet-Request"] = secrets.token_hex(16)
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
                self._watcher.add(current["ID"], name, fresh=False)
                self._tell(Change("service", name, UPDATE))
        else:
            return
        self._warn(answer.get("Warnings") or ())

    def _built_in(self, spec: dict[str, Any]) -> list[dict[str, Any]]:
        """The containers of *spec* whose images the stack builds, also for another service."""
        names = {tagged(image) for build in self._stack.builds.values() for image in build["names"]}
        images = (one["Image"] for one in all_containers(self._stack.services[spec["Name"]]))
        pairs = zip(all_containers(spec), images, strict=True)
        return [container for container, image in pairs if image in names]

    def _resolution(
        self, spec: dict[str, Any], *, pins: bool = True
    ) -> tuple[bool, dict[str, Any], dict[str, str]]:
        """Return whether the tags of *spec* are looked up again, and the query and headers for it.

        With *pins*, images that were just built may get their digests in *spec*.
        """
        headers = {}
        if self._options["with_registry_auth"]:
            from swarmlet.cli.login import auth_header

            headers = auth_header(spec["TaskTemplate"]["ContainerSpec"]["Image"])
        resolve = self._options["resolve_image"]
        # Of an image that was built here, a registry has an older one.
        built = self._built_in(spec)
        is_ours = resolve == "never" or len(built) == len(all_containers(spec))
        if built and not is_ours and pins and not self._pin(built):
            is_ours = True
            text = f"service {spec['Name']}: no registry is asked for its images"
            self._warn([f"{text}, so that it runs the swarm's own {built[0]['Image']}"])
        resolves = resolve == "always" or (bool(built) and is_ours)
        return resolves, {"queryRegistry": "false" if is_ours else None}, headers

    def _pin(self, containers: Iterable[dict[str, Any]]) -> bool:
        """Name images that were just built by their digests; return whether all could be.

        The daemon asks registries for all images of a service or for none, but never for these.
        """
        if self._options["no_build"]:  # another node may have built a newer one
            return False
        for container in containers:
            found = self._app.client.get(f"/images/{container['Image']}/json")
            # With a digest the daemon shortens docker.io/me/app, which then differs from the file.
            if container["Image"] not in found["RepoTags"]:
                return False
            container["Image"] += f"@{found['Descriptor']['digest']}"
        return True

    def _has_tasks(self, name: str) -> bool:
        return bool(self._stack.services[name]["Mode"] != {"Replicated": {"Replicas": 0}})

    def _add_fresh(self, id_: str, name: str) -> None:
        """Have a service watched with all its failures."""
        if self._has_tasks(name):
            self._watcher.add(id_, name)

    def _add_unchanged(self, name: str) -> None:
        """Its spec is what the file says, but its tasks may not be."""
        row = self._app.client.get(f"/services/{name}")
        state = (row.get("UpdateStatus") or {}).get("State", "")
        if state in PAUSED:
            progress(
                f"service {name}: its last update is paused; see `swarmlet service ps {name}`, "
                f"and resume it with `swarmlet service update {name}`"
            )
        if self._has_tasks(name):
            # A rollback that has begun already leads to the spec that the file has.
            self._watcher.add_unchanged(row["ID"], name, wants_rollback="rollback" in state)

    def _awaited_by(self, name: str) -> list[str]:
        """By depends_on. A later version waits for jobs alone, as for its database's migration.

        Also one whose file is the same, since its image may be another.
        """
        if self._options["detach"]:
            return []
        waited = WAITED if self._changes["service", name].verb == CREATE else (COMPLETED,)
        return [other for other, how in self._stack.waits[name].items() if how in waited]

    def _wait_for_others(self, name: str) -> None:
        for other in self._awaited_by(name):
            if other in self._watcher.names:
                self._watch(other)

    def _watch_all(self, *, is_last: bool) -> None:
        """If nothing is left to do, ctrl-c only ends the watching; failures until then count."""
        is_ended = False

        def watch(name: str) -> None:
            nonlocal is_ended
            try:
                if not is_ended:
                    self._watch(name)
            except KeyboardInterrupt:
                if not is_last:
                    progress(IN_PART)
                    raise
                is_ended = True

        for_each(self._watcher.names, watch)

    def _watch(self, name: str) -> None:
        if self._watcher.forget_if_settled(name):
            return
        if not self._options["quiet"]:
            print(f"Service {name}:", flush=True)
        self._watcher.wait(name)

    def _remove(self, change: Change) -> None:
        # What an update under way has replaced stays, so that there is a way back after its end.
        query = {"ifUnused": True} if change.kind in ("secret", "config") else {}
        try:
            self._app.client.delete(f"/{change.kind}s/{change.name}", **query)
        except Refused as exc:
            if exc.status == 404:  # another deployment was faster
                return
            if change.kind == "service":
                raise
            progress(f"{change.kind} {change.name} stays for now: {exc}")
            return
        self._tell(change)
