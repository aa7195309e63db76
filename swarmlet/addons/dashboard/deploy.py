"""Plans or deploys one uploaded stack, with the rights of the user who has uploaded it.

Standard input has the user's token in its first line, and then JSON:

    {"Name", "Compose": text, "Variables": text of a .env, "Files": {name: Base64}, "Prune",
     "Site": the site of the fleet to deploy at, if not this swarm,
     "Confirmed": the "Digest" of the plan that the user has seen; without it nothing is changed,
     "Atomic", "BackupFirst"}

Each line of output is one of {"Note"}, {"Plan"}, {"Submitted": {"Name", "ID"}} and {"Error"}. The
page follows a submitted deployment at the leader. For a site that runs 1.0.0 this process deploys
the stack itself, and tells {"Changed"} and {"Deployed"}.
The translator is given only the upload, so it sees no file and no variable of this host.
"""

from __future__ import annotations

import base64
import errno
import json
import os
import posixpath
import resource
import sys
from collections.abc import Mapping
from typing import Any

from swarmlet.client.site import SiteTransport
from swarmlet.client.sync import Client, ClientError
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Fields
from swarmlet.model.fleet import check_site_name
from swarmlet.model.stacks import TIMEOUT_SECONDS
from swarmlet.stack.apply import Deployment, Hooks, built_images
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.environment import PROJECT_NAME, Sources
from swarmlet.stack.compose.loader import load
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.plan import Change
from swarmlet.stack.submission import Document, Submission
from swarmlet.stack.submitting import Submitted, plan_id, stack_version
from swarmlet.stack.survey import survey

MEMORY_BYTES_MAX, CPU_SECONDS_MAX = 512 << 20, 60
#: Where the uploaded files are said to be. A name in capitals gives no stack its name by default.
FOLDER = "/UPLOAD"
COMPOSE = "compose.yaml"


def tell(**line: Any) -> None:
    print(json.dumps(line), flush=True)


def note(text: str) -> None:
    tell(Note=text.replace(f"{FOLDER}/", ""))


def read_upload(name: str, files: Mapping[str, bytes]) -> Stack:
    """*files* are by their names, without folders. Raises DeployError."""

    def read(path: str) -> bytes:
        # A browser does not tell in which folder a file was.
        is_beside = posixpath.normpath(posixpath.join(FOLDER, path)).startswith(f"{FOLDER}/")
        if not is_beside or (data := files.get(posixpath.basename(path))) is None:
            raise FileNotFoundError(errno.ENOENT, "it is not among the uploaded files")
        return data

    findings, stack = Findings(), None
    try:
        sources = Sources(read, {PROJECT_NAME: name} if name else {}, FOLDER)
        project = load([COMPOSE], sources, findings)
        if not (name or project.tree.get("name")):
            raise DeployError("the stack needs a name: type one, or write `name:` in the file")
        stack = write_stack(project.name, project, findings)
    except Unreadable as exc:
        findings.add(exc.finding)
    for remark in findings.remarks:
        note(str(remark))
    if findings.refusals or stack is None:
        raise DeployError("\n".join(map(str, findings.refusals)))
    if stack.bound or stack.relative_paths:
        path = posixpath.relpath(min(stack.relative_paths, default=FOLDER), FOLDER)
        raise DeployError(
            f"the mount of {path} is relative to the Compose file, which is on no node; "
            "use a volume, a config or an absolute path"
        )
    for service in stack.builds:
        note(f"service {service}: `build:` is skipped, so its image must exist already")
    return stack


def _write_change(change: Change) -> dict[str, Any]:
    lines = list(change.lines)
    return {"Verb": change.verb, "Kind": change.kind, "Name": change.name, "Lines": lines}


def run(client: Client, upload: bytes) -> None:
    """Raises ClientError, SpecError and ValueError."""
    fields = Fields(parse_json(upload))
    if site := fields.text("Site"):
        hub = client
        client = Client(f"site {site}", transport=SiteTransport(lambda: hub, check_site_name(site)))
    files = {name: base64.b64decode(data) for name, data in fields.text_map("Files").items()}
    files[COMPOSE] = fields.text("Compose").encode()
    if variables := fields.text("Variables"):
        files[".env"] = variables.encode()
    read = read_upload(fields.text("Name"), files)
    version, prune = stack_version(client, read.name), fields.flag("Prune")
    stack, changes = survey(client, read, prune=prune, note=note, asks_nodes=True)
    plan = Deployment(client, stack, changes, Hooks(note=note)).plan()
    if plan.faults:
        raise DeployError("\n".join(plan.faults))
    digest, confirmed = plan_id(version, read, plan), fields.text("Confirmed")
    if confirmed == digest:
        submission = Submission(
            stack=stack,
            prune=prune,
            built=dict.fromkeys(built_images(stack), ""),
            atomic=fields.flag("Atomic"),
            timeout=TIMEOUT_SECONDS * fields.flag("Atomic"),
            backup_first=fields.flag("BackupFirst"),
            version=version,
        )
        _submit(Submitted(client, submission), stack.name)
        return
    if confirmed:
        note("nothing was deployed, because the plan has changed; this is the new one")
    for text in plan.notes:
        note(text)
    written = list(map(_write_change, plan.changes))
    tell(Plan={"Name": stack.name, "Changes": written, "Digest": digest})


def _submit(submitted: Submitted, name: str) -> None:
    def show(event: Document) -> None:
        if "Note" in event:
            note(event["Note"])
        elif "Change" in event:
            tell(Changed=event["Change"] | {"Lines": []})

    if submitted.submit():
        tell(Submitted={"Name": name, "ID": submitted.id})
    elif (outcome := submitted.run_here(show))["State"] == "deployed":
        tell(Deployed=name)
    else:
        raise DeployError(outcome["Message"])


def main() -> None:
    os.nice(10)
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS_MAX, CPU_SECONDS_MAX))
    token = sys.stdin.buffer.readline().decode().strip()
    client = Client(sys.argv[1], headers={"Authorization": f"Bearer {token}"})
    try:
        run(client, sys.stdin.buffer.read())
    except (ClientError, SpecError, ValueError) as exc:
        tell(Error=str(exc).replace(f"{FOLDER}/", ""))
    except MemoryError:
        tell(Error="the files need too much memory; use `swarmlet stack deploy`")


if __name__ == "__main__":
    main()
