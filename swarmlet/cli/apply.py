"""`swarmlet apply`: manifests of Kubernetes as services."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from swarmlet.addons.ingress.routes import LABEL as ROUTES
from swarmlet.cli.app import App, Failure, Misuse, progress
from swarmlet.cli.declare import command, option, pass_app, refused_option
from swarmlet.cli.deploying import (
    Deployment,
    deploy_options,
    earlier_of,
    look_around,
    survey,
)
from swarmlet.cli.secret import read_content
from swarmlet.cli.stackplan import CREATE, Change, named
from swarmlet.stack.document import Finding, Findings, Unreadable
from swarmlet.stack.kubernetes.configmaps import CONFIG_MAP, FILE
from swarmlet.stack.kubernetes.manifests import read_manifests
from swarmlet.stack.kubernetes.partial import with_kept
from swarmlet.stack.labels import FIRST_NAME
from swarmlet.stack.yamlfile import read_documents

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from swarmlet.stack.compose.translate import Stack

KINDS = (".yaml", ".yml", ".json")
OBJECTS = {"config": "ConfigMap", "secret": "Secret"}


@command()
@option(
    "-f",
    "--filename",
    "paths",
    metavar="FILE|FOLDER|-",
    multiple=True,
    help="Manifests to apply; - is standard input.",
)
@option("-R", "--recursive", is_flag=True, help="Also read the folders in FOLDER.")
@option("-n", "--namespace", default="default", help="Namespace of objects that do not name one.")
@option("--plan", is_flag=True, help="Only show what would change.")
@option(
    "--prune",
    is_flag=True,
    help="Remove services and others of the namespaces that the files no longer have.",
)
@deploy_options
@refused_option("-k", "--kustomize", reason="write `kustomize build FOLDER | swarmlet apply -f -`")
@pass_app
def apply(
    app: App,
    paths: tuple[str, ...],
    recursive: bool,
    namespace: str,
    plan: bool,
    prune: bool,
    **options: Any,
) -> None:
    """Create services from manifests of Kubernetes, or update them. Each namespace is a stack.

    swarmlet apply -f deployment.yaml
    """
    if not paths:
        raise Misuse("name the manifests: -f FILE, -f FOLDER, or -f - for standard input")
    findings = Findings()
    documents: list[Any] = []
    for path in _files(paths, recursive):
        try:
            documents += read_documents(read_content(path), path)
        except Unreadable as exc:
            findings.add(exc.finding)
    present = look_around(app, filters={"label": [CONFIG_MAP]})
    specs = {name: row["Spec"] for name, row in present.service.items()}
    earlier = replace(earlier_of(present), services=specs)
    stacks = read_manifests(documents, findings, namespace, earlier, prunes=prune)
    if findings.refusals:
        raise Failure("\n".join(map(str, findings.refusals)))
    deployments = []
    for stack in stacks:
        rows = {} if prune else present.of_stack("service", stack.name)
        whole, said = with_kept(stack, {name: named(rows[name]["Spec"], present) for name in rows})
        wanted, changes = survey(app, whole, prune)
        if rows.keys() - wanted.services.keys():
            said += [
                f"{one} has changed; what uses it and is not in these files keeps the old content "
                "until it is applied again"
                for one in _renewed(wanted, changes)
            ]
        for line in said:
            progress(line)
        deployments.append(Deployment(app, wanted, changes, {**options, "no_build": True}))
    for deployment in deployments:  # all namespaces are checked before the first one changes
        if plan:
            deployment.plan()
        else:
            deployment.prepare()
    if not plan:
        for deployment in deployments:
            deployment.run(is_last=deployment is deployments[-1])
        if any(ROUTES in spec["Labels"] for one in stacks for spec in one.services.values()):
            progress("The hosts of an Ingress answer while `swarmlet ingress serve` runs.")
    _tell_left_out(findings.remarks)


def _renewed(stack: Stack, changes: Iterable[Change]) -> list[str]:
    """The ConfigMaps and Secrets that get another content."""
    found = set()
    for change in changes:
        if change.verb == CREATE and change.kind in OBJECTS:
            labels = getattr(stack, f"{change.kind}s")[change.name]["Labels"]
            name = labels.get(CONFIG_MAP) or labels.get(FILE, "").partition("/")[0]
            if name and FIRST_NAME in labels:
                found.add(f"{OBJECTS[change.kind]} {name}")
    return sorted(found)


def _files(paths: Iterable[str], recursive: bool) -> Iterator[str]:
    for path in paths:
        if path.startswith(("http://", "https://")):
            raise Failure(f"{path}: fetch it first: `curl -L {path} | swarmlet apply -f -`")
        if not os.path.isdir(path):
            yield path
            continue
        found = False
        folders: list[str] = []
        for folder, folders, names in os.walk(path):
            folders.sort()
            for name in sorted(names):
                if name.endswith(KINDS):
                    found = True
                    yield os.path.join(folder, name)
            if not recursive:
                break
        if not found:
            hint = "; -R also reads the folders in it" if folders and not recursive else ""
            raise Failure(f"{path}: there is no file that ends with {', '.join(KINDS)}{hint}")


def _tell_left_out(remarks: Iterable[Finding]) -> None:
    lines = [f"  {remark}" for remark in remarks]
    if lines:
        progress("\n".join(["Left out of the files:", *lines]))
