"""Plans the services of a Docker swarm, of which each host hands over the tasks that it runs. Pure.

The first host that runs a service creates it in swarmlet, and each further one adds its replicas.
The last host brings what is left. A service with data on this host is kept here by a constraint.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator, Sequence
from operator import itemgetter

from swarmlet.adopt.inventory import Docker, Document
from swarmlet.adopt.plan import Plan
from swarmlet.adopt.projects import service_of, volume_mounts
from swarmlet.api.convert.service import read_service_spec
from swarmlet.fields.errors import SpecError
from swarmlet.model import NAMESPACE
from swarmlet.model.validation import check_service
from swarmlet.stack.labels import dns_label
from swarmlet.stack.sidecars import references

#: The label of what came from Docker, so that the next host may add to it, and of such hosts.
ADOPTED = "swarmlet.adopted"
#: Keeps a global service off the hosts on which Docker still runs it.
ON_ADOPTED_NODES = f"node.labels.{ADOPTED}==true"
CONSTRAINT = re.compile(r"\s*(.+?)\s*(==|!=)\s*(.+?)\s*")
#: The port for swarmlet's VXLAN that is proposed where Docker has the usual one.
OTHER_DATA_PORT = 4790


def plan_services(plan: Plan, skipped: Sequence[str] = ()) -> None:
    if not plan.project.tasks:
        return
    if fault := _why_not(plan):
        plan.refuse(fault)
        return
    docker, others = plan.docker, _other_nodes(plan.docker)
    plan.node_labels = {**(docker.node["Spec"].get("Labels") or {}), ADOPTED: "true"}
    for name, service in docker.services.items():
        tasks = [one for one in plan.project.tasks if service_of(one) == name]
        stack = (service["Spec"].get("Labels") or {}).get(NAMESPACE)
        if name in skipped or stack in skipped:
            plan.lose(f"service {name} is skipped, and its tasks on this host stop")
        elif not service["Spec"]["Mode"].keys().isdisjoint(("ReplicatedJob", "GlobalJob")):
            plan.lose(f"job {name} is left out, since creating it would run it again")
        elif tasks or not others:
            _plan_service(plan, service, tasks)
    if others:
        hosts = ", ".join(sorted(one["Description"]["Hostname"] for one in others))
        plan.lose(f"tasks here and on {hosts} share no network until those hosts are adopted")
        return
    for kind, rows in ("secret", docker.secrets), ("config", docker.configs):
        for name in (
            rows.keys() - getattr(plan, f"{kind}s") - getattr(plan.swarmlet, f"{kind}s").keys()
        ):
            plan.lose(f"{kind} {name} is left out, since no task here uses it")


def _why_not(plan: Plan) -> str:
    docker, ours = plan.docker, plan.swarmlet
    if not docker.is_manager:
        command = f"docker node promote {docker.info['Name']}"
        return f"only a manager of Docker's knows the services: run `{command}` on one"
    port = docker.swarm.get("DataPathPort") or 4789
    init = f"`swarmlet init --data-path-port {OTHER_DATA_PORT + (port == OTHER_DATA_PORT)}`"
    if ours.info["Swarm"]["LocalNodeState"] == "inactive":
        return f"services need a swarm: run {init} on the first host, and join the others to it"
    if not ours.is_manager:
        command = f"swarmlet node promote {ours.info['Name']}"
        return f"only a manager creates services: run `{command}` on one, and demote it afterwards"
    if ours.swarm["DataPathPort"] == port:
        return f"the overlays of both swarms use UDP port {port}: create swarmlet's with {init}"
    return ""


def _other_nodes(docker: Docker) -> list[Document]:
    """Those that Docker may still run tasks on."""
    return [
        node
        for node in docker.nodes
        if node is not docker.node
        and node["Spec"]["Availability"] != "drain"
        and node["Status"]["State"] == "ready"
    ]


def _plan_service(plan: Plan, service: Document, tasks: Sequence[Document]) -> None:
    spec = copy.deepcopy(service["Spec"])
    name, template = spec["Name"], spec["TaskTemplate"]
    before = plan.swarmlet.services.get(name)
    if before and not _is_adopted(before):
        plan.refuse(f"swarmlet has a service {name} already: remove it")
        return
    is_global = "Global" in spec["Mode"]
    has_data = _plan_volumes(plan, spec, tasks)
    placement = template.setdefault("Placement", {})
    constraints = placement["Constraints"] = list(_constraints(plan.docker, spec))
    if has_data and not is_global:
        _check_data(plan, service, constraints)
        constraints.append(f"node.hostname=={plan.swarmlet.node['Description']['Hostname']}")
    if is_global and _other_nodes(plan.docker):
        constraints.append(ON_ADOPTED_NODES)
    if not is_global:
        _plan_replicas(plan, spec, before, len(tasks))
    if before:  # its image and secrets came with an earlier host
        spec = {**copy.deepcopy(before["Spec"]), "Mode": spec["Mode"]}
        if is_global:
            spec["TaskTemplate"]["Placement"] = placement
        if tasks or spec != before["Spec"]:
            plan.services[name] = spec
        return
    spec["Labels"] = {**(spec.get("Labels") or {}), ADOPTED: "true"}
    if tasks:
        template["ContainerSpec"]["Image"] = plan.add_image(tasks[0])
        plan.check_binds(f"service {name}", tasks[0])
    if ports := service["Endpoint"].get("Ports"):  # with those that Docker has chosen
        spec["EndpointSpec"]["Ports"] = ports
    _plan_networks(plan, spec)
    if _plan_files(plan, spec):
        try:
            check_service(read_service_spec(spec))
        except SpecError as exc:
            plan.refuse(f"service {name}: {exc}")
        plan.services[name] = spec


def _is_adopted(row: Document) -> bool:
    return ADOPTED in (row["Spec"].get("Labels") or {})


def _plan_replicas(plan: Plan, spec: Document, before: Document | None, here: int) -> None:
    mode = spec["Mode"]["Replicated"]
    had = before["Spec"]["Mode"].get("Replicated", {}).get("Replicas", 0) if before else 0
    # Docker has replaced the tasks of the hosts that were drained earlier, some of them here.
    wanted, mode["Replicas"] = mode["Replicas"], max(had, min(had + here, mode["Replicas"]))
    if mode["Replicas"] < wanted and not _other_nodes(plan.docker):
        plan.lose(
            f"service {spec['Name']} gets {mode['Replicas']} of {wanted} replicas, as run now"
        )


def _plan_volumes(plan: Plan, spec: Document, tasks: Sequence[Document]) -> bool:
    """Return whether the tasks write to this host's disk."""
    name, container = spec["Name"], spec["TaskTemplate"]["ContainerSpec"]
    mounts = [one for one in container.get("Mounts") or () if _has_source(one)]
    named = {one["Target"].rstrip("/") for one in mounts}
    unnamed = set()
    for slot, task in enumerate(sorted(tasks, key=itemgetter("Name")), 1):
        for mount in volume_mounts(task):
            if mount["Destination"] in named:
                plan.add_volume(mount["Name"])
            else:
                unnamed.add(mount["Destination"])
                number = "" if "Global" in spec["Mode"] else f"-{slot}"
                plan.add_volume(mount["Name"], _volume_name(name, mount["Destination"]) + number)
    if not tasks and name not in plan.swarmlet.services:  # it may be scaled up again
        for source in {one.get("Source") for one in mounts} & plan.docker.volumes.keys():
            plan.add_volume(source)
    for target in sorted(unnamed):
        source = _volume_name(name, target) + (
            "" if "Global" in spec["Mode"] else "-{{.Task.Slot}}"
        )
        mounts.append({"Type": "volume", "Source": source, "Target": target})
        plan.lose(
            f"service {name} has no name for its volume at {target}: add {source} to its file"
        )
    container["Mounts"] = mounts
    sources = {one.get("Source") for one in mounts} & plan.volumes.keys()
    return any(plan.volumes[source].source for source in sources) or any(
        mount["RW"] if mount["Type"] == "bind" else _is_copied(plan, mount)
        for task in tasks
        for mount in task["Mounts"]
    )


def _has_source(mount: Document) -> bool:
    return mount.get("Type") != "volume" or bool(mount.get("Source"))


def _volume_name(service: str, target: str) -> str:
    return f"{service}-{dns_label(target)}"


def _is_copied(plan: Plan, mount: Document) -> bool:
    return mount.get("Name") in plan.docker.volume_bytes


def _check_data(plan: Plan, service: Document, constraints: Sequence[str]) -> None:
    """A drain must not make Docker start it on another node, with an empty volume."""
    name, here = service["Spec"]["Name"], plan.docker.node
    nodes = {one.get("NodeID") for one in plan.docker.tasks if one["ServiceID"] == service["ID"]}
    if nodes - {here["ID"], None}:
        plan.refuse(f"service {name} has data on several hosts: --skip it, and move it yourself")
    elif any(all(_meets(node, text) for text in constraints) for node in _other_nodes(plan.docker)):
        command = f"docker service update --constraint-add node.id=={here['ID']} {name}"
        plan.refuse(f"Docker would start service {name} elsewhere, without data: run `{command}`")


def _constraints(docker: Docker, spec: Document) -> Iterator[str]:
    """With names for nodes, whose IDs are others in swarmlet."""
    hostnames = {node["ID"]: node["Description"]["Hostname"] for node in docker.nodes}
    for text in spec["TaskTemplate"]["Placement"].get("Constraints") or ():
        found = CONSTRAINT.fullmatch(text)
        if found and found[1].lower() == "node.id" and found[3] in hostnames:
            yield f"node.hostname{found[2]}{hostnames[found[3]]}"
        else:
            yield text


def _meets(node: Document, constraint: str) -> bool:
    """Whether a node of Docker's may meet *constraint*."""
    if (found := CONSTRAINT.fullmatch(constraint)) is None:
        return True
    key, operator, value = found.groups()
    known = {"node.hostname": node["Description"]["Hostname"], "node.role": node["Spec"]["Role"]}
    if (label := key.removeprefix("node.labels.")) != key:
        known[key] = (node["Spec"].get("Labels") or {}).get(label, "")
    return key not in known or (known[key].lower() == value.lower()) == (operator == "==")


def _plan_networks(plan: Plan, spec: Document) -> None:
    names = {one["Id"]: name for name, one in plan.docker.networks.items()}
    template = spec["TaskTemplate"]
    template["Networks"] = template.get("Networks") or spec.pop("Networks", None) or []
    for one in template["Networks"]:
        # Docker's `host` and `bridge` have IDs in the swarm that it does not list.
        one["Target"] = names.get(one["Target"]) or _built_in_network(plan, spec["Name"])
        plan.add_network(one["Target"])


def _built_in_network(plan: Plan, service: str) -> str:
    modes = (
        one["HostConfig"]["NetworkMode"] for one in plan.project.tasks if service_of(one) == service
    )
    return next(modes, "host")


def _plan_files(plan: Plan, spec: Document) -> bool:
    """Plan the secrets and configs of *spec*. Return False if one cannot be had."""
    docker = plan.docker
    for kind, reference in references(spec):
        name, plural = reference[f"{kind}Name"], f"{kind.lower()}s"
        if (ours := getattr(plan.swarmlet, plural).get(name)) is not None:
            if not _is_adopted(ours):
                plan.refuse(f"swarmlet has a {kind.lower()} {name} already: remove it")
            continue
        row = getattr(docker, plural)[name]
        body = {**row["Spec"], "Labels": {**(row["Spec"].get("Labels") or {}), ADOPTED: "true"}}
        if kind == "Config":
            plan.configs[name] = body
            continue
        # Only a node that runs a task with a secret is told its content.
        users = [one for one in plan.project.tasks if _uses_secret(docker, one, name)]
        if not users:
            plan.lose(f"service {spec['Name']} is left out: no task here has its secret {name}")
            return False
        if body.pop("Templating", None) or body.pop("Driver", None):
            plan.lose(f"secret {name} keeps the content that it has now, for all tasks")
        directory = f"{docker.info['DockerRootDir']}/containers/{users[0]['Id']}/mounts/secrets"
        plan.secrets[name] = body, f"{directory}/{row['ID']}"
    return True


def _uses_secret(docker: Docker, task: Document, name: str) -> bool:
    if (service := docker.services.get(service_of(task))) is None:  # it was removed just now
        return False
    return any(one.get("SecretName") == name for _, one in references(service["Spec"]))
