"""The probes and hooks of a container of Kubernetes as those of a task, and back. Pure."""

from __future__ import annotations

import re
import string
from typing import Any
from urllib.parse import quote

from swarmlet.docker.parsing import NANOSECONDS
from swarmlet.stack.document import Spot
from swarmlet.util.numerals import is_number

Document = dict[str, Any]
#: The probe that is the health check, and those that Spec.Swarmlet has.
LIVENESS = "livenessProbe"
PROBES = {"StartCheck": "startupProbe", "ReadyCheck": "readinessProbe"}
HOOKS = {"PostStart": "postStart", "PreStop": "preStop"}
#: The times of a check, with Kubernetes' names and defaults.
TIMES = {
    "Interval": ("periodSeconds", 10),
    "Timeout": ("timeoutSeconds", 1),
    "StartPeriod": ("initialDelaySeconds", 0),
}
#: Headers for which Kubernetes takes an empty value as none.
_OMITTED_IF_EMPTY = ("host", "accept", "user-agent")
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
    times = {  # 0 means the default, too
        field: (probe.at(word).number() or usual) * NANOSECONDS
        for field, (word, usual) in TIMES.items()
    }
    return {"Test": test, "Retries": probe.at("failureThreshold").number() or 3, **times}


def write_probe(check: Document) -> Document | None:
    kind, *words = check.get("Test") or [""]
    if kind not in ("CMD", "CMD-SHELL"):
        return None
    command = words if kind == "CMD" else ["/bin/sh", "-c", *words]
    asked: Document = {"exec": {"command": [word.replace("$", "$$") for word in command]}}
    if kind == "CMD-SHELL":
        asked = _write_url(words) or asked
    said = {word: check.get(field, 0) // NANOSECONDS for field, (word, _) in TIMES.items()}
    said["failureThreshold"] = check.get("Retries", 0)
    return asked | {word: value for word, value in said.items() if value}


def read_hooks(container: Spot) -> Document:
    found: Document = {}
    for field, key in HOOKS.items():
        hook = container.at("lifecycle", key)
        web = hook.at("httpGet")
        if command := hook.at("exec", "command").texts():
            found[field] = [{"Command": command}]
        elif seconds := hook.at("sleep", "seconds").number():
            found[field] = [{"Command": ["sleep", str(seconds)]}]
        elif web:
            found[field] = [{"Command": _request(container, web)}]
        elif hook:
            hook.remark("cannot be asked from inside the container: write exec with a command")
    return found


def write_hooks(own: Document) -> Document:
    """The `lifecycle` for Spec.Swarmlet. It holds one hook of each kind."""
    first = {key: own[field][0]["Command"] for field, key in HOOKS.items() if own.get(field)}
    return {key: _write_url(words) or {"exec": {"command": words}} for key, words in first.items()}


def _write_url(words: list[str]) -> Document | None:
    if not words or (url := _URL.match(words[0])) is None:
        return None
    port, path = {"port": int(url[2])}, url[3] or "/"
    web: Document = {"path": path, **port}
    if headers := [word.split(":", 1) for word in words[1:] if ":" in word]:
        web["httpHeaders"] = [{"name": name, "value": value.strip()} for name, value in headers]
    forms: dict[str, Document] = {
        "tcp": {"tcpSocket": port},
        "grpc": {"grpc": {**port, "service": path[1:]}},
        "http": {"httpGet": web},
        "https": {"httpGet": {**web, "scheme": "HTTPS"}},
    }
    return forms[url[1]]


def _test(one: Spot, probe: Spot) -> list[str]:
    """The check of *probe* as our API has it: a command or a URL; nothing if it has neither."""
    command, web, connection = (probe.at(key) for key in ("exec", "httpGet", "tcpSocket"))
    call = probe.at("grpc")
    if command:
        return ["CMD", *command.at("command").texts()]
    if web:
        return ["CMD-SHELL", *_request(one, web)]
    if call:
        return ["CMD-SHELL", f"grpc://:{_port(one, call)}/{call.at('service').text()}"]
    return ["CMD-SHELL", f"tcp://:{_port(one, connection)}"] if connection else []


def _request(one: Spot, web: Spot) -> list[str]:
    """The URL of an `httpGet`, and its headers."""
    scheme, path = web.at("scheme").text("HTTP").lower(), web.at("path").text("/")
    if scheme not in ("http", "https"):
        web.at("scheme").refuse("is neither HTTP nor HTTPS")
    path = quote(path.removeprefix("/"), safe=string.punctuation, errors="replace")
    words = [f"{scheme}://:{_port(one, web)}/{path}"]
    for header in web.at("httpHeaders").each():
        name, value = header.at("name").text(), header.at("value").text().strip()
        if not re.fullmatch(r"[\w-]+", name, re.ASCII) or not value.isprintable():
            header.refuse("needs a name of letters, digits and dashes, and a value of one line")
        if value or name.lower() not in _OMITTED_IF_EMPTY:
            words.append(f"{name}: {value}")
    return words


def _port(one: Spot, asked: Spot) -> str:
    """The number of the port that a probe names."""
    named = asked.at("port").text()
    ports = (port for port in one.at("ports").each() if port.at("name").text() == named)
    number = next((port.at("containerPort").text() for port in ports), named)
    if not is_number(number):
        asked.at("port").refuse("is neither a number nor the name of a port of this container")
    elif not 0 < int(number) <= 65535:
        asked.at("port").refuse("is not a port from 1 to 65535")
    return number
