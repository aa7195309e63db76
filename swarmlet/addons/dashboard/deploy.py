"""Plans or deploys one uploaded stack, with the rights of the user who has uploaded it.

Standard input has the user's token in its first line, and then JSON:

    {"Name", "Compose": text, "Variables": text of a .env, "Files": {path: Base64}, "Prune",
     "KeepSecrets", and "Paths", "EnvFiles", "Profiles", "Executable" as a stack's source has them,
     "Site": the site of the fleet to deploy at, if not this swarm,
     "Confirmed": the "Digest" of the plan that the user has seen; without it nothing is changed,
     "Atomic", "BackupFirst"}

Each line of output is one of {"Note"}, {"Plan"}, {"Submitted": {"Name", "ID"}} and {"Error"}. The
page follows a submitted deployment at the leader. For a site that runs 1.0.0 this process deploys
the stack itself, and tells {"Changed"} and {"Deployed"}.
"""

from __future__ import annotations

import json
import os
import resource
import sys
from typing import Any

from swarmlet.addons.dashboard.upload import FOLDER, read_upload
from swarmlet.client.site import SiteTransport
from swarmlet.client.sync import Client, ClientError
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Fields
from swarmlet.model.fleet import check_site_name
from swarmlet.model.stacks import TIMEOUT_SECONDS
from swarmlet.stack.apply import Deployment, Hooks, built_images
from swarmlet.stack.checks import DeployError
from swarmlet.stack.keptsecrets import with_kept_secrets
from swarmlet.stack.plantext import write_changes
from swarmlet.stack.submission import Document, Submission
from swarmlet.stack.submitting import Submitted, plan_id, stack_version
from swarmlet.stack.survey import survey
from swarmlet.stack.volumes import new_volumes

MEMORY_BYTES_MAX, CPU_SECONDS_MAX = 512 << 20, 60


def tell(**line: Any) -> None:
    print(json.dumps(line), flush=True)


def note(text: str) -> None:
    tell(Note=text.replace(f"{FOLDER}/", ""))


def run(client: Client, upload: bytes) -> None:
    """Raises ClientError, SpecError and ValueError."""
    fields = Fields(parse_json(upload))
    if site := fields.text("Site"):
        hub = client
        client = Client(f"site {site}", transport=SiteTransport(lambda: hub, check_site_name(site)))
    read = read_upload(fields, note)
    if fields.flag("KeepSecrets"):
        read = with_kept_secrets(client, read)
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
    written = write_changes(stack, plan.changes, new_volumes(client, stack))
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
