"""What a stack is to have against what the swarm has: the changes, each with its lines. Pure.

A spec and what the API shows of it differ in what a daemon completes. So both are read as the
daemon reads them, and what is left is a difference.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import field, replace
from pathlib import PurePosixPath
from typing import Any

from swarmlet.api.convert.network import read_network_spec
from swarmlet.api.convert.service import read_service_spec
from swarmlet.docker.placement import spread_faults
from swarmlet.fields.errors import SpecError
from swarmlet.model import NAMESPACE, Replicated, ReplicatedJob
from swarmlet.model.localvolumes import data_volumes, keeps_anonymous_volumes
from swarmlet.model.routes import LABEL as ROUTES
from swarmlet.model.routes import with_logins
from swarmlet.model.secretenv import PLACEHOLDER
from swarmlet.model.validation import check_service
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.exportnote import comparable
from swarmlet.stack.labels import FIRST_NAME, is_same_image, name_in_file
from swarmlet.stack.settings import ARROW, Settings, changed_settings, settings_of, summary
from swarmlet.stack.sidecars import all_containers, given_id, references
from swarmlet.util.records import dataclass

Document = dict[str, Any]
CREATE, UPDATE, REMOVE, KEEP = "create", "update", "remove", "keep"
KINDS = ("network", "secret", "config", "service")
HIDDEN = "(not shown)"
SIGNS = {CREATE: "+", UPDATE: "~", REMOVE: "-", KEEP: "="}


@dataclass(frozen=True)
class Present:
    """What the API lists, each by its name."""

    network: Mapping[str, Document]
    secret: Mapping[str, Document]
    config: Mapping[str, Document]
    service: Mapping[str, Document]

    def of_stack(self, kind: str, stack: str) -> dict[str, Document]:
        rows: Mapping[str, Document] = getattr(self, kind)
        return {name: row for name, row in rows.items() if stack_of(row) == stack}


@dataclass(frozen=True)
class Change:
    kind: str
    name: str
    verb: str
    lines: Sequence[str] = field(default=())

    def __str__(self) -> str:
        return f"{SIGNS[self.verb]} {self.kind} {self.name}"


def stack_of(row: Mapping[str, Any]) -> str:
    labels = row.get("Spec", row).get("Labels") or {}
    return str(labels.get(NAMESPACE, ""))


def renamed(stack: Stack, kind: str, names: Mapping[str, str]) -> Stack:
    """The stack with other names for secrets or configs, also where services name them."""
    before: Mapping[str, Document] = getattr(stack, f"{kind}s")
    files = {name: document for name, document in before.items() if name not in names}
    for old, new in names.items():
        labels = {**before[old]["Labels"], FIRST_NAME: old}
        files[new] = {**before[old], "Name": new, "Labels": labels}
    services = copy.deepcopy(dict(stack.services))
    field_ = f"{kind.capitalize()}Name"
    for spec in services.values():
        for one, reference in references(spec):
            if one.lower() == kind and reference[field_] in names:
                reference[field_] = names[reference[field_]]
        if kind == "secret" and ROUTES in spec["Labels"]:
            spec["Labels"][ROUTES] = with_logins(spec["Labels"][ROUTES], names)
    if kind == "secret":
        return replace(stack, services=services, secrets=files)
    return replace(stack, services=services, configs=files)


def find_changes(stack: Stack, present: Present, *, prune: bool) -> list[Change]:
    """In the order in which they are to be made. Raises SpecError with the API's path."""
    changes, writer = [], _Lines(stack, present)
    for kind in KINDS:
        there: Mapping[str, Document] = getattr(present, kind)
        wanted: Mapping[str, Document] = getattr(stack, f"{kind}s")
        for name, document in wanted.items():
            if kind == "service":
                _check(document, present)
            if name not in there:
                lines = writer.new_service(document) if kind == "service" else []
                changes.append(Change(kind, name, CREATE, lines))
                continue
            if kind in ("service", "network") and stack_of(there[name]) != stack_of(document):
                whose = f"not of stack {stack.name}" if stack_of(document) else "of a stack"
                reason = f"is there already, and {whose}; choose another name"
                raise SpecError(f"{kind} {name}", reason)
            lines = list(
                writer.changed_service(document, there[name])
                if kind == "service"
                else COMPARED[kind](document, there[name])
            )
            changes.append(Change(kind, name, UPDATE if lines else KEEP, lines))
    if prune:
        inactive = set(_of_inactive(stack, present))
        for kind in reversed(KINDS):
            wanted = getattr(stack, f"{kind}s")
            kept = {*wanted, *stack.external.get(kind, ())}
            gone = sorted(set(present.of_stack(kind, stack.name)) - kept)
            changes += [Change(kind, name, REMOVE) for name in gone if (kind, name) not in inactive]
    return changes


def _of_inactive(stack: Stack, present: Present) -> Iterator[tuple[str, str]]:
    """Kind and name of the services of other profiles, and of what they use."""
    for name in present.service.keys() & stack.inactive:
        spec = named(present.service[name]["Spec"], present)
        yield "service", name
        yield from (
            ("network", one["Target"]) for one in spec["TaskTemplate"].get("Networks") or ()
        )
        yield from ((kind.lower(), one[f"{kind}Name"]) for kind, one in references(spec))


def _check(spec: Document, present: Present) -> None:
    """What the daemon would refuse is refused before anything is made."""
    try:
        check_service(read := read_service_spec(named(spec, present)))
        for fault in spread_faults(read.task.placement.spread):
            raise SpecError("placement.preferences", fault)
    except SpecError as exc:
        raise SpecError(f"service {spec['Name']}: {exc.path}", exc.reason) from None


def binding_volumes(
    spec: Document, image_volumes: Iterable[str], replicated: Collection[str] = ()
) -> str:
    """Name the volumes that will bind the replicas of a service to their nodes; "" if none will."""
    read = read_service_spec(named(spec, Present({}, {}, {}, {})))
    if not isinstance(read.mode, Replicated | ReplicatedJob):
        return ""
    volumes = [mount.source or mount.target for mount in data_volumes(read, replicated)]
    if keeps_anonymous_volumes(read):
        targets = [mount.target for one in read.task.containers for mount in one.mounts]
        paths = map(PurePosixPath, image_volumes)
        volumes += (str(path) for path in paths if not any(map(path.is_relative_to, targets)))
    return ", ".join(dict.fromkeys(volumes))


def service_update(wanted: Document, current: Document, *, resolves: bool) -> Document:
    """*wanted*, with what a new deployment does not decide."""
    spec = copy.deepcopy(wanted)
    template, before = spec["TaskTemplate"], current["Spec"]["TaskTemplate"]
    template["ForceUpdate"] = before.get("ForceUpdate", 0)
    spec.setdefault("Swarmlet", {})  # without it the daemon keeps what the service had
    if spec["Swarmlet"].get("Autoscale"):
        spec["Mode"] = current["Spec"]["Mode"]  # the swarm has chosen it since
    images = [one["Image"] for one in all_containers(current["Spec"])]
    for container in all_containers(spec) if not resolves else ():
        found = (image for image in images if is_same_image(container["Image"], image))
        container["Image"] = next(found, container["Image"])
    return spec


def image_update(wanted: Document, current: Document) -> Document:
    """The spec that a service has, with the images as *wanted* names them, to be resolved again.

    For a service without a difference: its variables in another order would replace its tasks.
    """
    spec: Document = copy.deepcopy(current["Spec"])
    for container, asked in zip(all_containers(spec), all_containers(wanted), strict=False):
        container["Image"] = asked["Image"]
    return spec


class _Lines:
    """Writes the lines of the services of one stack."""

    def __init__(self, stack: Stack, present: Present) -> None:
        self._stack, self._present = stack.name, present
        rows = (row["Spec"] for rows in (present.secret, present.config) for row in rows.values())
        self._files = {
            one["Name"]: name_in_file(stack.name, one["Name"], one.get("Labels") or {})
            for one in (*rows, *stack.secrets.values(), *stack.configs.values())
        }

    def _settings(self, spec: Document) -> Settings:
        return settings_of(spec, self._stack, self._files)

    def new_service(self, wanted: Document) -> list[str]:
        return list(summary(self._settings(comparable(named(wanted, self._present)))))

    def changed_service(self, wanted: Document, current: Document) -> Iterator[str]:
        if wanted["Mode"].keys() != current["Spec"]["Mode"].keys():
            name = wanted["Name"]
            reason = f"a service keeps its mode; remove it first: `swarmlet service rm {name}`"
            raise SpecError(f"service {name}: deploy.mode", reason)
        present = self._present
        old = comparable(named(current["Spec"], present))
        new = comparable(named(service_update(wanted, current, resolves=False), present))
        if old != new:
            _hide_former_secrets(old, new)
            lines = [*changed_settings(*map(self._settings, (old, new))), *self._renewed(old, new)]
            # The lines decide whether the service is updated, so no difference may be without one.
            yield from lines or differences(old, new)
        yield from _replaced_files(wanted, current["Spec"], present)

    def _renewed(self, old: Document, new: Document) -> Iterator[str]:
        """The secrets and configs that keep their names in the file, and get another content."""
        before, after = (
            {(kind.lower(), one[f"{kind}Name"]) for kind, one in references(spec)}
            for spec in (old, new)
        )
        gone = {(kind, self._files.get(name)) for kind, name in before - after}
        for kind, name in sorted(after - before):
            if name in self._files and (kind, self._files[name]) in gone:
                yield f"{kind} {self._files[name]}: changed"


def _hide_former_secrets(old: Document, new: Document) -> None:
    """Hide what *old* has in the places where *new* may have secrets.

    Earlier releases wrote the values of a manifest's Secrets into the spec.
    """
    for before, after in zip(all_containers(old), all_containers(new), strict=False):
        had, has = (any(map(PLACEHOLDER.search, one.get("Env", ()))) for one in (before, after))
        if had or not has:
            continue
        for key in before.keys() & {"Env", "Command", "Args"}:
            before[key] = [
                text if text in after.get(key, ()) else _hidden(text, is_variable=key == "Env")
                for text in before[key]
            ]


def _hidden(text: str, *, is_variable: bool) -> str:
    return f"{text.partition('=')[0]}={HIDDEN}" if is_variable else HIDDEN


def _replaced_files(wanted: Document, current: Document, present: Present) -> Iterator[str]:
    """After a rollback a service may have a removed secret or config, whose name is another's."""
    ids = {(kind, one[f"{kind}Name"]): one[f"{kind}ID"] for kind, one in references(current)}
    given = {(kind, one[f"{kind}Name"]): given_id(kind, one) for kind, one in references(wanted)}
    for kind, name in sorted(given.keys() & ids.keys()):
        listed = getattr(present, kind.lower()).get(name, {}).get("ID")
        if ids[kind, name] != (given[kind, name] or listed):
            yield f"{kind.lower()} {name}: one that was removed {ARROW} the one with its name now"


def named(spec: Document, present: Present) -> Document:
    """The spec with names in place of ids, which nobody writes into a file."""
    ids = {row["Id"]: name for name, row in present.network.items()}
    spec = copy.deepcopy(spec)
    for network in spec["TaskTemplate"].get("Networks") or ():
        network["Target"] = ids.get(network["Target"], network["Target"])
    for kind, reference in references(spec):
        reference[f"{kind}ID"] = reference[f"{kind}Name"]
    return spec


def _compare_networks(wanted: Document, current: Document) -> Iterator[str]:
    """What the swarm has chosen itself, a subnet for example, does not count as a difference."""
    new, options = read_network_spec(wanted), current.get("Options") or {}
    pairs = {
        "internal": (current["Internal"], new.internal),
        "attachable": (current["Attachable"], new.attachable),
        "driver_opts": ({key: options.get(key) for key in new.options}, dict(new.options)),
    }
    if new.subnet:
        configs = (current.get("IPAM") or {}).get("Config") or [{}]
        pairs["ipam.config.subnet"] = (configs[0].get("Subnet"), new.subnet)
    for name, (before, after) in pairs.items():
        yield from differences(before, after, name)


def _compare_payloads(wanted: Document, current: Document) -> Iterator[str]:
    """One of somebody else keeps its labels: with the stack's it would be removed with it."""
    if stack_of(current) == stack_of(wanted):
        yield from differences(current["Spec"].get("Labels") or {}, wanted["Labels"], "labels")


COMPARED = {
    "network": _compare_networks,
    "secret": _compare_payloads,
    "config": _compare_payloads,
}


def differences(old: Any, new: Any, path: str = "") -> Iterator[str]:
    """`Path: old → new`, and of lists what is taken out and put in."""
    if old == new:
        return
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        for key in dict.fromkeys((*old, *new)):
            yield from differences(old.get(key), new.get(key), f"{path}.{key}" if path else key)
    elif isinstance(old or [], list) and isinstance(new or [], list):
        gone = [one for one in old or () if one not in (new or ())]
        come = [one for one in new or () if one not in (old or ())]
        yield from (f"{path}: - {_shown(one)}" for one in gone)
        yield from (f"{path}: + {_shown(one)}" for one in come)
        if not gone and not come:
            yield f"{path}: in another order"
    else:
        yield f"{path}: {_shown(old)} {ARROW} {_shown(new)}"


def _shown(value: Any) -> str:
    if isinstance(value, Mapping):
        return " ".join(f"{key}={_shown(one)}" for key, one in value.items())
    if isinstance(value, bool):
        return str(value).lower()
    return "(none)" if value in (None, "") else str(value)
