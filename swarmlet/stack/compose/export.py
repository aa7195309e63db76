"""Exports running services as a Compose file: the reverse of services.py and container.py. Pure.

Takes the documents that the API shows, with names in place of ids, and leaves out what a daemon
completes. The file is read again, and what it does not say of a service goes into a note
(exportnote.py).
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from swarmlet.api.convert.network import ASKED
from swarmlet.docker.parsing import NANOSECONDS
from swarmlet.fields.errors import SpecError
from swarmlet.model import NAMESPACE
from swarmlet.model.networkoptions import LAN_MODES
from swarmlet.model.routes import LABEL as ROUTES
from swarmlet.model.routes import (
    join_routes,
    split_routes,
    valid_routes,
    with_auth_services,
    with_logins,
)
from swarmlet.stack.compose.interpolation import escaped
from swarmlet.stack.compose.routes import KEY as ROUTES_KEY
from swarmlet.stack.compose.services import CONCURRENT, OWN, SCHEDULE
from swarmlet.stack.compose.translate import read_text
from swarmlet.stack.document import Findings, Whole
from swarmlet.stack.exportnote import SECTION, find_fields, write_remainder
from swarmlet.stack.labels import DEFAULT, FIRST_NAME, IMAGE, asked_image, free_name, scoped
from swarmlet.util.numerals import DURATION_UNITS

Document = dict[str, Any]
#: Docker's defaults, which the API shows.
GRACE, RESTART_DELAY = 10 * NANOSECONDS, 5 * NANOSECONDS
UPDATE = {
    "Parallelism": 1,
    "FailureAction": "pause",
    "Monitor": 5 * NANOSECONDS,
    "Order": "stop-first",
}
#: Fields of ContainerSpec that are the same under another name.
SAME = {
    "Command": "entrypoint",
    "Args": "command",
    "Env": "environment",
    "Hostname": "hostname",
    "Dir": "working_dir",
    "User": "user",
    "Groups": "group_add",
    "TTY": "tty",
    "OpenStdin": "stdin_open",
    "ReadOnly": "read_only",
    "StopSignal": "stop_signal",
    "Init": "init",
    "Sysctls": "sysctls",
    "CapabilityAdd": "cap_add",
    "CapabilityDrop": "cap_drop",
    "OomScoreAdj": "oom_score_adj",
}
WORDS = {field: word for word, field in OWN.items()}


def write_compose(
    stack: str, services: Iterable[Document], present: Mapping[str, Mapping[str, Document]]
) -> Document:
    """*services* are specs; *present* has networks, secrets and configs by kind and name."""
    writer = _Writer(stack, present)
    services = list(services)
    written = {writer.short(spec["Name"]): writer.service(spec) for spec in services}
    for spec in services:
        name = writer.short(spec["Name"])
        for sidecar in (spec.get("Swarmlet") or {}).get("Containers") or ():
            own = sidecar["Name"]
            # Two pods may have containers of one name, of which a file has one.
            own = free_name(f"{name}-{own}", written) if own in written else own
            written[own] = writer.sidecar(sidecar, spec, name)
    document: Document = {"name": stack, "services": written, **writer.sections}
    document = {key: value for key, value in document.items() if value}
    again = read_text(stack, json.dumps(escaped(document)), Findings())
    for spec in services:
        short = writer.short(spec["Name"])
        said: Document = {"stack": stack, "service": scoped(stack, short)}
        with suppress(KeyError, SpecError):  # the caller reads it once more, and says what is lost
            if fields := find_fields(again.services[said["service"]], spec, writer.first_names):
                note = write_remainder({**said, "fields": fields})
                document.setdefault(SECTION, {})[short] = note
    return document


def duration_text(nanoseconds: int) -> str:
    """The duration in the largest unit that gives a whole number."""
    if not nanoseconds:
        return "0s"
    units = sorted(DURATION_UNITS.items(), key=lambda unit: -unit[1])
    return next(f"{nanoseconds // size}{u}" for u, size in units if nanoseconds % size == 0)


def size_text(size: int) -> str:
    for unit, power in (("g", 30), ("m", 20), ("k", 10)):
        if size and size % (1 << power) == 0:
            return f"{size >> power}{unit}"
    return str(size)


def given(document: Mapping[str, Any]) -> Document:
    return {key: value for key, value in document.items() if value not in (None, "", [], {}, False)}


def own_options(network: Document) -> dict[str, str]:
    """The options of a network, but for those that the swarm has chosen."""
    options = network.get("Options") or {}
    return {key: value for key, value in options.items() if not key.endswith("vxlanid_list")}


class _Writer:
    def __init__(self, stack: str, present: Mapping[str, Mapping[str, Document]]) -> None:
        self._stack = stack
        self._present = present
        #: what the file calls the configs whose content it has, by their names in the swarm
        self.first_names: dict[str, str] = {}
        self._keys: dict[str, dict[str, str]] = {}  # by section: name in the swarm -> in the file
        self.sections: dict[str, Document] = {
            "networks": {},
            "volumes": {},
            "secrets": {},
            "configs": {},
        }

    def short(self, name: str) -> str:
        return name.removeprefix(f"{self._stack}_")

    def _is_ours(self, labels: Mapping[str, str] | None) -> bool:
        return (labels or {}).get(NAMESPACE) == self._stack

    def _labels(self, labels: Mapping[str, str] | None) -> Document:
        return {k: v for k, v in (labels or {}).items() if k not in (NAMESPACE, IMAGE, FIRST_NAME)}

    def _name(self, section: str, name: str, said: Document) -> str:
        """List what is called *name* in the swarm, and return what the file calls it."""
        short = re.sub("[^a-zA-Z0-9._-]+", "-", self.short(name)).strip("-")  # of a template
        # The stack's own `data` is not the `data` that it has from outside.
        keys = self._keys.setdefault(section, {})
        short = keys.setdefault(name, free_name(short, keys.values()))
        if scoped(self._stack, short) != name or said.get("external"):
            said = {"name": name, **said}
        self.sections[section][short] = said or None
        return short

    def service(self, spec: Document) -> Document:
        task, own = spec["TaskTemplate"], spec.get("Swarmlet") or {}
        container = task["ContainerSpec"]
        written: Document = {"image": asked_image(spec)}
        written |= {word: container[field] for field, word in SAME.items() if field in container}
        written["labels"] = self._labels(container.get("Labels"))
        dns = container.get("DNSConfig") or {}
        written |= {
            "dns": dns.get("Nameservers"),
            "dns_search": dns.get("Search"),
            "dns_opt": dns.get("Options"),
            "extra_hosts": [_host(text) for text in container.get("Hosts") or ()],
            "ulimits": {
                limit["Name"]: {"soft": limit["Soft"], "hard": limit["Hard"]}
                for limit in container.get("Ulimits") or ()
            },
            "healthcheck": _healthcheck(container.get("Healthcheck") or {}),
            "volumes": [self._mount(mount) for mount in container.get("Mounts") or ()],
            "secrets": [self._file(one, "Secret") for one in container.get("Secrets") or ()],
            "configs": [self._file(one, "Config") for one in container.get("Configs") or ()],
            "security_opt": _security(container.get("Privileges") or {}, own),
            "ports": _ports(spec["EndpointSpec"].get("Ports") or (), own.get("Ports") or ()),
            "pull_policy": own.get("PullPolicy"),
            "userns_mode": own.get("Userns"),
            "runtime": own.get("Runtime"),
            "shm_size": size_text(own["ShmSize"]) if own.get("ShmSize") else "",
            "devices": own.get("Devices"),
            "privileged": own.get("Privileged"),
            "pid": own.get("Pid"),
            "ipc": own.get("Ipc"),
            "post_start": [_hook(hook) for hook in own.get("PostStart") or ()],
            "pre_stop": [_hook(hook) for hook in own.get("PreStop") or ()],
            "x-swarmlet": {WORDS[key]: _own(key, own[key]) for key in WORDS if own.get(key)},
        }
        if container.get("StopGracePeriod", GRACE) != GRACE:
            written["stop_grace_period"] = duration_text(container["StopGracePeriod"])
        job = spec["Mode"].get("ReplicatedJob") or {}
        if job.get("MaxConcurrent") != job.get("TotalCompletions"):
            written["x-swarmlet"][CONCURRENT] = job["MaxConcurrent"]
        if log := task.get("LogDriver"):
            written["logging"] = given({"driver": log["Name"], "options": log.get("Options")})
        if platforms := (task.get("Placement") or {}).get("Platforms"):
            words = (platforms[0].get("OS"), platforms[0].get("Architecture"))
            written["platform"] = "/".join(filter(None, words))
        if "SwapBytes" in (task.get("Resources") or {}):
            swap = task["Resources"]["SwapBytes"]
            memory = (task["Resources"].get("Limits") or {}).get("MemoryBytes", 0)
            written["memswap_limit"] = str(swap) if swap < 0 else size_text(swap + memory)
        written |= self._networks(self.short(spec["Name"]), task.get("Networks") or ())
        if routes := self._routes((spec.get("Labels") or {}).get(ROUTES, "")):
            written["x-swarmlet"][ROUTES_KEY] = routes
            spec = {**spec, "Labels": {k: v for k, v in spec["Labels"].items() if k != ROUTES}}
        written["deploy"] = self._deploy(spec, task)
        kept = given(written)
        if container.get("Init") is False:
            del written["init"]  # as good as not said
        return kept

    def _routes(self, label: str) -> list[str]:
        """Nothing if the list would not give the same label again: then that stays a label."""
        routes = valid_routes(label)
        if not routes or join_routes(split_routes(label)) != label:
            return []
        names = {
            route.logins: self._name("secrets", route.logins, {"external": True})
            for route in routes
            if route.logins
        }
        return split_routes(with_auth_services(with_logins(label, names), self.short))

    def sidecar(self, sidecar: Document, spec: Document, service: str) -> Document:
        """A container beside that of *service*, as a service in its network."""
        resources = {key: sidecar.get(key) or {} for key in ("Limits", "Reservations")}
        restart = {"Condition": sidecar.get("Restart", "any")}
        task = {"ContainerSpec": sidecar["ContainerSpec"], "Resources": resources}
        alone = {
            "Name": sidecar["Name"],
            "Labels": {},
            "TaskTemplate": {**task, "RestartPolicy": restart},
            "EndpointSpec": {},
            "Mode": {"Replicated": {"Replicas": 1}},
            "Swarmlet": sidecar,
        }
        mode = f"service:{service}"
        shares = (spec.get("Swarmlet") or {}).get("Shares") or ()
        written = self.service(alone)
        if sidecar.get("Init") and restart["Condition"] == "any":
            written["restart"] = "always"
        return {**written, "network_mode": mode, **dict.fromkeys(shares, mode)}

    def _networks(self, service: str, networks: Iterable[Document]) -> Document:
        found: Document = {}
        for network in networks:
            target = network["Target"]
            if target in ("host", "none"):
                return {"network_mode": target}
            shown = self._present["network"].get(target, {})
            said: Document = {"external": True}
            if self._is_ours(shown.get("Labels")):
                said = given(
                    {
                        "driver": shown["Driver"] if shown.get("Driver") in LAN_MODES else "",
                        "driver_opts": own_options(shown),
                        "enable_ipv6": shown.get("EnableIPv6"),
                        "internal": shown.get("Internal"),
                        "attachable": shown.get("Attachable"),
                        "labels": self._labels(shown.get("Labels")),
                        "ipam": _ipam(shown.get(ASKED) or {}),
                    }
                )
                said |= {} if shown.get("EnableIPv4", True) else {"enable_ipv4": False}
            aliases = [alias for alias in network.get("Aliases") or () if alias != service]
            own = given({"aliases": aliases, "driver_opts": network.get("DriverOpts")})
            found[self._name("networks", target, said)] = own or None
        if found == {DEFAULT: None} and self.sections["networks"].get(DEFAULT) is None:
            self.sections["networks"].pop(DEFAULT, None)
            return {}
        return {"networks": found}

    def _file(self, reference: Document, kind: str) -> Document:
        name, file = reference[f"{kind}Name"], reference["File"]
        spec = self._present[kind.lower()].get(name, {}).get("Spec", {})
        said: Document = {"external": True}
        if "Data" in spec and self._is_ours(spec.get("Labels")):
            try:
                content = base64.b64decode(spec["Data"]).decode()
                said = {"content": content, "labels": self._labels(spec.get("Labels"))}
                template = (spec.get("Templating") or {}).get("Name")
                said = {**given({**said, "template_driver": template}), "content": content}
                name = self.first_names[spec["Name"]] = spec["Labels"].get(FIRST_NAME, name)
            except UnicodeDecodeError:
                pass  # a file has no word for it: it has to be there
        source = self._name(f"{kind.lower()}s", name, said)
        written = {"source": source, "target": file["Name"]}
        if (file["UID"], file["GID"]) != ("0", "0"):
            written |= {"uid": file["UID"], "gid": file["GID"]}
        if file["Mode"] != 0o444:
            written["mode"] = Whole(file["Mode"], f"0{file['Mode']:o}")
        return written

    def _mount(self, mount: Document) -> Document:
        written: Document = {"type": mount["Type"], "target": mount["Target"]}
        written["read_only"] = mount.get("ReadOnly")
        if mount["Type"] == "bind":
            options = mount.get("BindOptions") or {}
            recursive = {
                "disabled": options.get("NonRecursive"),
                "writable": options.get("ReadOnlyNonRecursive"),
                "readonly": options.get("ReadOnlyForceRecursive"),
            }
            written["source"] = mount["Source"]
            written["bind"] = given(
                {
                    "propagation": options.get("Propagation"),
                    "create_host_path": options.get("CreateMountpoint"),
                    "recursive": next((word for word, said in recursive.items() if said), ""),
                }
            )
        elif mount["Type"] == "tmpfs":
            options = mount.get("TmpfsOptions") or {}
            written["tmpfs"] = given(
                {"size": options.get("SizeBytes"), "mode": options.get("Mode")}
            )
        elif source := mount.get("Source"):
            options = mount.get("VolumeOptions") or {}
            driver = options.get("DriverConfig") or {}
            said: Document = {"external": True}
            own = options.get("Labels")
            if self._is_ours(own) or driver:
                labels, own = self._labels(own), None
                said = {"driver": driver.get("Name"), "driver_opts": driver.get("Options")}
                said = given({**said, "labels": labels})
            written["source"] = self._name("volumes", source, said)
            written["volume"] = given(
                {
                    "nocopy": options.get("NoCopy"),
                    "subpath": options.get("Subpath"),
                    "labels": own,
                }
            )
        return given(written)

    def _deploy(self, spec: Document, task: Document) -> Document:
        ((mode, counts),) = spec["Mode"].items()
        modes = {
            "Global": "global",
            "ReplicatedJob": "replicated-job",
            "GlobalJob": "global-job",
        }
        restart, placement = task.get("RestartPolicy") or {}, task.get("Placement") or {}
        written: Document = {
            "mode": modes.get(mode),
            "endpoint_mode": {"dnsrr": "dnsrr"}.get(spec["EndpointSpec"].get("Mode", "")),
            "labels": self._labels(spec.get("Labels")),
            "update_config": _update(spec.get("UpdateConfig") or {}),
            "rollback_config": _update(spec.get("RollbackConfig") or {}),
            "resources": _resources(task.get("Resources") or {}),
            "placement": given(
                {
                    "constraints": placement.get("Constraints"),
                    "preferences": [
                        {"spread": one["Spread"]["SpreadDescriptor"]}
                        for one in placement.get("Preferences") or ()
                    ],
                    "max_replicas_per_node": placement.get("MaxReplicas"),
                }
            ),
        }
        is_job = mode.endswith("Job")
        usual = "on-failure" if is_job else "any"
        delay = restart.get("Delay", RESTART_DELAY)
        policy = {
            "condition": restart.get("Condition", usual),
            "delay": duration_text(delay) if delay != RESTART_DELAY else "",
            "max_attempts": restart.get("MaxAttempts"),
            "window": duration_text(restart["Window"]) if restart.get("Window") else "",
        }
        if given(policy) != {"condition": usual}:
            written["restart_policy"] = given(policy)
        written = given(written)
        count = counts.get("TotalCompletions" if is_job else "Replicas", 1)
        return {**written, **({"replicas": count} if count != 1 else {})}


def _ipam(asked: Document) -> Document:
    words = {
        "Subnet": "subnet",
        "Gateway": "gateway",
        "IPRange": "ip_range",
        "AuxiliaryAddresses": "aux_addresses",
    }
    configs = asked.get("Config") or ()
    return given(
        {"config": [{words[key]: one[key] for key in words if key in one} for one in configs]}
    )


def _host(text: str) -> str:
    address, _, name = text.partition(" ")
    return f"{name}:{address}"


def _healthcheck(check: Document) -> Document:
    if check.get("Test") == ["NONE"]:
        return {"disable": True}
    words = {
        "Interval": "interval",
        "Timeout": "timeout",
        "StartPeriod": "start_period",
        "StartInterval": "start_interval",
    }
    times = {word: duration_text(check[key]) for key, word in words.items() if check.get(key)}
    return given({"test": check.get("Test"), **times, "retries": check.get("Retries")})


def _hook(hook: Document) -> Document:
    words = {"Command": "command", "User": "user", "Dir": "working_dir", "Env": "environment"}
    return {words[field]: value for field, value in hook.items()}


def _security(privileges: Document, own: Document) -> list[str]:
    found = ["no-new-privileges"] if privileges.get("NoNewPrivileges", True) else []
    if (privileges.get("Seccomp") or {}).get("Mode") == "unconfined":
        found.append("seccomp=unconfined")
    if (privileges.get("AppArmor") or {}).get("Mode") == "disabled":
        found.append("apparmor=unconfined")
    return [*found, *([f"apparmor={own['AppArmor']}"] if own.get("AppArmor") else [])]


def _ports(ports: Iterable[Document], bound: Iterable[Document]) -> list[Document]:
    addresses = {(b["Target"], b.get("Published", 0), b["Protocol"]): b.get("IP") for b in bound}
    return [
        given(
            {
                "name": port.get("Name"),
                "target": port["TargetPort"],
                "published": port.get("PublishedPort"),
                "protocol": port["Protocol"] if port["Protocol"] != "tcp" else "",
                "mode": port["PublishMode"] if port["PublishMode"] != "ingress" else "",
                "host_ip": addresses.get(
                    (port["TargetPort"], port.get("PublishedPort", 0), port["Protocol"])
                ),
            }
        )
        for port in ports
    ]


def _update(config: Document) -> Document:
    """The update settings; nothing if all have their defaults."""
    if not config or {k: v for k, v in config.items() if v or k == "Parallelism"} == UPDATE:
        return {}
    return {
        "parallelism": config["Parallelism"],
        **given(
            {
                "delay": duration_text(config["Delay"]) if config["Delay"] else "",
                "failure_action": config["FailureAction"],
                "monitor": duration_text(config["Monitor"]) if config["Monitor"] else "",
                "max_failure_ratio": config["MaxFailureRatio"],
                "order": config["Order"],
            }
        ),
    }


def _resources(resources: Document) -> Document:
    def part(amounts: Document) -> Document:
        cpus, memory = amounts.get("NanoCPUs", 0), amounts.get("MemoryBytes", 0)
        return given(
            {
                "cpus": f"{cpus / NANOSECONDS:.9f}".rstrip("0").rstrip(".") if cpus else "",
                "memory": size_text(memory) if memory else "",
                "pids": amounts.get("Pids"),
            }
        )

    return given(
        {
            "limits": part(resources.get("Limits") or {}),
            "reservations": part(resources.get("Reservations") or {}),
        }
    )


def _own(key: str, value: Any) -> Any:
    if key == "Schedule":
        words = {field: word for word, field in SCHEDULE.items()}
        said = {words[field]: one for field, one in value.items() if field in words}
        said |= {"deadline": duration_text(said["deadline"])} if said.get("deadline") else {}
        return said["cron"] if said.keys() == {"cron"} else said
    if key.endswith("Check"):
        return _healthcheck(value)
    if key == "InnerPorts":
        return [f"{one['Port']}:{one['Target']}/{one['Protocol']}" for one in value]
    if key == "Autoscale":
        memory, cpus = value.get("MemoryBytes", 0), value.get("NanoCPUs", 0)
        said = {"min": value["Min"], "max": value["Max"]}
        said |= {"cpu": f"{cpus / 1e9:.9g}" if cpus else ""}
        return given({**said, "memory": size_text(memory) if memory else ""})
    if key in ("ReplaceAfter", "DrainConnections"):
        return duration_text(value)
    return f"{value}bit" if key.startswith("Network") else value
