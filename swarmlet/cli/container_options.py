"""What the flags of container_flags.py mean: the body of the call that makes a container."""

from __future__ import annotations

import os
from contextlib import contextmanager, suppress

from swarmlet.cli.app import Failure, Misuse
from swarmlet.cli.container_flags import CREATE
from swarmlet.cli.entries import last_of_each
from swarmlet.cli.flags import PAIR, find, put
from swarmlet.cli.parsing import (
    complete_variable,
    parse_endpoint,
    parse_env_file,
    parse_pairs,
)
from swarmlet.files.textfiles import decode

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any

    from swarmlet.cli.container_flags import Flag


def read_fields(options: Mapping[str, Any], flags: tuple[Flag, ...]) -> dict[str, Any]:
    """The part of a call's body that is the flags' values as they are; without those not given."""
    body: dict[str, Any] = {}
    for flag in flags:
        value = options[flag.name]
        if flag.at and value not in (None, ()) and value is not False:
            is_map = flag.type is PAIR
            put(body, flag.at, dict(value) if is_map else list(value) if flag.many else value)
    return body


def create_body(options: Mapping[str, Any], image: str, command: tuple[str, ...]) -> dict[str, Any]:
    """The body of `POST /containers/create`. Raises Failure, Misuse."""
    if options["rm"] and (options["restart"] or {}).get("Name", "no") != "no":
        raise Misuse("conflicting options: cannot specify both --restart and --rm")
    if options.get("detach") and options["attach"]:
        raise Misuse("conflicting options: cannot specify both --attach and --detach")
    streams = _attached_streams(options)
    ports = [pair for pairs in options["publish"] for pair in pairs]
    given = read_fields(options, CREATE)
    body: dict[str, Any] = {
        **given,
        "Image": image,
        "Cmd": list(command) or None,
        "OpenStdin": options["interactive"],
        "StdinOnce": options["interactive"] and "stdin" in streams,
        "AttachStdin": "stdin" in streams,
        "AttachStdout": "stdout" in streams,
        "AttachStderr": "stderr" in streams,
        "Env": read_env(options["env"], options["env_file"]),
        "Labels": _labels(options),
        "Volumes": {text: {} for text in options["volume"] if ":" not in text},
        "ExposedPorts": {
            **{target: {} for target, _ in ports},
            **{text if "/" in text else f"{text}/tcp": {} for text in options["expose"]},
        },
        "HostConfig": _host_config(given.get("HostConfig", {}), options, ports),
    }
    if options["entrypoint"] is not None:
        body["Entrypoint"] = [options["entrypoint"]]
    if check := _healthcheck(options, given.get("Healthcheck", {})):
        body["Healthcheck"] = check
    return body | _networking(options, body["HostConfig"])


def _attached_streams(options: Mapping[str, Any]) -> set[str]:
    """What is attached to: what -a says, else both outputs; and its input with -i."""
    asked = {text.lower() for text in options["attach"]}
    if unknown := asked - {"stdin", "stdout", "stderr"}:
        raise Misuse(f"--attach: {min(unknown)!r} is not stdin, stdout or stderr")
    if options.get("detach"):
        return set()
    return (asked or {"stdout", "stderr"}) | ({"stdin"} if options["interactive"] else set())


def _host_config(
    given: Mapping[str, Any],
    options: Mapping[str, Any],
    ports: list[tuple[str, dict[str, str]]],
) -> dict[str, Any]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for target, binding in ports:
        bindings.setdefault(target, []).append(binding)
    volumes = (text.partition(":") for text in options["volume"])
    binds = (f"{_absolute(source)}:{rest}" for source, colon, rest in volumes if colon)
    host = {
        **given,
        "Binds": list(dict.fromkeys(binds)),  # scripts that collect flags repeat some
        "PortBindings": bindings,
        "PublishAllPorts": options["publish_all"],
        "AutoRemove": options["rm"],
        "ConsoleSize": console_size(),
        "Privileged": options["privileged"],
        "SecurityOpt": [_security(text) for text in options["security_opt"]],
        "StorageOpt": dict(options["storage_opt"]),
        "Annotations": dict(options["annotation"]),
        "Tmpfs": {path: more for path, _, more in (t.partition(":") for t in options["tmpfs"])},
    }
    for mount in host.get("Mounts", ()):
        if mount["Type"] == "bind":
            mount["Source"] = _absolute(mount.get("Source", ""))
    if limits := host.get("Ulimits"):  # set one after the other, a lower one would bar a higher
        host["Ulimits"] = last_of_each(limits, lambda limit: limit["Name"])
    for field, texts in (("CapAdd", options["cap_add"]), ("CapDrop", options["cap_drop"])):
        if texts:
            host[field] = sorted({_capability(text) for text in texts})
    if options["restart"] is not None:
        host["RestartPolicy"] = options["restart"]
    return host


def console_size() -> list[int]:
    """Rows and columns of this terminal, with which the container's begins; zeros for none."""
    try:
        size = os.get_terminal_size()
    except OSError:
        return [0, 0]
    return [size.lines, size.columns]


def _capability(text: str) -> str:
    """`net_admin` as the kernel calls it."""
    text = text.upper()
    return text if text == "ALL" or text.startswith("CAP_") else f"CAP_{text}"


def _absolute(source: str) -> str:
    """`./here` with the whole path, as a person at a shell means it."""
    return os.path.abspath(source) if source.startswith(".") else source


def _security(text: str) -> str:
    """A seccomp profile is a file of this side."""
    name, _, value = text.partition("=" if "=" in text else ":")
    if name != "seccomp" or value in ("", "unconfined", "builtin"):
        return text
    import json

    try:
        return f"seccomp={json.dumps(json.loads(_read(value)))}"
    except OSError as exc:
        raise Failure(f"--security-opt: {value}: {exc.strerror}", 125) from None
    except ValueError as exc:
        raise Failure(f"--security-opt: {value} is not JSON: {exc}", 125) from None


def read_env(given: tuple[str, ...], files: tuple[str, ...]) -> list[str]:
    """Of files first, then of flags. Raises Misuse."""
    environment = dict(os.environ)
    found = []
    for path in files:
        with _named(f"--env-file {path}"):
            found += parse_env_file(_read_lines(path), environment)
    for text in given:
        with _named("--env"):
            found.append(complete_variable(text, environment))
    return found


def _labels(options: Mapping[str, Any]) -> dict[str, str]:
    found: dict[str, str] = {}
    for path in options["label_file"]:
        lines = [line.strip() for line in _read_lines(path)]
        with _named(f"--label-file {path}"):
            found |= parse_pairs(line for line in lines if line and not line.startswith("#"))
    return found | dict(options["label"])


@contextmanager
def _named(flag: str) -> Iterator[None]:
    """What cannot be read is a Misuse that says where it stands."""
    try:
        yield
    except ValueError as exc:
        raise Misuse(f"{flag}: {exc}") from None


def _read_lines(path: str) -> list[str]:
    try:
        return _read(path).split("\n")
    except OSError as exc:
        raise Failure(f"{path}: {exc.strerror}", 125) from None
    except ValueError as exc:
        raise Failure(f"{path}: {exc}", 125) from None


def _read(path: str) -> str:
    with open(path, "rb") as file:
        return decode(file.read())


def _healthcheck(options: Mapping[str, Any], timing: dict[str, Any]) -> dict[str, Any]:
    if options["no_healthcheck"]:
        if options["health_cmd"] or any(timing.values()):
            raise Misuse("--no-healthcheck conflicts with --health-* options")
        return {"Test": ["NONE"]}
    if options["health_cmd"]:
        return {"Test": ["CMD-SHELL", options["health_cmd"]], **timing}
    return timing


def _networking(options: Mapping[str, Any], host: dict[str, Any]) -> dict[str, Any]:
    with _named("--network"):
        asked = [parse_endpoint(text) for text in options["network"]]
    names = [name for name, _ in asked]
    if len(set(names)) < len(names):
        raise Misuse("--network: one network is named twice")
    modes = [n for n in names if n in ("host", "none") or n.startswith(("container:", "ns:"))]
    if modes and len(names) > 1:
        raise Misuse(f"conflicting options: --network {modes[0]} goes with no other network")
    first, endpoint = asked[0] if asked else ("default", {})
    if options["network_alias"]:
        aliases = [*endpoint.get("Aliases", ()), *options["network_alias"]]
        endpoint["Aliases"] = aliases
    if options["link_local_ip"]:
        addresses = endpoint.setdefault("IPAMConfig", {}).setdefault("LinkLocalIPs", [])
        addresses += options["link_local_ip"]
    for flag, path in (
        ("ip", "IPAMConfig.IPv4Address"),
        ("ip6", "IPAMConfig.IPv6Address"),
        ("mac-address", "MacAddress"),
    ):
        if address := options[flag.replace("-", "_")]:
            if find(endpoint, path) not in (None, "", address):
                raise Misuse(f"conflicting options: --{flag} and {flag}= of --network")
            put(endpoint, path, address)
    host["NetworkMode"] = first
    endpoints = {first: endpoint, **dict(asked[1:])} if asked or endpoint else {}
    return {"NetworkingConfig": {"EndpointsConfig": endpoints}}


@contextmanager
def cidfile(path: str | None) -> Iterator[Callable[[str], Any]]:
    """Yield what writes the id to a new file, which is gone again if no container was made.

    It is there before the container: one whose id nobody learns would be left over.

    Raises:
        Failure: it cannot be written, or is there already, perhaps for a container that runs.
    """
    if not path:
        yield lambda _: None
        return

    def write(id_: str) -> None:
        try:
            with open(path, "w") as file:
                file.write(id_)
        except OSError as exc:
            raise Failure(f"--cidfile: {path}: {exc.strerror}; the id is {id_}", 125) from None

    try:
        open(path, "x").close()
    except FileExistsError:
        text = "container ID file found, make sure the other container isn't running or delete"
        raise Failure(f"{text} {path}", 125) from None
    except OSError as exc:
        raise Failure(f"--cidfile: {path}: {exc.strerror}", 125) from None
    try:
        yield write
    except BaseException:
        with suppress(FileNotFoundError):
            os.unlink(path)
        raise
