"""`swarmlet daemon`: options and a TOML file become those of swarmlet.daemon, which takes over.

The file has the names of the options, with `_` or `-`:

    listen = "0.0.0.0:7947"
    advertise = "10.0.0.5"
    state-dir = "/var/lib/swarmlet"

An option on the command line wins over the file, the file over the default.
"""

from __future__ import annotations

import ipaddress
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any
lazy import difflib

from swarmlet.cli.app import Failure, Misuse
from swarmlet.cli.declare import Between, Choice, command, option
from swarmlet.files.textfiles import decode, slip_in
lazy from swarmlet import daemon as daemon_package
lazy from swarmlet.upgrade.trial import start_requested_version

CONFIG_PATH = Path("/etc/swarmlet/swarmlet.toml")
CONFIG_BYTES_MAX = 1 << 20

#: name of the option: its default, as swarmlet.daemon has it, and by that its type.
DEFAULTS: Mapping[str, Any] = {
    "state_dir": "/var/lib/swarmlet",
    "run_dir": "/run/swarmlet",
    "listen": "0.0.0.0:7947",
    "advertise": "",
    "data_path_port": 4789,
    "cgroup_parent": "swarmlet",
    "name": "",
    "log_level": "info",
    "gateway_subnet": "172.31.192.0/20",
    "address_pools": (),
    "insecure_registries": (),
    "registry_mirrors": (),
    "runtimes": (),
    "wasmtime": "",
    "listen_api": "",
    "tlscacert": "",
    "tlscert": "",
    "tlskey": "",
    "listen_metrics": "",
    "metrics_token_file": "",
    "registry_port": 5000,
    "keep_images": "whole",
    "engine_version": "",
}
TLS_FILES = ("tlscacert", "tlscert", "tlskey")
#: A registry's host, and what stands before a mirror's.
HOST = re.compile(r"[A-Za-z0-9._\[\]-]+(:[0-9]+)?")
MIRRORS_PATH = re.compile(r"(/[A-Za-z0-9._~-]+)+\Z")
#: Another OCI runtime by a name.
RUNTIME = re.compile(r"[\w.-]+=/[^,]+")
API_ADDRESS = re.compile(r"tcp://(?P<host>[0-9.]+|\[[0-9a-fA-F:.]+\]):(?P<port>[0-9]{1,5})")
#: Some programs read nothing but three numbers.
ENGINE_VERSION = re.compile(r"([0-9]{1,4}\.){2}[0-9]{1,4}")
KEPT = ("whole", "unpacked")
LOG_LEVELS = ("debug", "info", "warning", "error")
#: A smaller subnet has no room for containers.
LENGTH_MAX = 29


def read_config(text: str) -> dict[str, Any]:
    """Return the settings in *text*. Pure. Raises ValueError that names the line or the key."""
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as exc:
        for number, line in enumerate(text.split("\n"), 1):
            if slip := slip_in(line):
                raise ValueError(f"line {number} {slip}") from None
        raise ValueError(f"not TOML: {exc}") from None
    settings: dict[str, Any] = {}
    for key, value in document.items():
        name = key.replace("-", "_")
        if name not in DEFAULTS:
            near = difflib.get_close_matches(name, DEFAULTS, n=1)
            known = ", ".join(map(_key, sorted(DEFAULTS)))
            raise ValueError(f"{key}: no such setting; {_hint(near) or f'known are {known}'}")
        settings[name] = _of_kind(key, value, type(DEFAULTS[name]))
    return settings


def _of_kind(key: str, value: Any, wanted: type) -> Any:
    if wanted is tuple and isinstance(value, list) and all(isinstance(v, str) for v in value):
        return tuple(value)
    if type(value) is not wanted:
        kinds = {
            int: "a number without quotes",
            str: "text in quotes",
            tuple: 'a list such as ["a", "b"]',
        }
        raise ValueError(f"{key}: {value!r} is not {kinds[wanted]}")
    return value


def _key(name: str) -> str:
    """Return a setting's name with hyphens, as the manual has it. Underscores are read, too."""
    return name.replace("_", "-")


def _hint(near: list[str]) -> str:
    return f"did you mean {_key(near[0])}?" if near else ""


def check_settings(settings: Mapping[str, Any]) -> None:
    """Raises ValueError that names the setting."""
    port = settings["data_path_port"]
    if not 1 <= port <= 65_535:
        raise ValueError(f"data-path-port: {port} is not a port")
    if not 0 <= settings["registry_port"] <= 65_535:
        raise ValueError(
            f"registry-port: {settings['registry_port']} is not a port; 0 turns it off"
        )
    for name, known in (("log_level", LOG_LEVELS), ("keep_images", KEPT)):
        if settings[name] not in known:
            raise ValueError(f"{_key(name)}: {settings[name]!r} is not one of {', '.join(known)}")
    if (text := settings["engine_version"]) and not ENGINE_VERSION.fullmatch(text):
        raise ValueError(f"engine-version: {text!r} is not a version such as 29.0.0")
    for text in settings["runtimes"]:
        if not RUNTIME.fullmatch(text):
            raise ValueError(f"runtimes: {text!r} is not NAME=PATH, such as mine=/opt/mine")
    for text in settings["address_pools"]:
        if not _is_pool(text):
            raise ValueError(
                f"address-pools: {text!r} is not SUBNET:LENGTH, such as 10.80.0.0/16:24"
            )
    text = settings["gateway_subnet"]
    if ":" in text or not _is_subnet(text) or ipaddress.ip_network(text).num_addresses < 2:
        raise ValueError(f"gateway-subnet: {text!r} is not an IPv4 subnet such as 172.31.192.0/20")
    _check_api(settings)
    _check_metrics(settings)
    for name in ("state_dir", "run_dir", "wasmtime"):
        if not settings[name].startswith("/") and (settings[name] or name != "wasmtime"):
            raise ValueError(f"{_key(name)}: {settings[name]!r} is not an absolute path")

    for name in ("insecure_registries", "registry_mirrors"):
        for text in settings[name]:
            parts = text.split("=", 1) if name == "registry_mirrors" else [text]
            if name == "insecure_registries" and _is_subnet(text):
                continue
            if "@" in text:  # not repeated, for it has a password
                raise ValueError(f"{_key(name)}: write the host without a user or password")
            if name == "registry_mirrors":
                parts[-1] = MIRRORS_PATH.sub("", parts[-1].removeprefix("http://"))
            if not all(HOST.fullmatch(part) for part in parts):
                raise ValueError(
                    f"{_key(name)}: {text!r} is not a host; write it as in names of images"
                )


def plain_hosts(settings: dict[str, Any]) -> None:
    """Take `https://mirror.plant/` for `mirror.plant`: so Docker's settings have registries.

    A mirror keeps its `http://`.
    """
    for name, start in (
        ("insecure_registries", "^https?://"),
        ("registry_mirrors", "(^|(?<==))https://"),
    ):
        settings[name] = tuple(re.sub(start, "", text).rstrip("/") for text in settings[name])


def _is_pool(text: str) -> bool:
    subnet, _, length = text.partition(":")
    try:
        return ipaddress.IPv4Network(subnet).prefixlen <= int(length) <= LENGTH_MAX
    except ValueError:
        return False


def _is_subnet(text: str) -> bool:
    try:
        return "/" in text and bool(ipaddress.ip_network(text))
    except ValueError:
        return False


def _check_api(settings: Mapping[str, Any]) -> None:
    """Whoever reaches the API is root on this host. Raises ValueError that names the setting."""
    where = settings["listen_api"]
    files = [name for name in TLS_FILES if settings[name]]
    if not where:
        if files:
            raise ValueError(f"{files[0]}: goes with listen_api")
        return
    address = _address_in("listen-api", where, 2376)
    if files and len(files) < len(TLS_FILES):
        missing = next(name for name in TLS_FILES if name not in files)
        raise ValueError(f"{missing}: is missing; TLS needs {', '.join(TLS_FILES)}")
    if not files and not address.is_loopback:
        raise ValueError(
            f"listen-api: anyone at {address} could be root on this host: give {TLS_FILES[0]}, "
            f"{TLS_FILES[1]} and {TLS_FILES[2]}, or listen at tcp://127.0.0.1:2375"
        )


def _check_metrics(settings: Mapping[str, Any]) -> None:
    where, token_file = settings["listen_metrics"], settings["metrics_token_file"]
    if not where:
        if token_file:
            raise ValueError("metrics-token-file: goes with listen-metrics")
        return
    _address_in("listen-metrics", where, 9323)
    if not token_file.startswith("/"):
        raise ValueError("metrics-token-file: listen-metrics needs the absolute path of a token")


def _address_in(key: str, where: str, usual: int) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    found = API_ADDRESS.fullmatch(where)
    try:
        if found is None or not 1 <= int(found["port"]) <= 65_535:
            raise ValueError
        return ipaddress.ip_address(found["host"].strip("[]"))
    except ValueError:
        raise ValueError(
            f"{key}: {where!r} is not tcp://ADDRESS:PORT, such as tcp://0.0.0.0:{usual}"
        ) from None


def _read_file(path: Path, *, must_exist: bool) -> dict[str, Any]:
    try:
        with path.open("rb") as file:
            text = decode(file.read(CONFIG_BYTES_MAX))
    except FileNotFoundError:
        if must_exist:
            raise Failure(f"--config {path}: there is no such file") from None
        return {}
    except (OSError, ValueError) as exc:
        raise Failure(f"--config {path}: {exc}") from None
    try:
        return read_config(text)
    except ValueError as exc:
        raise Failure(f"{path}: {exc}", code=2) from None


#: How --help groups the options.
REGISTRIES, REMOTE = "Registry options", "Options for clients on other hosts"


@command()
@option(
    "--config", metavar="PATH", help=f"TOML file with these options; {CONFIG_PATH} if it exists."
)
@option(
    "--state-dir",
    metavar="PATH",
    help="Directory for all that must survive a reboot (default /var/lib/swarmlet).",
)
@option(
    "--run-dir",
    metavar="PATH",
    help="Directory for sockets, the API's too (default /run/swarmlet).",
)
@option(
    "--listen",
    metavar="ADDRESS:PORT",
    help="Address to listen on for other nodes, TCP and UDP (default 0.0.0.0:7947).",
)
@option(
    "--advertise",
    metavar="ADDRESS",
    help="Address by which other nodes reach this one (default: detected).",
)
@option(
    "--data-path-port",
    type=Between(1, 65535),
    help="UDP port for traffic between containers (default 4789).",
)
@option(
    "--cgroup-parent",
    metavar="NAME",
    help="Control group in which to create those of containers (default swarmlet).",
)
@option("--name", metavar="NAME", help="Name of the node (default: the host's name).")
@option(
    "--gateway-subnet",
    metavar="SUBNET",
    help="Subnet of the bridge that carries the outbound traffic of containers.",
)
@option(
    "--address-pool",
    "address_pools",
    metavar="SUBNET:LENGTH",
    multiple=True,
    help="Addresses for the networks of this host, such as 10.80.0.0/16:24 (each gets a /24).",
)
@option(
    "--insecure-registry",
    "insecure_registries",
    metavar="HOST[:PORT]|SUBNET",
    multiple=True,
    help="Registry whose certificate is not checked, and that may lack TLS.",
    group=REGISTRIES,
)
@option(
    "--registry-mirror",
    "registry_mirrors",
    metavar="[REGISTRY=]HOST[:PORT][/PATH]",
    multiple=True,
    help="Mirror to ask first for images of REGISTRY (default: Docker Hub).",
    group=REGISTRIES,
)
@option(
    "--add-runtime",
    "runtimes",
    metavar="NAME=PATH",
    multiple=True,
    help="Add an OCI runtime that --runtime can name.",
)
@option(
    "--wasmtime",
    metavar="PATH",
    help="Program that runs WebAssembly modules, in place of the Python package.",
)
@option(
    "--listen-api",
    metavar="tcp://ADDRESS:PORT",
    help="Serve the API over TCP, too. Beyond 127.0.0.1 that needs the --tls options.",
    group=REMOTE,
)
@option(
    "--registry-port",
    type=Between(0, 65535),
    help="Port on 127.0.0.1 of the swarm's registry (default 5000; 0: none).",
    group=REGISTRIES,
)
@option(
    "--keep-images",
    type=Choice(*KEPT),
    help="How images from other nodes are stored. unpacked saves space and writes (default whole).",
    group=REGISTRIES,
)
@option(
    "--tlscacert", metavar="PATH", help="CA that signs the certificates of clients.", group=REMOTE
)
@option("--tlscert", metavar="PATH", help="Certificate of the API's server.", group=REMOTE)
@option("--tlskey", metavar="PATH", help="Key of that certificate.", group=REMOTE)
@option(
    "--tlsverify",
    is_flag=True,
    help="Accepted for compatibility with Docker: over TLS clients always need a certificate.",
    group=REMOTE,
)
@option(
    "--listen-metrics",
    metavar="tcp://ADDRESS:PORT",
    help="Serve /metrics to Prometheus at this address. It needs --metrics-token-file.",
    group=REMOTE,
)
@option(
    "--metrics-token-file",
    metavar="PATH",
    help="File with the bearer token that Prometheus must send.",
    group=REMOTE,
)
@option(
    "--engine-version",
    metavar="VERSION",
    help="Docker version to report, such as 29.0.0 (default: the one that matches the API).",
)
@option(
    "--log-level",
    type=Choice(*LOG_LEVELS),
    help="Lowest level of messages in the log (default info).",
)
def daemon(config: str | None, tlsverify: bool, **options: Any) -> None:
    """Run the daemon in the foreground, until SIGTERM.

    `swarmlet install` lets systemd run it. The options can also stand in the file of --config,
    with the same names. Containers keep running when it exits, unless systemd is shutting the
    host down. SIGPWR ends it and stops them.

    swarmlet daemon --advertise 10.0.0.5
    """
    path = Path(config) if config else CONFIG_PATH
    given = {name: value for name, value in options.items() if value not in (None, ())}
    settings = {**DEFAULTS, **_read_file(path, must_exist=config is not None), **given}
    plain_hosts(settings)
    try:
        check_settings(settings)
        if tlsverify and not settings["tlscacert"]:
            raise ValueError("tlsverify: needs tlscacert, tlscert and tlskey")
    except ValueError as exc:
        raise Misuse(str(exc)) from None
    start_requested_version(Path(settings["run_dir"]))
    # The command line is a client and imports nothing of the daemon otherwise.
    daemon_package.run(**settings)
