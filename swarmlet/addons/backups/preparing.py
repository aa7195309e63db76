"""`python -m swarmlet.addons.backups.preparing SOCKET`: opens or creates a schedule's repository.

The input and the output are the JSON of api/cluster/backuprepository.py.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from swarmlet.addons.backups import catalog
from swarmlet.addons.backups.restic import BackupError, Restic, check_new_directory
from swarmlet.addons.backups.sources import survey, undecided
from swarmlet.client.sync import Client, ClientError
from swarmlet.model.backups import Choice, check_access, is_directory, without_passwords


def prepare(client: Client, restic: Restic, asked: dict[str, Any]) -> dict[str, Any]:
    """Raises BackupError, ClientError and OSError."""
    repository, on_root_disk = restic.repository, asked["OnRootDisk"]
    found: dict[str, Any] = {"Exists": True, "Include": [], "Warnings": []}
    if asked["IsNew"]:  # as `backup schedule`, it saves all that services write now
        sources = survey(client, [repository] * is_directory(repository)).sources
        found["Include"] = undecided(sources, Choice(saves_devices=True))
    if asked.get("Create"):
        return found | {"RepositoryID": restic.open_or_create(on_root_disk=on_root_disk)}
    try:
        found["RepositoryID"] = restic.identify()
    except BackupError as exc:
        if "wrong password" in str(exc):  # restic's words
            advice = "to change the password, first add the new one with `restic key add`"
            return {"Exists": True, "Error": f"{exc}; {advice}"}
        if is_directory(repository):
            check_new_directory(Path(repository), on_root_disk=on_root_disk)
        text = (
            f"{without_passwords(repository)} cannot be opened, and is created if it is not there"
        )
        return found | {"Exists": False, "RepositoryID": "-", "Warnings": [text]}
    if others := catalog.other_swarms(restic.snapshots(), client.get("/swarm")["ID"]):
        text = (
            f"the repository is shared with {len(others)} other swarms, which can read its secrets"
        )
        found["Warnings"].append(text)
    return found


def main(socket: str) -> None:
    asked = json.load(sys.stdin)
    check_access(*(access := [asked[key] for key in ("Repository", "Password", "Variables")]))
    restic = Restic(*access)
    try:
        found = prepare(Client(socket), restic, asked)
    except (BackupError, ClientError, OSError) as exc:
        found = {"Error": restic.without_secrets(str(exc))}
    json.dump(found, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
