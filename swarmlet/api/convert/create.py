"""The body of `POST /containers/create` as a ContainerConfig: what `docker run` can say.

Pure. A field that is known and cannot be had is refused by its name, with what to do instead; the
empty values that Docker's client sends for what was not asked for are not a request.
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Any

from swarmlet.agent.validation import check_command
from swarmlet.api.convert.containerspec import read_healthcheck, read_security
from swarmlet.api.convert.devices import read_devices
from swarmlet.api.convert.hostconfigspelling import DISABLED, host_wording
from swarmlet.api.convert.limits import read_first_limits, read_storage
from swarmlet.api.convert.localnetwork import name_of_built_in
from swarmlet.api.convert.mounts import read_bind, read_mount, read_tmpfs
from swarmlet.api.convert.network import read_driver_options
from swarmlet.api.convert.options import read_options
from swarmlet.engine.networks.addressing import (
    has_own_network,
)
from swarmlet.engine.networks.ports import expand_exposed, parse_exposed
from swarmlet.engine.records import (
    CONSOLE,
    DEFAULT_NETWORK,
    HOST_NETWORK,
    NO_NETWORK,
    OF_CONTAINER,
    OF_PATH,
    Attachment,
    ContainerConfig,
    PortRequest,
    Restart,
    RestartPolicy,
    is_group,
    path_in,
)
from swarmlet.engine.spec import volume_path
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model import HOST_GATEWAY, Healthcheck, Ulimit
from swarmlet.model.validation import check_line
from swarmlet.network.local import mac_of
from swarmlet.runtime.spec import RLIMITS
from swarmlet.util.numerals import is_number

PORTS_MAX = 65_535
USERS = ("", "private", "host")
#: Compose files have them as cpu_count and cpu_percent, and Docker on Linux ignores them.
WINDOWS_CPUS = ("CpuCount", "CpuPercent")
CONSOLE_SIDE_MAX = 10_000
CONTAINER_MODES = re.compile(r"container:.+\Z|ns:/.+\Z")
DEVICE_RULE = re.compile(r"[abc] ([0-9]+|\*):([0-9]+|\*) [rwm]{1,3}\Z")
DNS_NAME = re.compile(r"[A-Za-z0-9][\w.-]{0,252}", re.ASCII)
MAC = re.compile(
    r"([0-9a-f]{2}([:-][0-9a-f]{2}){5}|[0-9a-f]{4}(\.[0-9a-f]{4}){2})\Z", re.IGNORECASE
)


def read_create(body: Any, identify: Callable[[str], str] = str) -> ContainerConfig:
    """*identify* gives the same for the name and the id of a network.

    Raises SpecError with the path to the first invalid field.
    """
    fields = Fields(body)
    host = fields.child("HostConfig") or Fields({}, "HostConfig")
    networking = fields.child("NetworkingConfig")
    config = ContainerConfig(
        image=fields.text("Image"),
        entrypoint=read_command(fields, "Entrypoint"),
        command=read_command(fields, "Cmd"),
        env=read_env(fields),
        **read_options(fields, "run"),
        domainname=fields.text("Domainname"),
        stdin_once=fields.flag("StdinOnce"),
        attach_stdin=fields.flag("AttachStdin"),
        attach_stdout=fields.flag("AttachStdout"),
        attach_stderr=fields.flag("AttachStderr"),
        stop_grace=_stop_grace(fields),
        healthcheck=read_known_healthcheck(fields.child("Healthcheck")),
        exposed=read_exposed(fields),
        volumes=tuple(_object_keys(fields, "Volumes")),  # as written: clients compare them
    )
    if not config.image:
        raise SpecError("Image", "names no image")
    if config.directory and not config.directory.startswith("/"):
        raise SpecError("WorkingDir", f"{config.directory!r} is not an absolute path")
    mac = fields.text("MacAddress")
    # They have a meaning in an image only, whose configuration some clients send along.
    fields.ignore("OnBuild", "Shell", "ArgsEscaped")
    config = _read_host_config(config, host)
    written = host_wording(Fields(body).child("HostConfig") or Fields({}), config)
    config = replace(config, as_written={**config.as_written, **written})
    if fields.flag(DISABLED):
        as_written = {**config.as_written, DISABLED: "true"}
        config = replace(config, network=NO_NETWORK, as_written=as_written)
    if runtime := fields.text("Runtime"):  # docker-py's older calls write it here
        config = replace(config, runtime=config.runtime or runtime)
    config = _read_networks(config, networking, mac, identify)
    _check(config)
    return config


def read_command(fields: Fields, name: str) -> tuple[str, ...] | None:
    """A list, or one word; None: not said. `--entrypoint ""` comes as [""]."""
    value = fields.field(name)
    return value.words() if value.is_given else None


def read_env(fields: Fields) -> tuple[str, ...]:
    env = fields.texts("Env")
    for index, entry in enumerate(env):
        if not entry.partition("=")[0]:
            raise SpecError(f"{fields.at('Env')}[{index}]", "is not NAME=VALUE")
    return env


def _stop_grace(fields: Fields) -> float | None:
    if not fields.has("StopTimeout"):
        return None
    seconds = fields.integer("StopTimeout")
    return float("inf") if seconds < 0 else float(seconds)


def read_exposed(fields: Fields) -> tuple[str, ...]:
    # Docker takes port 0, at which nothing can listen.
    texts = [text for text in _object_keys(fields, "ExposedPorts") if text.split("/")[0] != "0"]
    ports = expand_exposed(*texts)
    try:
        return tuple(f"{port}/{protocol}" for port, protocol in ports)
    except ValueError as exc:
        raise SpecError(fields.at("ExposedPorts"), str(exc)) from None


def read_volumes(fields: Fields) -> tuple[str, ...]:
    return tuple(map(volume_path, _object_keys(fields, "Volumes")))


def _object_keys(fields: Fields, name: str) -> list[str]:
    value = fields.field(name)
    if not isinstance(value.value, dict | None):
        value.refuse('must be an object such as {"80/tcp": {}}')
    return list(value.members())


def read_known_healthcheck(fields: Fields | None) -> Healthcheck | None:
    check = read_healthcheck(fields)
    if fields is None or check is None:
        return None
    if check.test and check.test[0] not in ("NONE", "CMD", "CMD-SHELL"):
        raise SpecError(fields.at("Test"), f"{check.test[0]!r} is not NONE, CMD or CMD-SHELL")
    if check.test and check.test[0] != "NONE":
        check_command(check.test, fields.at("Test"))
    return check


def _read_host_config(config: ContainerConfig, host: Fields) -> ContainerConfig:
    log = host.child("LogConfig") or Fields({}, "HostConfig.LogConfig")
    config = replace(
        config,
        **read_options(host, "run", "HostConfig"),
        mounts=(
            *(read_bind(text, host.at("Binds")) for text in host.texts("Binds")),
            *(read_mount(mount) for mount in host.children("Mounts")),
            *(read_tmpfs(path, text) for path, text in host.text_map("Tmpfs").items()),
        ),
        volumes_from=host.texts("VolumesFrom"),
        network=_network_mode(host),
        ports=tuple(_read_ports(host)),
        publish_all=host.flag("PublishAllPorts"),
        dns=_addresses(host, "Dns"),
        hosts=read_extra_hosts(host),
        restart=read_restart(host.child("RestartPolicy")),
        auto_remove=host.flag("AutoRemove"),
        console=read_console(host, CONSOLE),
        privileged=host.flag("Privileged"),
        devices=read_devices(host),
        device_rules=_device_rules(host),
        ipc=_mode(host, "IpcMode", ("", "none", "private", "shareable", "host"), containers=True),
        pid=_mode(host, "PidMode", ("", "host"), containers=True),
        uts=_mode(host, "UTSMode", ("", "host")),
        cgroup=_mode(host, "CgroupnsMode", ("", "private", "host")),
        time=_mode(host, "TimeMode", ("", "private", "host"), containers=True),
        log_driver=log.text("Type"),
        log_options=log.text_map("Config"),
        masked_paths=_paths(host, "MaskedPaths"),
        readonly_paths=_paths(host, "ReadonlyPaths"),
        annotations=host.text_map("Annotations"),
        limits=read_first_limits(host),
        storage_bytes=read_storage(host),
        links=tuple(_read_links(host)),
        cgroup_parent=read_group(host),
        umask=_read_umask(host),
    )
    if "" in config.annotations:
        raise SpecError(host.at("Annotations"), "one has no name; write key=value")
    # Compose sends "" for a variable that is not set.
    search, options = (tuple(filter(None, one)) for one in (config.dns_search, config.dns_options))
    config = replace(config, dns_search=search, dns_options=options)
    check_mode(config.userns, host.at("UsernsMode"), USERS)
    check_ulimits(config.ulimits, host.at("Ulimits"))
    config = read_security(config, host)
    shown = {name: json.dumps(text) for name, text in _read_rest(host).items() if text}
    return replace(config, as_written={**config.as_written, **shown})


def _read_umask(host: Fields) -> int | None:
    if not host.has("Umask"):
        return None
    if (umask := host.integer("Umask", least=0)) > 0o777:
        raise SpecError(host.at("Umask"), f"{umask:#o} is not a umask, which is 0 to 777 in octal")
    return umask


def read_group(host: Fields) -> str:
    text = host.text("CgroupParent")
    if text and not is_group(text):
        raise SpecError(
            host.at("CgroupParent"), f"{text[:60]!r} is not a control group such as /jobs"
        )
    return text


def read_console(fields: Fields, usual: tuple[int, int]) -> tuple[int, int]:
    """ConsoleSize: rows and columns; *usual* for the zeros of a client without a terminal."""
    size = fields.take("ConsoleSize") or [0, 0]
    if not (
        isinstance(size, list)
        and len(size) == 2
        and all(type(side) is int and 0 <= side <= CONSOLE_SIDE_MAX for side in size)
    ):
        raise SpecError(fields.at("ConsoleSize"), "must be [rows, columns], such as [24, 80]")
    return (size[0], size[1]) if all(size) else usual


def _read_rest(host: Fields) -> dict[str, str | int]:
    """Refuse by name what Docker has and we do not; return what has no effect and is shown."""
    for name, reason in (
        ("IOMaximumIOps", "exists on Windows only"),
        ("IOMaximumBandwidth", "exists on Windows only"),
        ("Cgroup", "does not exist on Linux"),
    ):
        host.refuse(name, reason)
    shown: dict[str, str | int] = {name: host.integer(name) for name in WINDOWS_CPUS}
    shown["ContainerIDFile"] = host.text("ContainerIDFile")
    isolation = shown["Isolation"] = host.text("Isolation")
    if isolation.lower() not in ("", "default"):
        raise SpecError(host.at("Isolation"), f"{isolation!r}: exists on Windows only")
    driver = shown["VolumeDriver"] = host.text("VolumeDriver")
    if driver not in ("", "local"):
        reason = "volumes are directories of this host: the only driver is local"
        raise SpecError(host.at("VolumeDriver"), f"{driver!r}: {reason}")
    discarded_of_host(host)  # create_container() tells of it
    return shown


def discarded_of_host(host: Fields) -> list[str]:
    """Warn of what a container is made without. Raises SpecError."""
    asked = filter(host.integer, WINDOWS_CPUS)
    of_windows = [f"{name} discarded: it exists on Windows only; use --cpus" for name in asked]
    return discarded_of_kernel(host) + of_windows


def discarded_of_kernel(limits: Fields) -> list[str]:
    """Warn of limits of the kernel's own memory. Raises SpecError."""
    return [
        f"{name} discarded: kernels have no such limit any more; use --memory"
        for name in ("KernelMemory", "KernelMemoryTCP")
        if limits.integer(name) > 0
    ]


def read_restart(fields: Fields | None) -> RestartPolicy:
    if fields is None:
        return RestartPolicy()
    name = fields.choice("Name", Restart, Restart.NO)
    attempts = fields.integer("MaximumRetryCount", least=0)
    if attempts and name is not Restart.ON_FAILURE:
        raise SpecError(
            fields.at("MaximumRetryCount"),
            "invalid restart policy: maximum retry count can only be used with 'on-failure'",
        )
    return RestartPolicy(name, attempts)


def _read_links(fields: Fields) -> Iterator[str]:
    """`db:alias`, `db`, and as `inspect` shows them: `/db:/web/alias`."""
    for index, text in enumerate(fields.texts("Links")):
        name, _, alias = text.partition(":")
        alias = alias.rpartition("/")[2] or name.strip("/")
        if not (name.strip("/") and DNS_NAME.fullmatch(alias)):
            raise SpecError(f"{fields.at('Links')}[{index}]", f"{text[:60]!r} is not NAME:ALIAS")
        yield f"{name.strip('/')}:{alias}"


def _network_mode(host: Fields) -> str:
    mode = host.text("NetworkMode")
    if mode in ("", "default"):
        return DEFAULT_NETWORK
    if mode == OF_CONTAINER:
        raise SpecError(host.at("NetworkMode"), "names no container")
    if mode.startswith(OF_PATH) and not path_in(mode).startswith("/"):
        raise SpecError(host.at("NetworkMode"), f"{mode!r} is not ns: with an absolute path")
    return name_of_built_in(mode)


def _mode(host: Fields, name: str, allowed: tuple[str, ...], *, containers: bool = False) -> str:
    mode = host.text(name)
    if not (containers and CONTAINER_MODES.match(mode)):
        more = ", container:NAME and ns:/PATH" if containers else ""
        check_mode(mode, host.at(name), allowed, more)
    return mode


def check_mode(mode: str, path: str, allowed: tuple[str, ...], more: str = "") -> None:
    if mode not in allowed:
        known = ", ".join(word for word in allowed if word)
        raise SpecError(path, f"{mode!r} is not supported; there are {known}{more}")


def _read_ports(host: Fields) -> Iterable[PortRequest]:
    count = 0
    for target_text, bindings in host.field("PortBindings").members().items():
        path = bindings.path
        try:
            (target,), protocol = parse_exposed(target_text)
        except ValueError:
            raise SpecError(path, "is not a port such as 80/tcp") from None
        entries = [Fields(entry.value, entry.path) for entry in bindings.items()]
        for binding in entries or [Fields({}, path)]:
            address, port = binding.text("HostIp"), binding.text("HostPort")
            count += 1
            if count > PORTS_MAX:
                raise SpecError(path, f"more than {PORTS_MAX} published ports")
            first, last = _port_range(port, binding.at("HostPort"))
            yield PortRequest(
                target=target,
                protocol=protocol,
                address=_host_address(address, binding.at("HostIp")),
                first=first,
                last=last,
            )


def _port_range(text: str, path: str) -> tuple[int, int]:
    if text in ("", "0"):
        return 0, 0
    first, dash, last = text.partition("-")
    parts = (first, last) if dash else (first, first)
    if not all(is_number(part) and 0 < int(part) <= 65535 for part in parts):
        raise SpecError(path, f"{text[:60]!r} is not a port")
    low, high = int(parts[0]), int(parts[1])
    if high < low:
        raise SpecError(path, f"{text!r} ends before it begins")
    return low, high


def _host_address(text: str, path: str) -> str:
    if not text:
        return ""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise SpecError(path, f"{text[:60]!r} is not an IP address") from None
    if "%" in text:  # Python takes any text after it, and nftables none
        raise SpecError(path, f"{text[:60]!r} names an interface; leave out the % and what follows")
    return str(getattr(address, "ipv4_mapped", None) or address)


def _addresses(host: Fields, name: str) -> tuple[str, ...]:
    found = tuple(filter(None, host.texts(name)))
    for index, text in enumerate(found):
        try:
            ipaddress.ip_address(text)
        except ValueError:
            where = f"{host.at(name)}[{index}]"
            raise SpecError(where, f"{text[:60]!r} is not an address") from None
    return found


def read_extra_hosts(host: Fields) -> tuple[str, ...]:
    """ExtraHosts: "name:address", or "name alias:address". Raises SpecError."""
    found = []
    for index, text in enumerate(host.texts("ExtraHosts")):
        name, separator, address = text.partition(":")
        path = f"{host.at('ExtraHosts')}[{index}]"
        if not (name.strip() and separator and address) or set("\t\n\0") & set(name):
            raise SpecError(path, f"{text[:60]!r} is not NAME:ADDRESS")
        if address == HOST_GATEWAY:
            found.append(text)
            continue
        try:
            ipaddress.ip_address(address.strip("[]"))
        except ValueError:
            raise SpecError(path, f"{address[:60]!r} is not an address") from None
        found.append(f"{name}:{address.strip('[]')}")
    return tuple(found)


def _device_rules(host: Fields) -> tuple[str, ...]:
    rules = host.texts("DeviceCgroupRules")
    for index, rule in enumerate(rules):
        if not DEVICE_RULE.match(rule):
            path = f"{host.at('DeviceCgroupRules')}[{index}]"
            raise SpecError(path, f"invalid device cgroup format '{rule[:60]}'; 'c 13:* rwm'")
    return rules


def check_ulimits(limits: Iterable[Ulimit], path: str) -> None:
    """Raise SpecError for a ulimit that the kernel does not have."""
    for index, limit in enumerate(limits):
        if f"RLIMIT_{limit.name.upper()}" not in RLIMITS:
            reason = f"invalid ulimit type: {limit.name[:40]}"
            raise SpecError(f"{path}[{index}].Name", reason)
        if limit.hard != -1 and (limit.soft > limit.hard or limit.soft == -1):
            reason = f"the soft limit {limit.soft} is above the hard limit {limit.hard}"
            raise SpecError(f"{path}[{index}]", reason)


def _paths(host: Fields, name: str) -> tuple[str, ...] | None:
    """None: as usual; (): nothing (`--security-opt systempaths=unconfined`)."""
    return host.texts(name) if host.has(name) else (host.texts(name) or None)


def _read_networks(
    config: ContainerConfig, fields: Fields | None, mac: str, identify: Callable[[str], str]
) -> ContainerConfig:
    attachments: list[Attachment] = []
    if fields is not None:
        for name, value in fields.field("EndpointsConfig").members().items():
            if not (name or has_own_network(config.network)):
                continue
            # Programs in Go put in the name of their setting, also where that is empty.
            network = DEFAULT_NETWORK if name == "default" else name or config.network
            network = name_of_built_in(network)
            attachments.append(read_endpoint(network, Fields(value.value, value.path)))
    # A copy of a container that was moved to none has the mode of before, and must stay cut off.
    if not has_own_network(config.network) or any(a.network != NO_NETWORK for a in attachments):
        attachments = [a for a in attachments if a.network not in (HOST_NETWORK, NO_NETWORK)]
    attachments.sort(key=lambda a: identify(a.network) != identify(config.network))
    config = replace(config, attachments=tuple(attachments))
    if mac:  # of clients before API 1.44
        own, rest = _main_network(config)
        own = replace(own, asked_mac=_mac(mac, "MacAddress"))
        config = replace(config, attachments=(own, *rest))
    return _place_links(config)


def _main_network(config: ContainerConfig) -> tuple[Attachment, list[Attachment]]:
    """Return what is asked of the first network (the mode's, if named), and of the others."""
    asked = list(config.attachments)
    if not (asked and has_own_network(config.network)):
        return Attachment(network=config.network), asked
    return asked[0], asked[1:]


def _place_links(config: ContainerConfig) -> ContainerConfig:
    """Links are the container's on the default bridge, and of one network everywhere else.

    Docker's client writes them in HostConfig and at the network, others in one of these places.
    """
    own, rest = _main_network(config)
    links = tuple(dict.fromkeys((*config.links, *own.links)))
    if own.network == DEFAULT_NETWORK or not has_own_network(own.network):
        own, config = replace(own, links=()), replace(config, links=links)
    elif links:
        own, config = replace(own, links=links), replace(config, links=())
    return replace(config, attachments=(own, *rest)) if links else config


def read_endpoint(network: str, fields: Fields) -> Attachment:
    """What is asked of one network. Raises SpecError."""
    address = address_ipv6 = ""
    link_local: tuple[str, ...] = ()
    if (ipam := fields.child("IPAMConfig")) is not None:
        address, address_ipv6 = _own_address(ipam, 4), _own_address(ipam, 6)
        link_local = tuple(dict.fromkeys(_link_local(ipam)))
    aliases, mac = fields.texts("Aliases"), fields.text("MacAddress")
    if _is_mac_of_address(mac, fields):
        mac = ""  # a copy from `inspect`; the next container at that address gets this one
    options = read_driver_options(fields)
    fields.ignore(
        "NetworkID",
        "EndpointID",
        "Gateway",
        "IPAddress",
        "IPPrefixLen",
        "IPv6Gateway",
        "GlobalIPv6Address",
        "GlobalIPv6PrefixLen",
        "DNSNames",
    )
    return Attachment(
        network=network,
        aliases=aliases,
        asked_address=address,
        asked_ipv6=address_ipv6,
        asked_mac=_mac(mac, fields.at("MacAddress")) if mac else "",
        options=options,
        link_local=link_local,
        links=tuple(_read_links(fields)),
        priority=fields.integer("GwPriority"),
    )


def _is_mac_of_address(mac: str, endpoint: Fields) -> bool:
    try:
        return mac == mac_of(ipaddress.ip_address(endpoint.text("IPAddress")))
    except ValueError, SpecError:
        return False


#: Not is_link_local: to some releases of Python ::ffff:169.254.0.1 is, too.
LINK_LOCAL = ipaddress.ip_network("169.254.0.0/16"), ipaddress.ip_network("fe80::/10")


def _link_local(ipam: Fields) -> Iterator[str]:
    for text in ipam.texts("LinkLocalIPs"):
        address = _host_address(text, ipam.at("LinkLocalIPs"))
        if not (address and any(ipaddress.ip_address(address) in one for one in LINK_LOCAL)):
            reason = f"{text[:40]!r} is not a link-local address, such as 169.254.34.68 or fe80::68"
            raise SpecError(ipam.at("LinkLocalIPs"), reason)
        yield address


def _own_address(ipam: Fields, version: int) -> str:
    name = f"IPv{version}Address"
    text = ipam.text(name)
    address = _host_address(text, ipam.at(name))
    if address and ipaddress.ip_address(address).version != version:
        raise SpecError(ipam.at(name), f"{address} is not an address of IPv{version}")
    return address


def _mac(text: str, path: str) -> str:
    if not MAC.match(text):
        raise SpecError(path, f"{text[:40]!r} is not a MAC address")
    mac = bytes.fromhex(re.sub("[:.-]", "", text)).hex(":")
    if int(mac[:2], 16) & 1 or not mac.strip("0:"):
        raise SpecError(path, f"{text!r} is not the address of one interface; begin it with 02:")
    return mac


def _check(config: ContainerConfig) -> None:
    """Raise SpecError for what is invalid, or does not go together."""
    for texts, path in (
        ((config.hostname,), "Hostname"),
        ((config.domainname,), "Domainname"),
        (config.dns_search, "HostConfig.DnsSearch"),
        (config.dns_options, "HostConfig.DnsOptions"),
        (config.hosts, "HostConfig.ExtraHosts"),
    ):
        for text in texts:
            check_line(text, path)
    shared = config.network != NO_NETWORK and not has_own_network(config.network)
    if config.auto_remove and config.restart.name is not Restart.NO:
        raise SpecError("HostConfig.RestartPolicy", "can't create 'AutoRemove' container with it")
    if config.network_of:
        for asked, name in (
            (config.hostname, "hostname"),
            (config.dns, "dns"),
            (config.hosts, "custom host-to-IP mapping"),
            (config.exposed and config.publish_all, "port exposing"),
            (config.ports, "port publishing"),
        ):
            if asked:
                text = f"conflicting options: {name} and the container type network mode"
                raise SpecError("HostConfig.NetworkMode", text)
    for field in ("NetworkIn", "NetworkOut"):
        limit = config.limits.network_in if field == "NetworkIn" else config.limits.network_out
        if limit > 0 and (shared or config.network == NO_NETWORK):
            text = f"needs a network of the container's own, not {config.network}"
            raise SpecError(f"HostConfig.{field}", text)
    if config.uts == HOST_NETWORK and config.hostname:
        raise SpecError("HostConfig.UTSMode", "conflicting options: hostname and the UTS mode")
    if shared and any(
        a.asked_address or a.asked_ipv6 or a.link_local or a.aliases for a in config.attachments
    ):
        text = "conflicting options: a shared network has no address or alias of its own"
        raise SpecError("NetworkingConfig", text)
    targets = [point.target for point in config.mounts]
    for name, paths in (("HostConfig.Binds or Mounts", targets), ("Volumes", config.volumes)):
        if "/" in map(volume_path, filter(None, paths)):
            raise SpecError(name, "invalid specification: destination can't be '/'")
    for attachment in config.attachments:
        if attachment.asked_mac and int(attachment.asked_mac[:2], 16) & 1:
            raise SpecError("MacAddress", f"{attachment.asked_mac} is a group's address")


# Addresses that are asked for a container that has no interface of its own.
#
# The *body* is that of `POST /containers/create`, which read_create() has taken.


def discarded_addresses(body: Any, mode: str) -> list[str]:
    """Return a warning for each kind of address that has no effect with the network *mode*."""
    if has_own_network(mode):
        return []
    fields = Fields(body)
    endpoints = fields.within("NetworkingConfig").field("EndpointsConfig").members()
    asked = [
        read_endpoint(name, Fields(one.value, one.path)) for name, one in endpoints.items() if name
    ]
    kinds = {
        "The MAC address is": fields.text("MacAddress") or any(a.asked_mac for a in asked),
        "IP addresses are": any(a.asked_address or a.asked_ipv6 or a.link_local for a in asked),
    }
    where = f"when using {mode.partition(':')[0]} network mode"
    return [f"{what} discarded {where}" for what, is_asked in kinds.items() if is_asked]
