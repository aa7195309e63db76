"""`swarmlet apply`: manifests of Kubernetes as services."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from swarmlet.cli.app import App, Failure, Misuse, progress
from swarmlet.cli.declare import command, option, pass_app, refused_option
from swarmlet.cli.deployment import ShownDeployment, deploy_options
from swarmlet.cli.secret import read_content
from swarmlet.stack.document import Budget, Finding, Findings, Unreadable
from swarmlet.stack.survey import survey_manifests
from swarmlet.stack.yamlfile import read_documents

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


KINDS = (".yaml", ".yml", ".json")


@command()
@option(
    "-f",
    "--filename",
    "paths",
    metavar="FILE|DIRECTORY|-",
    multiple=True,
    help="Manifests to apply; - is standard input.",
)
@option("-R", "--recursive", is_flag=True, help="Also read the directories in DIRECTORY.")
@option("-n", "--namespace", default="default", help="Namespace of objects that do not name one.")
@option("--plan", is_flag=True, help="Only show what would change.")
@option(
    "--prune",
    is_flag=True,
    help="Remove services and others of the namespaces that the files no longer have.",
)
@deploy_options
@refused_option(
    "-k", "--kustomize", reason="write `kustomize build DIRECTORY | swarmlet apply -f -`"
)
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
        raise Misuse("name the manifests: -f FILE, -f DIRECTORY, or -f - for standard input")
    findings, budget = Findings(), Budget()
    documents: list[Any] = []
    for path in _files(paths, recursive):
        try:
            documents += read_documents(read_content(path), path, budget, later_key_wins=True)
        except Unreadable as exc:
            if budget.is_spent:
                raise Failure(str(exc.finding)) from None
            findings.add(exc.finding)
    try:
        surveys = survey_manifests(
            app.client, documents, findings, namespace, prune=prune, note=progress
        )
    except Unreadable as exc:
        raise Failure(str(exc.finding)) from None
    options |= {"no_build": True, "prune": prune}
    deployments = [ShownDeployment(app, one.stack, one.changes, options) for one in surveys]
    for deployment in deployments:  # all namespaces are checked before the first one changes
        if plan:
            deployment.show_plan()
        elif len(deployments) > 1:
            deployment.prepare()
    if not plan:
        for deployment in deployments:
            deployment.run(is_last=deployment is deployments[-1])
        if any(survey.has_routes for survey in surveys):
            progress("The hosts of an Ingress answer where `swarmlet ingress enable` runs it.")
    _tell_left_out(findings.remarks)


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
            hint = "; -R also reads the directories in it" if folders and not recursive else ""
            raise Failure(f"{path}: there is no file that ends with {', '.join(KINDS)}{hint}")


def _tell_left_out(remarks: Iterable[Finding]) -> None:
    lines = [f"  {remark}" for remark in remarks]
    if lines:
        progress("\n".join(["Left out of the files:", *lines]))
