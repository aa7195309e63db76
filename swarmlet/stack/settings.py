"""A service's spec as settings in Compose's words, for a plan. Pure.

Every field of the spec becomes a setting. One that WORDS does not have gets its name in lower case
with underscores, which is Compose's word for most, so no difference can stay unseen.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from swarmlet.model import NAMESPACE
from swarmlet.model.routes import LABEL as ROUTES
from swarmlet.model.routes import split_routes
from swarmlet.stack.compose.binds import directory_mount
from swarmlet.stack.compose.export import SAME, duration_text, size_text
from swarmlet.stack.compose.services import DATA, OWN

Document = dict[str, Any]
#: By its path in a Compose file. A list has entries that come and go; all else is one text.
type Settings = dict[str, str | list[str]]
ARROW = "→"
#: The words for a path of fields. A field that is not named here is appended to its parent's word.
WORDS = {
    **{f"ContainerSpec.{field}": word for field, word in SAME.items()},
    **{f"Swarmlet.{field}": f"x-swarmlet.{word}" for word, field in OWN.items()},
    "ContainerSpec": "",
    "ContainerSpec.Mounts": "volumes",
    "ContainerSpec.Hosts": "extra_hosts",
    "ContainerSpec.Privileges": "security_opt",
    "ContainerSpec.DNSConfig.Nameservers": "dns",
    "ContainerSpec.DNSConfig.Search": "dns_search",
    "ContainerSpec.DNSConfig.Options": "dns_opt",
    "Labels": "deploy.labels",
    "Resources": "deploy.resources",
    "RestartPolicy": "deploy.restart_policy",
    "Placement": "deploy.placement",
    "Placement.MaxReplicas": "deploy.placement.max_replicas_per_node",
    "LogDriver": "logging",
    "LogDriver.Name": "logging.driver",
    "Mode.Replicated": "deploy",
    "Mode.ReplicatedJob.TotalCompletions": "deploy.replicas",
    "Mode.ReplicatedJob": "x-swarmlet",
    "EndpointSpec": "",
    "EndpointSpec.Mode": "deploy.endpoint_mode",
    "UpdateConfig": "deploy.update_config",
    "RollbackConfig": "deploy.rollback_config",
    "Swarmlet": "",
    "Swarmlet.Userns": "userns_mode",
    "Swarmlet.AppArmor": "security_opt.apparmor",
}
NAMES = {"NanoCPUs": "cpus", "MemoryBytes": "memory", "SwapBytes": "swap", "SizeBytes": "size"}
#: Maps whose keys are the user's own.
PAIRS = ("Labels", "Sysctls", "Options", "DriverOpts")
COMMANDS = ("Command", "Args", "Test")
DURATION = re.compile(
    r"Delay|Window|Monitor|Timeout|Deadline|\w*(Interval|Period)|ReplaceAfter|DrainConnections"
)
MODES = {"Global": "global", "ReplicatedJob": "replicated-job", "GlobalJob": "global-job"}
#: What a plan shows of a new service, and in which order.
SUMMARY = ("image", "deploy.mode", "deploy.replicas", "ports", "x-swarmlet.routes", "volumes")


def settings_of(spec: Document, stack: str, files: Mapping[str, str]) -> Settings:
    """*spec* is comparable(). *files* has what the file calls secrets and configs, by name."""
    return dict(_Writer(stack, files).service(spec))


def changed_settings(old: Settings, new: Settings) -> Iterator[str]:
    """`word: old → new`, and of lists what is taken out and put in."""
    for word in sorted({**old, **new}, key=lambda word: not word.endswith("image")):
        before, after = old.get(word), new.get(word)
        if before == after:
            continue
        if isinstance(before, list) or isinstance(after, list):
            lines = [f"{word}: - {one}" for one in before or () if one not in (after or ())]
            lines += (f"{word}: + {one}" for one in after or () if one not in (before or ()))
            yield from lines or [f"{word}: in another order"]
            continue
        if word.endswith("image") and before and after:
            before, after = _images(before, after)
        yield f"{word}: {before or '(none)'} {ARROW} {after or '(none)'}"


def summary(settings: Settings) -> Iterator[str]:
    for wanted in SUMMARY:
        for word, value in settings.items():
            if word == wanted or (word.startswith("sidecars.") and word.endswith(f".{wanted}")):
                text = ", ".join(value) if isinstance(value, list) else value
                yield f"{word}: {_short_digest(text) if wanted == 'image' else text}"


def _images(old: str, new: str) -> tuple[str, str]:
    """Digests are shown only where the tags do not tell the difference."""
    tags = old.partition("@")[0], new.partition("@")[0]
    return tags if tags[0] != tags[1] else (_short_digest(old), _short_digest(new))


def _short_digest(image: str) -> str:
    return re.sub(r"(@sha256:[0-9a-f]{12})[0-9a-f]+", r"\1", image)


def _word(field: str) -> str:
    return NAMES.get(field) or re.sub("(?<=[a-z])(?=[A-Z])", "_", field).lower()


def _text(field: str, value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int) and value >= 0:
        if DURATION.fullmatch(field):
            return duration_text(value)
        if field.endswith(("Bytes", "Size")):
            return size_text(value)
        if field == "NanoCPUs":
            return f"{value / 1e9:.9f}".rstrip("0").rstrip(".")
        if field == "Mode":
            return f"0{value:o}"
    if isinstance(value, list):
        words = [_text("", one) for one in value]
        return shlex.join(words) if field in COMMANDS else ",".join(words)
    if isinstance(value, Mapping):
        return " ".join(_options(value))
    text = str(value)
    return text if text.isprintable() and text else json.dumps(text, ensure_ascii=False)


def _options(fields: Mapping[str, Any], parent: str = "") -> Iterator[str]:
    for field, value in fields.items():
        if isinstance(value, Mapping):
            yield from _options(value, field)
        elif field != NAMESPACE:
            is_own = parent in PAIRS
            yield f"{field if is_own else _word(field)}={_text('' if is_own else field, value)}"


def _entry(short: str, rest: Mapping[str, Any], **usual: Any) -> str:
    """The short syntax, and behind it the fields for which that has no place."""
    options = ", ".join(_options({k: v for k, v in rest.items() if (k, v) not in usual.items()}))
    return f"{short} ({options})" if options else short


class _Writer:
    def __init__(self, stack: str, files: Mapping[str, str]) -> None:
        self._prefix = f"{stack}_"
        self._files = files
        self._bound: list[Document] = []
        self._entries: dict[str, Callable[[Document], str]] = {
            "Mounts": self._mount,
            "Secrets": self._file,
            "Configs": self._file,
            "Networks": self._network,
            "Ports": self._port,
        }

    def service(self, spec: Document) -> Iterator[tuple[str, str | list[str]]]:
        own, labels = dict(spec.get("Swarmlet") or {}), dict(spec["Labels"])
        self._bound, sidecars = own.pop("Ports", []), own.pop("Containers", [])
        fields = {**spec["TaskTemplate"], **spec, "Swarmlet": own, "Labels": labels}
        del fields["TaskTemplate"]
        if routes := labels.pop(ROUTES, ""):
            yield "x-swarmlet.routes", split_routes(routes)
        for word, label in DATA.items():
            if label in labels:
                yield f"x-swarmlet.{word}", labels.pop(label)
        yield from (("deploy.mode", MODES[mode]) for mode in spec["Mode"] if mode in MODES)
        yield from self._fields(fields, "", "")
        for sidecar in sidecars:
            own = dict(sidecar)
            fields = {
                "ContainerSpec": own.pop("ContainerSpec"),
                "Resources": {key: own.pop(key, {}) for key in ("Limits", "Reservations")},
                "Swarmlet": own,
            }
            prefix = f"sidecars.{own.pop('Name')}."
            yield from ((prefix + word, one) for word, one in self._fields(fields, "", ""))
        if len(sidecars) > 1:
            yield "sidecars", [one["Name"] for one in sidecars]

    def _fields(
        self, fields: Mapping[str, Any], parent: str, parent_word: str
    ) -> Iterator[tuple[str, str | list[str]]]:
        for field, value in fields.items():
            path = f"{parent}.{field}".lstrip(".")
            word = WORDS.get(path, f"{parent_word}.{_word(field)}".lstrip("."))
            if field == "Env":
                pairs = (text.partition("=") for text in value)
                for name, equals, text in pairs:
                    yield f"{word}.{name}", _text("", text) if equals else "(no value)"
            elif field in PAIRS and isinstance(value, Mapping):
                yield from ((f"{word}.{key}", _text("", one)) for key, one in value.items())
            elif isinstance(value, Mapping):
                yield from self._fields(value, path, word)
            elif isinstance(value, list) and field not in COMMANDS:
                write = self._entries.get(field) or (lambda one: _text("", one))
                yield from [(word, list(map(write, value)))] if value else ()
            elif value is not None:
                yield word, _text(field, value)

    def _short(self, name: str) -> str:
        return name.removeprefix(self._prefix)

    def _mount(self, mount: Document) -> str:
        if mount == directory_mount(mount["Target"]):
            return f"{mount['Target']} (a directory of the stack's files)"
        rest = dict(mount)
        source, target = self._short(rest.pop("Source", "")), rest.pop("Target")
        short = ":".join(filter(None, (source, target, "ro" * rest.pop("ReadOnly", False))))
        return _entry(short, rest, Type="bind" if source.startswith("/") else "volume")

    def _file(self, reference: Document) -> str:
        name = reference.get("SecretName") or reference["ConfigName"]
        short, file = self._files.get(name, self._short(name)), dict(reference.get("File") or {})
        if (target := file.pop("Name", short)) != short:
            short += f":{target}"
        return _entry(short, file, UID="0", GID="0", Mode=0o444)

    def _network(self, network: Document) -> str:
        rest = dict(network)
        return _entry(self._short(rest.pop("Target")), rest)

    def _port(self, port: Document) -> str:
        rest = dict(port)
        key = rest.pop("PublishedPort", 0), rest.pop("TargetPort"), rest.pop("Protocol")
        bound = (
            one.get("IP", "")
            for one in self._bound
            if (one.get("Published", 0), one["Target"], one["Protocol"]) == key
        )
        address = ",".join(f"[{one}]" if ":" in one else one for one in bound)
        short = ":".join(str(part) for part in (address, *key[:2]) if part)
        short += f"/{key[2]}" if key[2] != "tcp" else ""
        return _entry(short, {"Mode": rest.pop("PublishMode"), **rest}, Mode="ingress")
