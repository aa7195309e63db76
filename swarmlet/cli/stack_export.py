"""`swarmlet export NAME --as compose|kubernetes`: a stack or a service as a file."""

from __future__ import annotations

import sys
from typing import Any

from swarmlet.cli.app import App, Failure, progress
from swarmlet.stack.compose.export import write_compose
from swarmlet.stack.compose.interpolation import escaped
from swarmlet.stack.compose.translate import Stack, read_text
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.exportnote import SECTION
from swarmlet.stack.kubernetes.export import write_manifests
from swarmlet.stack.kubernetes.manifests import read_manifests
from swarmlet.stack.origins import take_origins
from swarmlet.stack.plan import CREATE, Present, named, stack_of
from swarmlet.stack.survey import earlier_of, look_around, survey
from swarmlet.stack.yamlfile import read_documents, write_documents

EXPLAINED = "# What Compose cannot say. Only `swarmlet stack deploy` reads it; you may take it out."


def export_stack(app: App, name: str, output: str, form: str) -> None:
    """Write the file, and say what it does not say. Raises Failure."""
    present = look_around(app.client)
    services = present.of_stack("service", name)
    if not services:
        if name not in present.service:
            raise Failure(f"there is neither a stack nor a service {name}; `swarmlet stack ls`")
        services = {name: present.service[name]}
        name = stack_of(services[name]) or name
    for row in services.values():  # it names objects that the exported file does not have
        take_origins(row["Spec"])
    write, read = FORMS[form]
    try:
        text = write(name, services, present)
        again = read(app, name, text)
    except Unreadable as exc:
        raise Failure(f"the file could not be deployed: {exc}; export single services") from None
    if output == "-":
        sys.stdout.write(text)
    else:
        try:
            with open(output, "w", encoding="utf-8") as file:
                file.write(text)
        except OSError as exc:
            raise Failure(f"{output}: {exc.strerror}") from None
    for line in find_lost(app, again):
        progress(f"not in the file: {line}")


def compose_text(name: str, services: dict[str, Any], present: Present) -> str:
    specs = [named(row["Spec"], present) for row in services.values()]
    rows = {"network": present.network, "secret": present.secret, "config": present.config}
    document = write_compose(name, specs, rows)
    text = write_documents(escaped(document))
    return text.replace(f"\n{SECTION}:\n", f"\n{EXPLAINED}\n{SECTION}:\n")


def kubernetes_text(name: str, services: dict[str, Any], present: Present) -> str:
    specs = [named(row["Spec"], present) for row in services.values()]
    rows = {"network": present.network, "secret": present.secret, "config": present.config}
    return write_documents(*write_manifests(name, specs, rows, earlier_of(present)))


def read_compose(_: App, name: str, text: str) -> tuple[list[Stack], Findings]:
    findings = Findings()
    return [read_text(name, text, findings)], findings


def read_kubernetes(app: App, name: str, text: str) -> tuple[list[Stack], Findings]:
    findings = Findings()
    earlier = earlier_of(look_around(app.client))
    return read_manifests(read_documents(text.encode(), name), findings, name, earlier), findings


def find_lost(app: App, again: tuple[list[Stack], Findings]) -> list[str]:
    """What would change if the file, which was read again, were deployed is not in it."""
    stacks, findings = again
    if findings.refusals:
        return [str(finding) for finding in findings.refusals]
    changes = [
        change
        for stack in stacks
        for change in survey(app.client, stack, prune=False, note=progress)[1]
    ]
    return [
        f"{change.kind} {change.name}: {line}"
        for change in changes
        for line in (["would be created"] if change.verb == CREATE else change.lines)
    ]


FORMS = {
    "compose": (compose_text, read_compose),
    "kubernetes": (kubernetes_text, read_kubernetes),
}
