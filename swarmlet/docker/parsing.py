"""What users write in flags, as the JSON of the Docker API: ports, mounts, sizes, durations.

Pure. Raises ValueError with what is wrong and what it should look like; the command line turns that
into a usage error with the name of the flag.
"""

from __future__ import annotations

lazy import csv
lazy import re
lazy from decimal import Decimal

from swarmlet.docker.units import NO, YES, parse_size
from swarmlet.util.numerals import is_number
lazy from swarmlet.docker.placement import spread_faults

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from typing import Any

NANOSECONDS = 1_000_000_000
PORT_MAX = 65_535


def parse_cpus(text: str) -> int:
    """`0.5` or `1/2` to billionths of a cpu."""
    share, slash, parts = text.partition("/")
    try:
        nano = Decimal(share) * NANOSECONDS / Decimal(parts if slash else 1)
    except ArithmeticError:
        raise ValueError(f"{text!r} is not a number of CPUs; write for example 0.5") from None
    if not nano.is_finite() or not 0 <= nano < 1 << 63 or nano != int(nano):
        raise ValueError(f"{text!r} is not a number of CPUs; write for example 0.5")
    return int(nano)


def parse_pair(text: str) -> tuple[str, str]:
    """`key=value`; a key alone has the empty value."""
    key, _, value = text.partition("=")
    if not key:
        raise ValueError(f"{text!r} has no key; write key=value")
    return key, value


def parse_pairs(texts: Iterable[str]) -> dict[str, str]:
    return dict(parse_pair(text) for text in texts)


def parse_driver_options(text: str) -> dict[str, str]:
    """`a=b,"c=d,e"`. The list of sysctls needs no quotes if it stands alone."""
    return parse_pairs([text] if text.partition("=")[0].endswith(".sysctls") else _row(text))


def parse_env_file(lines: Iterable[str], environment: Mapping[str, str]) -> list[str]:
    """Lines of `KEY=value`, comments and blank lines; a key alone is taken from *environment*.

    As with Docker a value is all up to the line's end, with the blanks there.
    """
    found = []
    for number, line in enumerate(lines, 1):
        line = line.lstrip().rstrip("\r\n")
        if not line or line.startswith("#"):
            continue
        try:
            key = _variable_of(line, with_blanks=False)
        except ValueError:  # the line may be a secret
            raise ValueError(f"line {number}: it names no variable; write KEY=value") from None
        if "=" in line or key in environment:
            found.append(complete_variable(line, environment))
    return found


def complete_variable(text: str, environment: Mapping[str, str]) -> str:
    """`KEY=value` as it is, and `KEY` alone with its value here.

    A key that has none here stays alone, which takes the image's variable away.
    """
    key = _variable_of(text, with_blanks="=" in text)
    return f"{key}={environment[key]}" if key == text and key in environment else text


def _variable_of(text: str, *, with_blanks: bool) -> str:
    """The name in `KEY=value` or `KEY`. Docker takes one *with_blanks* of a flag, not of a file."""
    key = text.partition("=")[0]
    if not key or (not with_blanks and any(mark in key for mark in " \t")):
        raise ValueError(f"{text!r} names no variable; write KEY=value")
    return key


def parse_publish(text: str) -> list[dict[str, Any]]:
    """A published port, in the short or the long form, as PortConfig objects.

    `8080:80`, `127.0.0.1:8080:80/udp`, `8000-8010:8000-8010`, `80`, or
    `published=8080,target=80,protocol=tcp,mode=host,ip=10.0.0.1,iface=eth0`.
    The keys IP and Interface are swarmlet's own and travel apart (service_options.py).
    """
    return [_parse_long_port(text)] if "=" in text else _parse_short_ports(text)


def _parse_long_port(text: str) -> dict[str, Any]:
    port: dict[str, Any] = {"Protocol": "tcp", "PublishMode": "ingress"}
    names = {
        "target": "TargetPort",
        "published": "PublishedPort",
        "protocol": "Protocol",
        "mode": "PublishMode",
        "ip": "IP",
        "iface": "Interface",
        "name": "Name",
    }
    for key, value in _fields(text):
        if key not in names:
            raise ValueError(f"{key!r} is not known in {text!r}; known are {', '.join(names)}")
        is_number, is_word = key in ("target", "published"), key in ("protocol", "mode")
        port[names[key]] = _port_number(value) if is_number else value.lower() if is_word else value
    if not port.get("TargetPort"):
        raise ValueError(f"{text!r} has no target; write published=8080,target=80")
    if port["Protocol"] not in ("tcp", "udp", "sctp"):
        raise ValueError(f"{port['Protocol']!r} is not a protocol; write tcp, udp or sctp")
    if port["PublishMode"] not in ("ingress", "host"):
        raise ValueError(f"{port['PublishMode']!r} is not a mode; write ingress or host")
    return port


def _parse_short_ports(text: str) -> list[dict[str, Any]]:
    ports, _, protocol = text.partition("/")
    protocol = protocol.lower() or "tcp"
    if protocol not in ("tcp", "udp", "sctp"):
        raise ValueError(f"{protocol!r} is not a protocol; write 8080:80/udp, for example")
    address = ""
    if ports.startswith("["):  # [::1]:8080:80
        address, _, ports = ports[1:].partition("]:")
    parts = ports.split(":")
    if len(parts) == 3:
        address, *parts = parts
    if not 1 <= len(parts) <= 2:
        form = "[::1]:8080:80" if len(parts) > 3 else "8080:80"
        raise ValueError(f"{text!r} is not a published port; write {form}")
    targets = _port_range(parts[-1])
    published = _port_range(parts[0]) if len(parts) == 2 and parts[0] else [0] * len(targets)
    if len(targets) == 1:  # in a swarm each of a range leads there
        targets *= len(published)
    if len(published) != len(targets):
        raise ValueError(f"{text!r}: the two ranges are not of the same length")
    found = []
    for target, port in zip(targets, published, strict=True):
        config = {
            "Protocol": protocol,
            "TargetPort": target,
            "PublishedPort": port,
            "PublishMode": "ingress",
        }
        found.append({**config, "IP": address} if address else config)
    return found


def _port_range(text: str) -> list[int]:
    first, dash, last = text.partition("-")
    low = _port_number(first)
    high = _port_number(last) if dash else low
    if high < low:
        raise ValueError(f"{text!r} ends before it begins; write 8000-8010")
    return list(range(low, high + 1))


def _port_number(text: str) -> int:
    if not (is_number(text) and int(text) <= PORT_MAX):
        raise ValueError(f"{text!r} is not a port; a port is a number up to {PORT_MAX}")
    return int(text)


#: bind-recursive: what is mounted below the source, as BindOptions.
RECURSIVE = {
    "enabled": {},
    "disabled": {"NonRecursive": True},
    "writable": {"ReadOnlyNonRecursive": True},
    "readonly": {"ReadOnlyForceRecursive": True},
}


def parse_mount(text: str) -> dict[str, Any]:
    """`type=bind,source=/srv,target=/data,readonly` and the like, as a Mount object."""
    mount: dict[str, Any] = {"Type": "volume"}
    bind: dict[str, Any] = {}
    volume: dict[str, Any] = {}
    tmpfs: dict[str, Any] = {}
    for key, value in _fields(text):
        match key:
            case "type":
                mount["Type"] = value.lower()
            case "source" | "src":
                mount["Source"] = value
            case "target" | "dst" | "destination":
                mount["Target"] = value
            case "readonly" | "ro":
                mount["ReadOnly"] = _truth(value)
            case "consistency":
                mount["Consistency"] = value.lower()
            case "bind-propagation":
                bind["Propagation"] = value.lower()
            case "bind-nonrecursive":
                bind["NonRecursive"] = _truth(value)
            case "bind-recursive":
                if value not in RECURSIVE:
                    known = ", ".join(RECURSIVE)
                    raise ValueError(f"{key} {value!r} is not known; known are {known}")
                bind.update(RECURSIVE[value])
            case "volume-nocopy":
                volume["NoCopy"] = _truth(value)
            case "volume-subpath":
                volume["Subpath"] = value
            case "volume-label":
                volume.setdefault("Labels", {}).update([parse_pair(value)])
            case "volume-driver":
                volume.setdefault("DriverConfig", {})["Name"] = value
            case "volume-opt":
                options = volume.setdefault("DriverConfig", {}).setdefault("Options", {})
                options.update([parse_pair(value)])
            case "image-subpath":
                mount["ImageOptions"] = {"Subpath": value}
            case "tmpfs-size":
                tmpfs["SizeBytes"] = parse_size(value)
            case "tmpfs-mode":
                tmpfs["Mode"] = parse_mode(value)
            case _:
                raise ValueError(
                    f"{key!r} is not known in {text!r}; known are type, source, target, readonly, "
                    "consistency, bind-propagation, bind-recursive, volume-nocopy, volume-subpath, "
                    "volume-label, volume-driver, volume-opt, image-subpath, "
                    "tmpfs-size and tmpfs-mode"
                )
    if mount["Type"] not in ("bind", "volume", "tmpfs", "image"):
        known = "bind, volume, tmpfs or (not for a service) image"
        raise ValueError(f"{mount['Type']!r} is not a type of mount; write {known}")
    if not mount.get("Target"):
        raise ValueError(f"{text!r} has no target; add target=/path/in/the/container")
    if {"ReadOnlyNonRecursive", "ReadOnlyForceRecursive"} & set(bind) and not mount.get("ReadOnly"):
        raise ValueError(f"{text!r}: bind-recursive says how far readonly goes; add readonly")
    if bind:
        mount["BindOptions"] = bind
    if volume:
        mount["VolumeOptions"] = volume
    if tmpfs:
        mount["TmpfsOptions"] = tmpfs
    return mount


def parse_file(text: str, kind: str) -> dict[str, Any]:
    """`key`, or `source=key,target=/etc/key,uid=1000,gid=1000,mode=0400`; *kind* Secret, Config.

    The id is left out: only the cluster knows it.
    """
    fields = _fields(text) if "=" in text else [("source", text)]
    name, file = "", {"UID": "0", "GID": "0", "Mode": 0o444}
    for key, value in fields:
        match key:
            case "source" | "src":
                name = value
            case "target":
                file["Name"] = value
            case "uid" | "gid":
                if not is_number(value):
                    raise ValueError(f"{key} {value!r} is not a number")
                file[key.upper()] = value
            case "mode":
                file["Mode"] = parse_mode(value)
            case _:
                known = "source, target, uid, gid and mode"
                raise ValueError(f"{key!r} is not known in {text!r}; known are {known}")
    if not name:
        raise ValueError(f"{text!r} names no {kind.lower()}; write source=NAME,target=FILE")
    return {"File": {"Name": name, **file}, f"{kind}Name": name}


def parse_network(text: str) -> dict[str, Any]:
    """`shop`, or `name=shop,alias=front`."""
    if "=" not in text:
        return {"Target": text}
    network: dict[str, Any] = {}
    for key, value in _fields(text):
        value = value.strip()
        if key == "name":
            network["Target"] = value
        elif key == "alias":
            network.setdefault("Aliases", []).append(value)
        elif key == "driver-opt":
            option, _, setting = value.partition("=")
            network.setdefault("DriverOpts", {})[option] = setting
        else:
            known = "name, alias and driver-opt"
            raise ValueError(f"{key!r} is not known in {text!r}; known are {known}")
    if not network.get("Target"):
        raise ValueError(f"{text!r} names no network; write name=shop,alias=front")
    return network


def parse_host(text: str) -> str:
    """`name:address` to the line of /etc/hosts that the API takes for services."""
    name, address = _host(text)
    return f"{address} {name}"


def parse_extra_host(text: str) -> str:
    """`name:address`, `name=address` to what the API takes for containers."""
    return ":".join(_host(text))


def _host(text: str) -> tuple[str, str]:
    """With = an IPv6 address is easier to read; it may be in brackets."""
    name, separator, address = text.partition("=" if "=" in text else ":")
    if not (name and separator and address) or ":" in name:
        raise ValueError(f"{text!r} is not a host; write name:10.0.0.5 or name=10.0.0.5")
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    return name, address


def parse_ulimit(text: str) -> dict[str, Any]:
    """`nofile=1024:2048`, `nproc=512`."""
    name, _, limits = text.partition("=")
    soft, _, hard = limits.partition(":")
    try:
        return {"Name": name, "Soft": int(soft), "Hard": int(hard or soft)}
    except ValueError:
        raise ValueError(f"{text!r} is not a ulimit; write nofile=1024:2048") from None


def parse_binding(text: str) -> list[tuple[str, dict[str, str]]]:
    """A port of the host that leads to a container's: ("80/tcp", {"HostIp": ..., "HostPort": ...}).

    As `-p` of Docker's run: a range of the host's for one of the container's is any of it.
    """
    fields = dict(_fields(text)) if "=" in text else {}
    if "target" in fields and set(fields) <= {"published", "target", "protocol"}:  # may be ranges
        text = f"{fields.get('published', '')}:{fields['target']}/{fields.get('protocol', '')}"
    ports, _, protocol = text.partition("/")
    head, colon, target = ports.rpartition(":")
    host, _, first = head.rpartition(":")
    if colon and "-" in first and is_number(target):
        _port_range(first)
        return [(f"{target}/{protocol or 'tcp'}", {"HostIp": host.strip("[]"), "HostPort": first})]
    found = parse_publish(text)
    if "Interface" in found[0]:
        raise ValueError(f"{text!r}: iface is for services; name an address with ip=")
    return [
        (
            f"{port['TargetPort']}/{port['Protocol']}",
            {"HostIp": port.get("IP", ""), "HostPort": str(port.get("PublishedPort") or "")},
        )
        for port in found
    ]


def parse_endpoint(text: str) -> tuple[str, dict[str, Any]]:
    """`yard`, or `name=yard,alias=front,ip=10.0.0.9,mac-address=...`: name and what is asked."""
    if "=" not in text:
        return text, {}
    name = ""
    endpoint: dict[str, Any] = {}
    for key, value in _fields(text):
        value = value.strip()
        match key:
            case "name":
                name = value
            case "alias":
                endpoint.setdefault("Aliases", []).append(value)
            case "ip":
                endpoint.setdefault("IPAMConfig", {})["IPv4Address"] = value
            case "ip6":
                endpoint.setdefault("IPAMConfig", {})["IPv6Address"] = value
            case "link-local-ip":
                ipam = endpoint.setdefault("IPAMConfig", {})
                ipam.setdefault("LinkLocalIPs", []).append(value)
            case "driver-opt":
                option, _, setting = value.partition("=")
                endpoint.setdefault("DriverOpts", {})[option] = setting
            case "mac-address":
                endpoint["MacAddress"] = value
            case "gw-priority":
                if not is_number(value.removeprefix("-")):
                    raise ValueError(f"gw-priority: {value!r} is not a whole number, such as 1")
                endpoint["GwPriority"] = int(value)
            case _:
                known = (
                    "name, alias, ip, ip6, link-local-ip, driver-opt, mac-address and gw-priority"
                )
                raise ValueError(f"{key!r} is not known in {text!r}; known are {known}")
    if not name:
        raise ValueError(f"{text!r} names no network; write name=yard,alias=front")
    return name, endpoint


def parse_gpus(text: str) -> list[dict[str, Any]]:
    """`all`, `2`, `device=0,1`, `driver=nvidia,count=1`; values with commas may be in quotes."""
    request: dict[str, Any] = {"Driver": "", "DeviceIDs": [], "Capabilities": [["gpu"]]}
    key = "count"
    for word in text.replace('"', "").split(","):
        name, equals, value = word.partition("=")
        if equals:
            key = name
        else:
            value = word
        if key == "device":
            request["DeviceIDs"].append(value)
        elif key == "driver":
            request["Driver"] = value
        elif key == "count" and (value == "all" or is_number(value)):
            request["Count"] = -1 if value == "all" else int(value)
        elif key != "capabilities":
            raise ValueError(f"{text!r} is not a choice of GPUs; write all, 2 or device=0,1")
    request.setdefault("Count", 0 if request["DeviceIDs"] else -1)
    return [request]


def device_text(text: str) -> str:
    """A device of a service: `/dev/x:/dev/x:rwm`, or `nvidia.com/gpu=0` as it is."""
    return ":".join(parse_device(text).values()) if text.startswith("/") else text


def parse_generic(text: str) -> str:
    """Docker's `gpu=2` as a device of a service."""
    kind, _, count = text.partition("=")
    if not kind or not is_number(count):
        raise ValueError(f"{text!r} is not a number of devices; write for example gpu=2")
    return f"{kind}:{count}"


def parse_device(text: str) -> dict[str, str]:
    """`/dev/x[:/dev/y[:rwm]]`, or `nvidia.com/gpu=0`."""
    if not text.startswith("/") and ("=" in text or is_number(text.rpartition(":")[2])):
        return {"PathOnHost": text}
    parts = text.split(":")
    if len(parts) == 2 and set(parts[1]) <= set("rwm"):
        parts = [parts[0], parts[0], parts[1]]
    if not 1 <= len(parts) <= 3 or not all(part for part in parts):
        raise ValueError(f"{text!r} is not a device; write /dev/x or /dev/x:/dev/y:rwm")
    source, target, access = (*parts, *[""] * 2)[:3]
    return {
        "PathOnHost": source,
        "PathInContainer": target or source,
        "CgroupPermissions": access or "rwm",
    }


def parse_rate(text: str) -> dict[str, Any]:
    """`/dev/sda:1mb`, `/dev/sda:1000`."""
    path, separator, rate = text.rpartition(":")
    if not separator or not path.startswith("/"):
        raise ValueError(f"{text!r} is not a limit of a device; write /dev/sda:1mb")
    return {"Path": path, "Rate": parse_size(rate)}


def parse_weight(text: str) -> dict[str, Any]:
    """`/dev/sda:200`."""
    path, _, weight = text.rpartition(":")
    if not path.startswith("/") or not is_number(weight):
        raise ValueError(f"{text!r} is not the weight of a device; write /dev/sda:200")
    return {"Path": path, "Weight": int(weight)}


def parse_huge_pages(text: str) -> dict[str, Any]:
    """`2MB=64m`: the size of a page, and the most memory in such; -1: no limit."""
    size, separator, limit = text.partition("=")
    if not separator:
        raise ValueError(f"{text!r} is not a limit of huge pages; write 2MB=64m")
    return {"PageSize": size.upper(), "Limit": -1 if limit == "-1" else parse_size(limit)}


BANDWIDTH = r"([0-9]{1,19}(?:\.[0-9]+)?)([kmg]?)bit"


def parse_bandwidth(text: str) -> int:
    """`10mbit` as bits a second, in tc's words; -1 and 0: no limit."""
    if text in ("-1", "0"):
        return int(text)

    found = re.fullmatch(BANDWIDTH, text.lower())
    if found is None:
        raise ValueError(f"{text!r} is not a bandwidth; write 500kbit, 10mbit or 1gbit")
    return round(float(found[1]) * {"": 1.0, "k": 1e3, "m": 1e6, "g": 1e9}[found[2]])


def parse_restart(text: str) -> dict[str, Any]:
    """`no`, `always`, `unless-stopped`, `on-failure[:3]`."""
    name, _, count = text.partition(":")
    if count and not (count.isdecimal() and len(count) < 10):
        raise ValueError(f"{text!r}: maximum retry count must be an integer")
    return {"Name": name, "MaximumRetryCount": int(count or 0)}


def parse_swap(text: str) -> int:
    """A size, or -1 for no limit."""
    return -1 if text == "-1" else parse_size(text)


def parse_spread(text: str) -> dict[str, Any]:
    strategy, separator, descriptor = text.partition("=")
    if strategy != "spread" or not separator or not descriptor:
        raise ValueError(f"{text!r} is not a preference; write spread=node.labels.zone")

    for fault in spread_faults([descriptor]):
        raise ValueError(fault)
    return {"Spread": {"SpreadDescriptor": descriptor}}


def _fields(text: str) -> list[tuple[str, str]]:
    """`a=b,c,"d=e,f"` as pairs, with quotes as in CSV; a key alone has the value ""."""
    pairs = (field.partition("=") for field in _row(text))
    return [(key.strip().lower(), value) for key, _, value in pairs]


def _row(text: str) -> list[str]:
    try:
        (row,) = csv.reader([text], strict=True)
    except csv.Error, ValueError:
        raise ValueError(f"{text!r} cannot be read; its quotes do not match") from None
    return row


def _truth(text: str) -> bool:
    if text.lower() in ("", *YES):
        return True
    if text.lower() in NO:
        return False
    raise ValueError(f"{text!r} is not true or false")


def parse_mode(text: str) -> int:
    try:
        return int(text[:12], 8)
    except ValueError:
        raise ValueError(f"{text!r} is not a mode; write it in octal, such as 1777") from None
