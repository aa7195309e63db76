"""Translates a Compose file to a stack: its networks, secrets, configs and services.

Pure but for the files that *sources* reads.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import field, replace
from typing import Any

from swarmlet.model.networkoptions import LAN_MODES
from swarmlet.model.routes import LABEL as ROUTES
from swarmlet.model.routes import join_routes
from swarmlet.stack.compose.binds import Binds
from swarmlet.stack.compose.builds import write_builds
from swarmlet.stack.compose.container import encode
from swarmlet.stack.compose.contents import content_of, environment_of, labels_of
from swarmlet.stack.compose.environment import Sources
from swarmlet.stack.compose.loader import Project, load
from swarmlet.stack.compose.merging import merge
from swarmlet.stack.compose.order import in_order
from swarmlet.stack.compose.routes import tell_other_proxies
from swarmlet.stack.compose.services import REFUSED_SECTIONS, write_service
from swarmlet.stack.compose.source import unset_variables, write_source
from swarmlet.stack.document import Findings, Map, Spot, names_text
from swarmlet.stack.exportnote import NOT_OURS, SECTION, read_remainder, with_remainder
from swarmlet.stack.labels import DEFAULT, is_external, labelled, real_name
from swarmlet.stack.sidecars import (
    container_names,
    find_partners,
    join,
    mounts,
    tell_left_out,
)
from swarmlet.util.records import dataclass

Document = dict[str, Any]
#: The condition of depends_on that is only an order.
STARTED = "service_started"


@dataclass(frozen=True)
class Stack:
    """What the API takes, each by its name in the swarm."""

    name: str
    services: Mapping[str, Document] = frozendict()
    networks: Mapping[str, Document] = frozendict()
    secrets: Mapping[str, Document] = frozendict()
    configs: Mapping[str, Document] = frozendict()
    #: kind -> what must be there already: network, secret, config
    external: Mapping[str, Sequence[str]] = frozendict()
    #: service -> what `swarmlet build` is to make for it
    builds: Mapping[str, Document] = frozendict()
    #: service -> the services that it waits for, each with a condition of depends_on
    waits: Mapping[str, Mapping[str, str]] = frozendict()
    #: services with directories that lie beside the file, and so on one host
    bound: Sequence[str] = ()
    #: services that the file has for other profiles: they are neither deployed nor pruned
    inactive: Sequence[str] = ()
    #: of manifests: kind and name of each object that the files have
    objects: Sequence[tuple[str, str]] = ()
    #: of manifests: service -> "Kind/name" of another object -> what that gives it (origins.py)
    origins: Mapping[str, Mapping[str, Sequence[str]]] = frozendict()
    #: service -> the external volumes that it mounts
    external_volumes: Mapping[str, Sequence[str]] = frozendict()
    #: sources of binds that the file gives as relative paths: they are made if they are missing
    relative_paths: Collection[str] = ()
    #: The rest is for its revision. What was said of the files:
    warnings: Sequence[str] = field(default=(), compare=False)
    #: variable that is taken as empty -> why that is refused where nobody watches
    unset: Mapping[str, str] = field(default=frozendict(), compare=False)
    #: the files, without the content of secrets (model/stacksource.py)
    source: str = field(default="", compare=False, repr=False)


def read_stack(
    name: str,
    paths: Sequence[str],
    sources: Sources,
    findings: Findings,
    profiles: Collection[str] = (),
) -> Stack:
    """*name* may be "" if the file has one. Raises Unreadable."""
    return write_stack(name, load(paths, sources, findings, profiles), findings)


def read_text(name: str, text: str, findings: Findings) -> Stack:
    """Of a file that names no others. Raises Unreadable."""

    def read(path: str) -> bytes:
        if path != "compose.yaml":
            raise FileNotFoundError(2, "No such file or directory")
        return text.encode()

    return read_stack(name, ["compose.yaml"], Sources(read), findings)


def write_stack(name: str, project: Project, findings: Findings) -> Stack:
    root = Spot(project.tree, findings, (), project.tree.place)
    name = name or project.name
    for section, advice in REFUSED_SECTIONS.items():
        if root.at(section):
            root.at(section).refuse(advice)
    for short, spot in root.at("services").entries():
        if short.startswith("x-") and not (spot.at("image") or spot.at("build")):
            del root.at("services").value[short]  # not a service: it only holds an anchor
    partners = find_partners(root.at("services"))
    _make_jobs(root.at("services"), partners)
    tell_other_proxies(root.at("services"))
    services, waits = {}, {}
    used: dict[str, None] = {}
    binds = Binds(name, project)
    for short, spot in root.at("services").entries():
        variables = environment_of(spot, project.sources)
        if spot.at("label_file"):
            spot.value["labels"] = labels_of(spot, project.sources)
        spec = write_service(name, short, spot, root, variables)
        binds.replace(spot, spec["TaskTemplate"]["ContainerSpec"])
        services[spec["Name"]] = spec
        waits[spec["Name"]] = _waits(name, spot, root.at("services"))
        if not spot.at("network_mode") or spot.at("network_mode").text() in ("bridge", "default"):
            used |= dict.fromkeys(spot.at("networks").value or [DEFAULT])
    _join_sidecars(name, partners, services, waits, root.at("services"))
    for short, partner in partners.items():
        spec = services[f"{name}_{partner}"]
        tell_left_out(root.at("services", short), root.at("services", partner), spec)
    for _, spot in root.at("services").entries():
        _add_links(spot, name, services)
    if not services and not findings.refusals:
        root.refuse("has no services; write them below `services:`")
    _check_order(waits, root.at("services"), name)
    builds = write_builds(name, project, root)
    bound = [full for full, spec in services.items() if _binds(spec, project)]
    is_on_node = project.sources.list_files is None
    for full in () if is_on_node else bound:
        root.at("services", full.removeprefix(f"{name}_"), "volumes").refuse(
            "mounts the directory of the Compose file, which is on no node, by an absolute path; "
            "write ./PATH:TARGET:ro, or use a volume"
        )
    stack = _with_remainders(Stack(name, services, builds=builds, waits=waits, bound=bound), root)
    tasks = [spec["TaskTemplate"] for spec in stack.services.values()]
    targets = {one["Target"] for task in tasks for one in task.get("Networks") or ()}
    external: dict[str, list[str]] = {"network": [], "secret": [], "config": []}
    networks: dict[str, Document] = {}
    for short in used:
        spot = root.at("networks").at(short)
        real = real_name(name, short, spot)
        if real not in targets:
            continue
        if is_external(spot):
            external["network"].append(real)
        else:
            networks[real] = _network(name, real, spot)
    files: dict[str, dict[str, Document]] = {"secret": {}, "config": binds.configs}
    for kind, found in files.items():
        for short, spot in root.at(f"{kind}s").entries():
            real = real_name(name, short, spot)
            if is_external(spot):
                external[kind].append(real)
            else:
                found[real] = _payload(kind, name, real, spot, project.sources)
    volumes = root.at("volumes").entries()
    outside = {real_name(name, short, spot) for short, spot in volumes if is_external(spot)}
    folder = f"{project.folder.rstrip('/')}/"
    unset = unset_variables(project)
    return replace(
        stack,
        warnings=[str(one).removeprefix(folder) for one in findings.remarks],
        unset={key: text.removeprefix(folder) for key, text in unset.items()},
        source=write_source(project, files["secret"], has_builds=bool(builds)),
        relative_paths=project.mounted if is_on_node else (),
        external_volumes={
            full: sorted(outside.intersection(one.get("Source") for one in mounts(spec, "volume")))
            for full, spec in stack.services.items()
        },
        networks=networks,
        secrets=files["secret"],
        configs=files["config"],
        external=external,
        inactive=tuple(f"{name}_{short}" for short in project.inactive),
    )


def _join_sidecars(
    stack: str,
    partners: Mapping[str, str],
    specs: dict[str, Document],
    waits: dict[str, dict[str, str]],
    services: Spot,
) -> None:
    """Move each sidecar into the spec of its partner, which takes its place in `depends_on`."""
    groups: dict[str, list[str]] = {}
    for short, partner in partners.items():
        groups.setdefault(partner, []).append(short)
    moved = {f"{stack}_{short}": f"{stack}_{partner}" for short, partner in partners.items()}
    for group in groups.values():
        names = container_names(group)
        for short in group:
            full = f"{stack}_{short}"
            if routes := specs[full]["Labels"].pop(ROUTES, ""):  # it has its partner's address
                labels = specs[moved[full]]["Labels"]
                labels[ROUTES] = join_routes(filter(None, (labels.get(ROUTES), routes)))
            join(specs[moved[full]], names[short], specs.pop(full), services.at(short))
            _add_waits(waits[moved[full]], waits.pop(full))
    for full, known in waits.items():
        for sidecar in [other for other in known if other in moved]:
            _add_waits(known, {moved[sidecar]: known.pop(sidecar)})
        known.pop(full, None)  # a sidecar waits for the one that it lives with


def _with_remainders(stack: Stack, root: Spot) -> Stack:
    """With what an export has noted of its services, which may be their names too."""
    section = root.at(SECTION)
    if not isinstance(section.value, Map):
        if section:
            section.refuse(NOT_OURS)
        return stack
    notes = (read_remainder(spot, stack.name) for _, spot in section.entries())
    noted = {one.service: one for one in notes if one is not None}
    specs = {
        full: with_remainder(spec, noted[full]) if full in noted else spec
        for full, spec in stack.services.items()
    }
    names = {full: spec["Name"] for full, spec in specs.items()}
    return Stack(
        stack.name,
        {names[full]: spec for full, spec in specs.items()},
        builds={names.get(full, full): build for full, build in stack.builds.items()},
        waits={
            names[full]: {names.get(other, other): how for other, how in others.items()}
            for full, others in stack.waits.items()
        },
        bound=[full for full in stack.bound if full not in noted],
    )


def _binds(spec: Document, project: Project) -> bool:
    """Whether a service mounts what is beside the file, and does not say itself where it runs."""
    if spec["TaskTemplate"]["Placement"].get("Constraints"):
        return False
    folder = f"{project.folder.rstrip('/')}/"
    return any(
        source in project.mounted or (len(folder) > 1 and f"{source}/".startswith(folder))
        for source in (mount.get("Source", "") for mount in mounts(spec, "bind"))
    )


def _make_jobs(services: Spot, partners: Mapping[str, str]) -> None:
    """What another service waits for until it has ended well runs once, and not for ever."""
    for name, spot in services.entries():
        for short, one in spot.at("depends_on").entries():
            other = services.at(short)
            if one.at("condition").text() != "service_completed_successfully" or not other:
                continue
            if partner := partners.get(short):
                if not other.at("restart").text():
                    other.value["restart"] = "on-failure"
                other.remark(
                    f"lives in the tasks of {partner}, so {name} does not wait for its end"
                )
            elif other.at("x-swarmlet", "schedule"):
                other.remark(f"runs by its schedule, so {name} does not wait for it")
            elif not other.at("deploy", "mode"):
                # A new map: services that extend the same one share theirs.
                job = Map({"mode": "replicated-job"}, other.place)
                other.value["deploy"] = merge(other.at("deploy").value, job)
                other.remark(f"runs once, as a job, for {name} waits until it has ended")


def _add_links(spot: Spot, stack: str, services: Mapping[str, Document]) -> None:
    """`links: [db:database]`: the other service gets the name, in all its networks."""
    for link in spot.at("links").each():
        target, _, alias = link.text().partition(":")
        if (spec := services.get(f"{stack}_{target}")) is None:
            link.remark(f"is left out: there is no service {target!r} in the file")
        elif alias and alias != target:
            for network in spec["TaskTemplate"]["Networks"]:
                network.setdefault("Aliases", []).append(alias)


def _waits(stack: str, spot: Spot, services: Spot) -> dict[str, str]:
    found = {}
    for short, one in spot.at("depends_on").entries():
        condition = one.at("condition").text(STARTED)
        if services.at(short).value is None:
            if one.at("required").flag(True):
                text = f"there is no service {short!r}; there are {names_text(services.value)}"
                if condition == STARTED:  # files of Docker's swarm name those of other stacks
                    one.remark(f"is left out: {text}")
                else:
                    one.refuse(text)
            continue
        found[f"{stack}_{short}"] = condition
    return found


def _add_waits(known: dict[str, str], more: Mapping[str, str]) -> None:
    """Of two conditions for one service, the one that is more than an order holds."""
    known.update({name: how for name, how in more.items() if known.get(name, STARTED) == STARTED})


def _check_order(waits: dict[str, dict[str, str]], services: Spot, stack: str) -> None:
    """A circle in which nobody is waited for runs on Docker's swarm, which knows no order."""
    try:
        in_order(waits)
    except ValueError as exc:
        spot = services.at(str(exc).removeprefix(f"{stack}_"))
        if any(how != STARTED for others in waits.values() for how in others.values()):
            spot.refuse("waits for itself by depends_on; take one of them out")
            return
        spot.remark("waits for itself by depends_on, so all are created in the order of the file")
        for others in waits.values():
            others.clear()


def _network(stack: str, name: str, spot: Spot) -> Document:
    written: Document = {
        "Name": name,
        "Driver": spot.at("driver").text("overlay"),
        "Labels": labelled(stack, spot.at("labels").pairs()),
        "Options": spot.at("driver_opts").pairs(),
        "Internal": spot.at("internal").flag(),
        "Attachable": spot.at("attachable").flag(),
        "EnableIPv6": spot.at("enable_ipv6").flag(),
    }
    has_ipv4 = spot.at("enable_ipv4").flag(True)
    if written["Driver"] == "bridge":
        # What a file for one host says, where a swarm has the same between hosts.
        written["Driver"] = "overlay"
    if written["Driver"] in LAN_MODES:
        written["Scope"] = "swarm"
    if not (has_ipv4 or written["EnableIPv6"]):
        spot.at("enable_ipv4").refuse("a network without IPv4 needs enable_ipv6: true")
    ipam = spot.at("ipam")
    if ipam:
        configs = [
            {
                "Subnet": one.at("subnet").text(),
                "Gateway": one.at("gateway").text(),
                "IPRange": one.at("ip_range").text(),
                "AuxiliaryAddresses": one.at("aux_addresses").pairs(),
            }
            for one in ipam.at("config").each()
        ]
        written["IPAM"] = {
            "Driver": ipam.at("driver").text("default"),
            "Config": [{key: value for key, value in c.items() if value} for c in configs],
        }
    found = {key: value for key, value in written.items() if value}
    return found if has_ipv4 else {**found, "EnableIPv4": False}


def _payload(kind: str, stack: str, name: str, spot: Spot, sources: Sources) -> Document:
    """A secret or a config, with its content."""
    for key in ("driver", "driver_opts"):
        if spot.at(key):
            spot.at(key).refuse("the cluster keeps them itself; leave it out")
    written: Document = {"Name": name, "Labels": labelled(stack, spot.at("labels").pairs())}
    if spot.at("template_driver"):
        written["Templating"] = {"Name": spot.at("template_driver").text()}
    data = content_of(spot, sources)
    if not data and not spot.findings.refusals:
        if kind == "config":
            spot.remark("is empty; the swarm keeps no empty config, so it gets an empty line")
            data = encode(b"\n")
        elif not sources.keeps_secrets:  # an empty line could become a password
            spot.remark("is empty, so it cannot be created; if it exists, it keeps its content")
    return {**written, "Data": data}
