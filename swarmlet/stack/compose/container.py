"""Translates the container settings of a Compose service to the API's ContainerSpec. Pure."""

from __future__ import annotations

import base64
import re
import shlex
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

from swarmlet.docker.units import NO, YES, parse_size
from swarmlet.model.podnames import DOMAIN
from swarmlet.stack.compose.braces import misspelt, quote_foreign
from swarmlet.stack.document import Items, Spot, names_text
from swarmlet.stack.labels import is_external, labelled, real_name
from swarmlet.util.numerals import parse_duration

OCTAL_MODE = 0o444
#: In a command: an escaped character, or a text in quotes.
QUOTED = re.compile(r'''\\.|'[^']*'|"(?:\\.|[^"\\])*"''', re.DOTALL)
#: Drivers of devices, and whose they are; BY_NAME names them as they are in the vendors' files.
VENDORS = {"nvidia": "nvidia.com", "amd": "amd.com", "intel": "intel.com"}
BY_NAME = "cdi"
GPUS_MAX = 1024
#: Characters of a command that is one text. Splitting takes a time that grows with its square.
COMMAND_MAX = 128 << 10
DAYS = re.compile(r"(?<![0-9.])([0-9]{1,9}(?:\.[0-9]{1,9})?)([dw])")
HOURS = {"d": 24, "w": 7 * 24}


def write_container(
    stack: str, spot: Spot, root: Spot, environment: Mapping[str, str | None]
) -> dict[str, Any]:
    """The ContainerSpec of the service at *spot*, but for its image. *root* is the whole file."""
    dns = {
        "Nameservers": spot.at("dns").texts(),
        "Search": spot.at("dns_search").texts(),
        "Options": spot.at("dns_opt").texts(),
    }
    hostname, domain_label = _names(spot)
    written: dict[str, Any] = {
        "Labels": labelled(stack, spot.at("labels").pairs()) | domain_label,
        "Command": _entrypoint(spot),
        "Args": read_command(spot.at("command")),
        "Hostname": hostname,
        "Env": _variables(spot, {**_for_runtime(spot), **environment}),
        "Dir": spot.at("working_dir").text(),
        "User": spot.at("user").text(),
        "Groups": spot.at("group_add").texts(),
        "TTY": spot.at("tty").flag(),
        "OpenStdin": spot.at("stdin_open").flag(),
        "ReadOnly": spot.at("read_only").flag(),
        "Mounts": _mounts(stack, spot, root),
        "StopSignal": spot.at("stop_signal").text(),
        "Healthcheck": write_check(spot.at("healthcheck")),
        "Hosts": [_host(one) for one in spot.at("extra_hosts").each()],
        "DNSConfig": {key: value for key, value in dns.items() if value},
        "Sysctls": spot.at("sysctls").pairs(),
        "Ulimits": _ulimits(spot.at("ulimits")),
        "OomScoreAdj": spot.at("oom_score_adj").number(),
        "Secrets": _files(stack, spot.at("secrets"), root.at("secrets"), "Secret"),
        "Configs": _files(stack, spot.at("configs"), root.at("configs"), "Config"),
        "Privileges": _privileges(spot.at("security_opt")),
        **_capabilities(spot),
    }
    written = {key: value for key, value in written.items() if value not in ("", [], {}, None, 0)}
    if spot.at("init").is_given:
        written["Init"] = spot.at("init").flag()
    if spot.at("stop_grace_period"):
        written["StopGracePeriod"] = duration(spot.at("stop_grace_period"))
    return written


def _entrypoint(spot: Spot) -> list[str]:
    """An empty one takes the image's away, which the API says with one empty word."""
    given, command = spot.at("entrypoint"), spot.at("command")
    words = read_command(given)
    if command.is_given and not command and not any(words):
        command.remark("is empty, so as with Docker the image's command runs; write entrypoint")
    return words or ([""] if given.is_given else [])


def _variables(spot: Spot, environment: Mapping[str, str | None]) -> list[str]:
    found = []
    for name, value in environment.items():
        if value and (action := misspelt(value)):
            text = f"{name} has {action}, which is not a template of the swarm and stays as it is"
            spot.at("environment").remark(text)
        found.append(name if value is None else f"{name}={quote_foreign(value)}")
    return sorted(found)


def gpus_of(spot: Spot) -> list[str]:
    """`gpus: all`, and the older way in `deploy`, as devices of the API."""
    reserved = spot.at("deploy", "resources", "reservations", "devices")
    asked = [*reserved.each(), *(spot.at("gpus").each() if spot.at("gpus").text() != "all" else ())]
    if not asked:
        return ["gpu=all"] if spot.at("gpus") else []
    found: list[str] = []
    for one in asked:
        driver, kind = one.at("driver"), "gpu"
        if driver.text() in VENDORS:
            kind = f"{VENDORS[driver.text()]}/gpu"
        elif driver.text() not in ("", BY_NAME):
            driver.refuse(
                f"is not known; write {', '.join(VENDORS)}, or name what it needs in devices"
            )
        for key in ("capabilities", "options"):
            one.at(key)
        count = one.at("count").text("all")
        names = one.at("device_ids").texts() or (
            ["all"] if count in ("all", "-1") else _numbered(one.at("count"))
        )
        found += names if driver.text() == BY_NAME else [f"{kind}={name}" for name in names]
    return list(dict.fromkeys(found))


def _numbered(count: Spot) -> list[str]:
    if count.number() > GPUS_MAX:
        count.refuse(f"is more than {GPUS_MAX}; write all")
        return []
    return [str(number) for number in range(count.number())]


def _for_runtime(spot: Spot) -> dict[str, str]:
    """What NVIDIA's own runtime is told, where the file asks for that."""
    if spot.at("runtime").text() != "nvidia" or not (gpus := gpus_of(spot)):
        return {}
    return {"NVIDIA_VISIBLE_DEVICES": ",".join(one.partition("=")[2] for one in gpus)}


def read_command(spot: Spot) -> list[str]:
    """A list, or one text that is split as a shell does."""
    if isinstance(spot.value, Items):
        return spot.texts()
    return spot.read(_split, [])


def _split(text: str) -> list[str]:
    if len(text) > COMMAND_MAX:
        raise ValueError(f"is longer than {COMMAND_MAX >> 10} KiB; put the script in a config")
    return shlex.split(QUOTED.sub(_unescaped, text))


def _unescaped(part: re.Match[str]) -> str:
    """Between double quotes shlex keeps the backslash of \\$ and \\`; a shell and Docker do not."""
    if not part[0].startswith('"'):
        return part[0]
    return re.sub(r"\\.", lambda pair: pair[0][1] if pair[0][1] in "$`" else pair[0], part[0])


def duration(spot: Spot) -> int:
    return spot.read(_parse_duration, 0)


def _parse_duration(text: str) -> int:
    """Compose has days and weeks besides Go's units."""
    hours = DAYS.sub(lambda one: f"{Decimal(one[1]) * HOURS[one[2]]:f}h", text)
    return parse_duration(hours)


def _names(spot: Spot) -> tuple[str, dict[str, str]]:
    """The host name, by which peers find a task, and the label that `hostname -f` adds to it."""
    name, domain = spot.at("hostname").text(), spot.at("domainname")
    if domain and not name:
        domain.remark("is left out: it goes with a hostname; write that as well")
    if not (name and domain):
        return name, {}
    if spot.at("network_mode").text() in ("host", "none"):
        return f"{name}.{domain.text()}", {}  # no address of its own in /etc/hosts, and no peers
    return name, {DOMAIN: domain.text()}


def _host(spot: Spot) -> str:
    name, _, address = spot.text().partition(":")
    return f"{address.strip('[]')} {name}"


def _capabilities(spot: Spot) -> dict[str, list[str]]:
    """As Docker's client writes them: with CAP_, sorted, and dropped only if not added."""

    def names(key: str) -> set[str]:
        found = {text.strip().upper() for text in spot.at(key).texts()}
        return {name if name == "ALL" or name[:4] == "CAP_" else f"CAP_{name}" for name in found}

    added, dropped = names("cap_add"), names("cap_drop")
    if "ALL" in added:
        added = {"ALL"}
    if "ALL" in dropped:
        dropped = {"ALL"}
    return {"CapabilityAdd": sorted(added), "CapabilityDrop": sorted(dropped - added)}


def _ulimits(spot: Spot) -> list[dict[str, Any]]:
    found = []
    for name in sorted(key for key in spot.value or () if not key.startswith("x-")):
        limit = spot.at(name)
        if isinstance(limit.value, Mapping):
            soft, hard = limit.at("soft").number(), limit.at("hard").number()
        else:
            soft = hard = limit.number()
        found.append({"Name": name, "Soft": soft, "Hard": hard})
    return found


def write_check(spot: Spot) -> dict[str, Any] | None:
    if not spot:
        return None
    test = spot.at("test")
    if spot.at("disable").flag():
        return {"Test": ["NONE"]}
    words = test.texts()
    if words and not isinstance(test.value, Items):
        words = ["CMD-SHELL", *words]
    elif words and words[0] not in ("NONE", "CMD", "CMD-SHELL"):
        test.refuse("begin the list with CMD, CMD-SHELL or NONE")
    check: dict[str, Any] = {"Test": words, "Retries": spot.at("retries").number()}
    for key in ("interval", "timeout", "start_period", "start_interval"):
        check["".join(word.capitalize() for word in key.split("_"))] = duration(spot.at(key))
    return {key: value for key, value in check.items() if value}


def _privileges(spot: Spot) -> dict[str, Any]:
    """What Docker has words for; profile() has the rest.

    As with Docker, images may use sudo and its like unless the file forbids it.
    """
    found: dict[str, Any] = {"NoNewPrivileges": False}
    for one in spot.each():
        name, _, value = one.text().replace(":", "=", 1).partition("=")
        match name, value:
            case "no-new-privileges", _ if value in ("", *YES, *NO):
                found["NoNewPrivileges"] = value not in NO
            case "seccomp", "unconfined":
                found["Seccomp"] = {"Mode": "unconfined"}
            case "apparmor", "unconfined":
                found["AppArmor"] = {"Mode": "disabled"}
            case ("apparmor", _) | ("label", "disable"):  # of SELinux, which confines no task
                pass
            case "label", _:
                one.remark("is left out: SELinux confines no task")
            case "systempaths", "unconfined":
                one.remark("is left out: only a privileged task sees all of /proc and /sys")
            case "seccomp", _:
                one.refuse(
                    "a profile in a file is not read here; give it to the service with "
                    "`swarmlet service update --security-opt seccomp=FILE`"
                )
            case _:
                one.refuse(
                    f"{name!r} is not supported; there are seccomp, apparmor, no-new-privileges"
                )
    return found


def profile(spot: Spot) -> str:
    """The AppArmor profile that security_opt names."""
    for text in spot.texts():
        name, _, value = text.replace(":", "=", 1).partition("=")
        if name == "apparmor" and value != "unconfined":
            return value
    return ""


def _files(stack: str, spot: Spot, section: Spot, kind: str) -> list[dict[str, Any]]:
    """References to secrets or configs, whose ids the caller has to find."""
    found = []
    for one in spot.each():
        source = one.at("source").text()
        known = section.at(source)
        if known.value is None:
            there = names_text(section.value)
            one.refuse(f"there is no {kind.lower()} {source!r} in the file; there are {there}")
            continue
        file = {
            "Name": one.at("target").text(source),
            "UID": one.at("uid").text("0"),
            "GID": one.at("gid").text("0"),
            "Mode": _mode(one.at("mode"), OCTAL_MODE),
        }
        found.append({"File": file, f"{kind}Name": real_name(stack, source, known)})
    return sorted(found, key=lambda reference: str(reference[f"{kind}Name"]))


def _mode(spot: Spot, default: int) -> int:
    """A number is one that YAML read, with 0 in front as octal; in quotes it is octal, too."""
    if isinstance(spot.value, int):
        return int(spot.value)
    return spot.read(lambda text: int(text, 8), default)


def _mounts(stack: str, spot: Spot, root: Spot) -> list[dict[str, Any]]:
    found = [_mount(stack, one, root.at("volumes")) for one in spot.at("volumes").each()]
    for one in spot.at("tmpfs").each():
        target, _, options = one.text().partition(":")
        found.append({"Type": "tmpfs", "Target": target, **_tmpfs_options(options, one)})
    return found


def _tmpfs_options(text: str, spot: Spot) -> dict[str, Any]:
    options: dict[str, Any] = {}
    words = []
    for word in filter(None, text.split(",")):
        name, _, value = word.partition("=")
        at = Spot(value, spot.findings, spot.path, spot.place)
        if name == "size":
            options["SizeBytes"] = at.read(parse_size, 0)
        elif name == "mode":
            options["Mode"] = _mode(at, 0o1777)
        else:
            words.append(word.split("=", 1))
    if words:
        options["Options"] = words
    return {"TmpfsOptions": options} if options else {}


def _mount(stack: str, spot: Spot, volumes: Spot) -> dict[str, Any]:
    kind, source = spot.at("type").text("volume"), spot.at("source").text()
    mount: dict[str, Any] = {"Type": kind, "Target": spot.at("target").text()}
    if not mount["Target"]:
        spot.refuse("has no target; write target: /path/in/the/container")
    if spot.at("read_only").flag():
        mount["ReadOnly"] = True
    if kind not in MOUNTS:
        spot.at("type").refuse(f"{kind!r} is not supported; there are {', '.join(MOUNTS)}")
        return mount
    for other in MOUNTS:
        if other != kind and spot.at(other):
            spot.at(other).refuse(f"does not go with a mount of the type {kind}")
    return {**mount, **MOUNTS[kind](stack, source, spot, volumes)}


def _bind(_: str, source: str, spot: Spot, __: Spot) -> dict[str, Any]:
    options: dict[str, Any] = {}
    own = spot.at("bind")
    if own.at("propagation"):
        options["Propagation"] = own.at("propagation").text()
    if own.at("create_host_path").flag():
        options["CreateMountpoint"] = True
    match own.at("recursive").text():
        case "disabled":
            options["NonRecursive"] = True
        case "writable":
            options["ReadOnlyNonRecursive"] = True
        case "readonly":
            options["ReadOnlyForceRecursive"] = True
    if not source:
        spot.refuse("has no source; write source: /path/on/the/host")
    return {"Source": source, **({"BindOptions": options} if options else {})}


def _tmpfs(_: str, source: str, spot: Spot, __: Spot) -> dict[str, Any]:
    if source:
        spot.at("source").refuse("a tmpfs has none; leave it out")
    options = {
        "SizeBytes": spot.at("tmpfs", "size").read(parse_size, 0),
        "Mode": _mode(spot.at("tmpfs", "mode"), 0),
    }
    options = {key: value for key, value in options.items() if value}
    return {"TmpfsOptions": options} if options else {}


def _volume(stack: str, source: str, spot: Spot, volumes: Spot) -> dict[str, Any]:
    if not source:
        for key in ("nocopy", "subpath", "labels"):  # `docker stack deploy` drops them, too
            if (option := spot.at("volume", key)).value:
                option.remark("is left out of a volume without a name; write a source")
        return {}
    known = volumes.at(source)
    if known.value is None:
        there = names_text(volumes.value)
        spot.refuse(
            f"there is no volume {source!r} at the end of the file, where `volumes:` lists them; "
            f"there are {there}"
        )
        return {}
    own = spot.at("volume")
    options: dict[str, Any] = {
        "NoCopy": own.at("nocopy").flag(),
        "Subpath": own.at("subpath").text(),
    }
    if is_external(known):
        options["Labels"] = own.at("labels").pairs()
    else:
        labels = {**known.at("labels").pairs(), **own.at("labels").pairs()}
        options["Labels"] = labelled(stack, labels)
        driver = {"Name": known.at("driver").text(), "Options": known.at("driver_opts").pairs()}
        if any(driver.values()):
            options["DriverConfig"] = {key: value for key, value in driver.items() if value}
    options = {key: value for key, value in options.items() if value}
    return {"Source": real_name(stack, source, known), "VolumeOptions": options}


MOUNTS: dict[str, Callable[[str, str, Spot, Spot], dict[str, Any]]] = {
    "bind": _bind,
    "volume": _volume,
    "tmpfs": _tmpfs,
}


def encode(data: bytes) -> str:
    """Base64, as the API takes content."""
    return base64.b64encode(data).decode()
