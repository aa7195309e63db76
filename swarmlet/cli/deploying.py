"""Makes the swarm have what a stack says: the changes that stackplan.py finds, in their order."""

from __future__ import annotations

import copy
import secrets
import sys
import tempfile
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from swarmlet.api.client import Refused
from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.base import for_each
from swarmlet.cli.declare import Choice, Option, add_options
from swarmlet.cli.stackplan import (
    CREATE,
    KEEP,
    KINDS,
    REMOVE,
    UPDATE,
    Change,
    Present,
    find_changes,
    image_update,
    renamed,
    service_update,
    stack_of,
)
from swarmlet.cli.watching import Watcher
from swarmlet.fields.errors import SpecError
from swarmlet.stack.companions import all_containers, mounts, references
from swarmlet.stack.compose import Stack, in_order
from swarmlet.stack.naming import first_name, latest, next_name, tagged
from swarmlet.stack.payloads import Earlier, read_earlier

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

#: What a Deployment is told by flags.
deploy_options = add_options(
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


def survey(app: App, stack: Stack, prune: bool) -> tuple[Stack, list[Change]]:
    """The changes, and the stack with the names that secrets and configs have in the swarm."""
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
    for name in (one.name for one in changes if (one.kind, one.verb) == ("service", KEEP)):
        # Its spec is what the file says, but its tasks may not be.
        if (present.service[name].get("UpdateStatus") or {}).get("State") in PAUSED:
            progress(
                f"service {name}: its last update is paused; see `swarmlet service ps {name}`, "
                f"and resume it with `swarmlet service update {name}`"
            )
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


def _shared_ports(wanted: Mapping[str, Any], row: Mapping[str, Any]) -> list[str]:
    """The ports of the spec *wanted* that the service *row* keeps it from having."""
    return [
        f"{one['PublishedPort']}/{one['Protocol']}"
        for one in (wanted.get("EndpointSpec") or {}).get("Ports") or ()
        for other in (row.get("Endpoint") or {}).get("Ports") or ()
        if one.get("PublishedPort")
        and all(one[key] == other.get(key) for key in ("PublishedPort", "Protocol"))
        and not one.get("PublishMode") == other.get("PublishMode") == "host"
    ]


class Deployment:
    def __init__(
        self, app: App, stack: Stack, changes: Iterable[Change], options: Mapping[str, Any]
    ) -> None:
        self._app = app
        self._stack = stack
        self._changes = {(change.kind, change.name): change for change in changes}
        self._options = options
        self._watcher = Watcher(app.client, quiet=options["quiet"])
        self._has_changed = False
        self._warned: set[str] = set()

    def run(self, *, is_last: bool = True) -> None:
        """*is_last*: the command deploys no other stack after this one."""
        for name, document in self._stack.networks.items():
            self._put("network", name, partial(self._create_network, name, document))
        for kind in ("secret", "config"):
            for name, document in getattr(self._stack, f"{kind}s").items():
                try:
                    self._put(kind, name, partial(self._put_payload, kind, name, document))
                except Refused as exc:  # it is empty, or too long
                    raise Failure(f"{kind} {name}: {exc}") from None
        if not self._options["no_build"]:
            for document in self._stack.builds.values():
                self._build(document)
        awaited = {other for name in self._stack.waits for other in self._awaited_by(name)}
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
            if name in awaited and name not in self._watcher.names:
                # It has not changed: all failures count, and a rollback has led to what is wanted.
                id_ = self._app.client.get(f"/services/{name}")["ID"]
                self._add_fresh(id_, name, wants_rollback=True)
        gone = [change for change in self._changes.values() if change.verb == REMOVE]
        for change in gone:
            if change.kind == "service":
                self._remove(change)
        if not (self._has_changed or gone) and not self._options["quiet"]:
            emit(f"Nothing has changed: stack {self._stack.name} is what the file says.")
        # Tasks that an update replaces have the old secrets and networks until it is through.
        rest = [change for change in gone if change.kind != "service"]
        if not self._options["detach"]:
            self._watch_all(is_last=is_last and not rest)
        for change in rest:
            self._remove(change)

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
            raise Failure(
                f"network {name} is there with other settings ({change.lines[0]}), and a network "
                f"cannot be changed; remove the stack first: `swarmlet stack rm {self._stack.name}`"
            )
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

    def _build(self, document: dict[str, Any]) -> None:
        from swarmlet.cli.build import build

        quiet = self._options["quiet"]
        given = {one.name: one.default for one in build.options} | document
        given |= {"quiet": quiet, "look": "quiet" if quiet else "auto"}
        with tempfile.NamedTemporaryFile("w", prefix="Dockerfile.", encoding="utf-8") as file:
            if text := given.pop("inline"):
                file.write(text)
                file.flush()
                given["dockerfile"] = file.name
            build.act(self._app, **given)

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
                if other != name and (ports := _shared_ports(spec, row)):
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
        container = spec["TaskTemplate"]["ContainerSpec"]
        for kind, reference in references(spec):
            found = client.get(f"/{kind.lower()}s/{reference[f'{kind}Name']}")
            reference[f"{kind}ID"] = found["ID"]
        headers = {"Swarmlet-Request": secrets.token_hex(16)}
        if self._options["with_registry_auth"]:
            from swarmlet.cli.logins import auth_header

            headers |= auth_header(container["Image"])
        resolve = self._options["resolve_image"]
        # Of an image that was built here, also for another service, a registry has an older one.
        names = {tagged(image) for build in self._stack.builds.values() for image in build["names"]}
        built = [one for one in all_containers(spec) if one["Image"] in names]
        is_ours = resolve == "never" or len(built) == len(all_containers(spec))
        if built and not is_ours and not self._pin(built):
            is_ours = True
            progress(
                f"service {name}: no registry is asked for its images, so that it runs the "
                f"swarm's own {built[0]['Image']}"
            )
        resolves = resolve == "always" or (bool(built) and is_ours)
        query: dict[str, Any] = {"queryRegistry": "false" if is_ours else None}
        if change.verb == CREATE:
            answer = client.call("POST", "/services/create", spec, query=query, headers=headers)
            self._add_fresh(answer["ID"], name)
            self._tell(change)
        elif change.verb == UPDATE or resolves or built:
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
        for warning in answer.get("Warnings") or ():
            if warning not in self._warned:  # of one image by several services
                progress(warning)
                self._warned.add(warning)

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

    def _add_fresh(self, id_: str, name: str, *, wants_rollback: bool = False) -> None:
        """Have a service watched with all its failures, if it has tasks to wait for."""
        if self._stack.services[name]["Mode"] != {"Replicated": {"Replicas": 0}}:
            self._watcher.add(id_, name, wants_rollback=wants_rollback)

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
