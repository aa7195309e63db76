"""Templates in services, with Docker's words: `--env 'SLOT={{.Task.Slot}}'`.

Pure. They may stand in the environment, the host name, the mounts and the tag of a log, and in the
content of secrets and configs that were made with `--template-driver golang`. They come from users
and are filled in by the daemon, so each has an end: of its length, and of its steps. The largest
take most of a second, so callers keep them out of the daemon's loop.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from itertools import chain
from typing import Any

from swarmlet.cluster.session import PayloadView, TaskAssignment
from swarmlet.docker.template import Budget, Template, TemplateError
from swarmlet.docker.templateparser import Functions
from swarmlet.engine.templates import (
    CHARACTERS_MAX,
    SERVICE_FUNCTIONS,
    WORK_MAX,
    expand,
    task_words,
)
from swarmlet.model import TEMPLATED, ContainerTemplate, Mount, TaskTemplate
from swarmlet.model.secretenv import PLACEHOLDER
from swarmlet.model.validation import path_of
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate


@dataclass(frozen=True, slots=True)
class Place:
    """The node that a task is on."""

    node: str
    name: str
    machine: str  # as uname says
    address: Callable[[], str] = str  # "" where it is not known


def fill_in(
    task: TaskAssignment, place: Place, *, address: str = "", lenient: bool = False
) -> TaskAssignment:
    """Return *task* with its templates filled in: those of the environment, names and mounts.

    *address* is the task's own.

    With *lenient* a text stays as it is if it only looks like a template: services that were made
    before templates were read as a whole may have such.

    Raises UnusableTemplate.
    """
    if not has_templates(task.template):
        return task
    words, budget = _words(task, place, address), Budget(CHARACTERS_MAX, WORK_MAX)

    def fill(text: str, field: str) -> str:
        is_secret = field.startswith(("command", "env", "volume option"))
        return expand(text, words, field, lenient=lenient, budget=budget, is_secret=is_secret)

    def fill_values(values: Mapping[str, str], field: str) -> dict[str, str]:
        return {name: fill(value, field) for name, value in values.items()}

    def fill_variable(container: ContainerTemplate, entry: str) -> str:
        return fill(_sparing_secrets(entry, container), f"env {entry.partition('=')[0][:60]}")

    def fill_words(container: ContainerTemplate, texts: Iterable[str]) -> tuple[str, ...]:
        if TEMPLATED not in container.labels:
            return tuple(texts)
        return tuple(fill(_sparing_secrets(text, container), "command") for text in texts)

    def fill_container(container: ContainerTemplate) -> ContainerTemplate:
        return replace(
            container,
            command=fill_words(container, container.command),
            args=fill_words(container, container.args),
            hostname=fill(container.hostname, "hostname"),
            env=tuple(fill_variable(container, entry) for entry in container.env),
            mounts=tuple(
                replace(
                    mount,
                    source=fill(mount.source, "mount source"),
                    target=fill(mount.target, "mount target"),
                    labels=fill_values(mount.labels, "volume label"),
                    driver_options=fill_values(mount.driver_options, "volume option"),
                )
                for mount in container.mounts
            ),
        )

    return replace(task, template=task.template.changed_containers(fill_container))


def _sparing_secrets(text: str, container: ContainerTemplate) -> str:
    """Quote the placeholders of the container's secrets, so that they stay in the filled text."""
    targets = {reference.target for reference in container.secrets}
    return PLACEHOLDER.sub(
        lambda match: '{{"{{"}}' + match[0][2:] if match[1] in targets else match[0], text
    )


def contents(
    task: TaskAssignment, place: Place, payloads: Mapping[str, PayloadView]
) -> dict[str, bytes]:
    """Return what the files of *task*'s secrets and configs hold, by id; *task* is filled in.

    Raises UnusableTemplate.
    """
    found = {id_: payload.data for id_, payload in payloads.items()}
    container = task.template.container
    for kind, references in (("secret", container.secrets), ("config", container.configs)):
        for reference in {one.id: one for one in references}.values():  # once for all its files
            payload = payloads.get(reference.id)
            if payload is None or not payload.is_template:
                continue
            text, words = payload.data.decode(errors="surrogateescape"), _words(task, place)
            made = _expand_payload(text, words, f"{kind} {reference.name}", container, payloads)
            found[reference.id] = made.encode(errors="surrogateescape")
    return found


def _expand_payload(
    text: str,
    words: Mapping[str, Any],
    field: str,
    container: ContainerTemplate,
    payloads: Mapping[str, PayloadView],
) -> str:
    """A failure is shown to users and logged: it quotes neither *text* nor what it reads."""
    functions, asked = _payload_functions(container, payloads), list[str]()

    def secret(name: str) -> str:
        asked.append(name)
        return str(functions["secret"](name))

    def config(name: str) -> str:
        asked.append(name)
        return str(functions["config"](name))

    def env(name: str) -> str:
        asked.append(name)
        return PLACEHOLDER.sub(lambda match: secret(match[1]), functions["env"](name))

    try:
        template = Template(text, {**functions, "secret": secret, "config": config, "env": env})
        return template.render(words, Budget(CHARACTERS_MAX, WORK_MAX))
    except TemplateError as exc:
        missing = re.fullmatch(r"\w+: the service has no \w+ as '(.*)'", str(exc))
        is_harmless = not asked or (missing and f'"{missing[1]}"' in text)
        reason = exc if is_harmless else "the reason is not shown, since it may quote a secret"
        raise UnusableTemplate(f"{field} cannot be filled in: {reason}") from None


def check_content(data: bytes) -> None:
    """Raise UnusableTemplate for a secret or config that is not a template."""
    try:
        Template(data.decode(errors="surrogateescape"), _payload_functions(None, {}))
    except TemplateError as exc:
        raise UnusableTemplate(f"the content cannot be read as a template: {exc}") from None


def has_templates(template: TaskTemplate) -> bool:
    """Most tasks have none, and are neither copied nor need the code that reads templates."""
    return any(map(_has_templates, template.containers))


def _has_templates(container: ContainerTemplate) -> bool:
    texts = (container.hostname, *container.env, *chain(*map(_texts, container.mounts)))
    return TEMPLATED in container.labels or any("{{" in text for text in texts)


def _texts(mount: Mount) -> tuple[str, ...]:
    options = (*mount.labels.values(), *mount.driver_options.values())
    return mount.source, mount.target, *options


def _words(task: TaskAssignment, place: Place, address: str = "") -> dict[str, Any]:
    """Docker's words for a task, and its address."""
    return {
        "Service": {
            "ID": task.service,
            "Name": task.service_name,
            "Labels": dict(task.service_labels),
        },
        "Node": {
            "ID": place.node,
            "Hostname": place.name,
            "Address": place.address(),
            "Platform": {"Architecture": place.machine, "OS": "linux"},
        },
        "Task": {**task_words(task.id, task.name, task.slot, task.node), "Address": address},
    }


def _payload_functions(
    container: ContainerTemplate | None, payloads: Mapping[str, PayloadView]
) -> Functions:
    """With what a secret or config may name besides: `{{env "A"}}`, `{{secret "file"}}`."""
    asked = container or ContainerTemplate(image="")
    variables = dict(entry.partition("=")[::2] for entry in asked.env)

    def read(kind: str, name: str) -> str:
        references = asked.secrets if kind == "secret" else asked.configs
        for reference in references:
            is_meant = name in (reference.target, path_of(reference, f"{kind}s"))
            if is_meant and reference.id in payloads:
                return payloads[reference.id].data.decode(errors="surrogateescape")
        raise LookupError(f"the service has no {kind} as {name!r}")

    return {
        **SERVICE_FUNCTIONS,
        "env": lambda name: variables.get(name, ""),
        "secret": lambda name: read("secret", name),
        "config": lambda name: read("config", name),
    }
