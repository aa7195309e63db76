"""The probes of a container of Kubernetes as the checks of a task, and back. Pure."""

from __future__ import annotations

import re
from typing import Any

from swarmlet.cli.parsing import NANOSECONDS
from swarmlet.stack.tree import Spot

Document = dict[str, Any]
#: The probe that is the health check, and those that Spec.Swarmlet has.
LIVENESS = "livenessProbe"
PROBES = {"StartCheck": "startupProbe", "ReadyCheck": "readinessProbe"}
#: The times of a check, with Kubernetes' names and defaults.
TIMES = {
    "Interval": ("periodSeconds", 10),
    "Timeout": ("timeoutSeconds", 1),
    "StartPeriod": ("initialDelaySeconds", 0),
}
_URL = re.compile(r"(https?|tcp|grpc)://:(\d{1,5})(/\S*)?\Z")


def read_probe(container: Spot, key: str) -> Document | None:
    """The check of the probe *key*, if *container* has it and it can be kept."""
    probe = container.at(key)
    if not probe:
        return None
    test = _test(container, probe)
    if not test:
        probe.remark("cannot be asked from inside the container: write exec with a command")
        return None
    times = {
        field: probe.at(word).number(usual) * NANOSECONDS for field, (word, usual) in TIMES.items()
    }
    return {"Test": test, "Retries": probe.at("failureThreshold").number(3), **times}


def write_probe(check: Document) -> Document | None:
    kind, *words = check.get("Test") or [""]
    if kind not in ("CMD", "CMD-SHELL"):
        return None
    command = words if kind == "CMD" else ["/bin/sh", "-c", *words]
    asked: Document = {"exec": {"command": [word.replace("$", "$$") for word in command]}}
    if kind == "CMD-SHELL" and (url := _URL.match(words[0])) is not None:
        port, path = {"port": int(url[2])}, url[3] or "/"
        forms: Document = {
            "tcp": {"tcpSocket": port},
            "grpc": {"grpc": {**port, "service": path[1:]}},
            "http": {"httpGet": {"path": path, **port}},
            "https": {"httpGet": {"path": path, **port, "scheme": "HTTPS"}},
        }
        asked = forms[url[1]]
    said = {word: check.get(field, 0) // NANOSECONDS for field, (word, _) in TIMES.items()}
    said["failureThreshold"] = check.get("Retries", 0)
    return asked | {word: value for word, value in said.items() if value}


def _test(one: Spot, probe: Spot) -> list[str]:
    """The check of *probe* as our API has it: a command or a URL; nothing if it has neither."""
    command, web, connection = (probe.at(key) for key in ("exec", "httpGet", "tcpSocket"))
    call = probe.at("grpc")
    if command:
        return ["CMD", *command.at("command").texts()]
    if web:
        scheme, path = web.at("scheme").text("HTTP").lower(), web.at("path").text("/")
        if scheme not in ("http", "https"):
            web.at("scheme").refuse("is neither HTTP nor HTTPS")
        return ["CMD-SHELL", f"{scheme}://:{_port(one, web)}/{path.removeprefix('/')}"]
    if call:
        return ["CMD-SHELL", f"grpc://:{_port(one, call)}/{call.at('service').text()}"]
    return ["CMD-SHELL", f"tcp://:{_port(one, connection)}"] if connection else []


def _port(one: Spot, asked: Spot) -> str:
    """The number of the port that a probe names."""
    named = asked.at("port").text()
    ports = (port for port in one.at("ports").each() if port.at("name").text() == named)
    return next((port.at("containerPort").text() for port in ports), named)
