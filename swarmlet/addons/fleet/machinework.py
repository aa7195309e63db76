"""On an approved machine: carries out the hub's orders (api/fleet/machineorders.py). It blocks.

Each order can be repeated after a power cut at any point. What the daemon cannot tell afterwards is
noted in a file before it matters. While that file exists, the daemon keeps this process running.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from itertools import chain
from pathlib import Path
from typing import Any

from swarmlet import VERSION
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.addons.fleet import hardware
from swarmlet.client.sync import Client, ClientError, Refused, Unreachable
from swarmlet.client.waiting import looks
from swarmlet.files.durable import sync_folder, write_atomically
from swarmlet.model.restores import TAKE_OVER
lazy from swarmlet.addons.backups import contents, restoring

INSTALLATION = "/swarmlet/installation"
#: For a new version to become healthy, for which it must stay so, and for restored services to run.
SWITCH_SECONDS, MONITOR_SECONDS, SERVICES_SECONDS = 300, 2, 300.0
#: Tries of one approval to switch to another version. A power cut may end one.
SWITCHES_MAX = 3


class Failed(Exception):
    """Why an order was not carried out."""


FAILURES = Failed, ClientError, BackupError, OSError


class Work:
    """*say* gets each step. *package* yields a package of the hub, from an offset on."""

    def __init__(
        self,
        socket: Path,
        folder: Path,
        say: Callable[[str], None],
        package: Callable[[str, int], Iterator[bytes]],
    ) -> None:
        self._socket, self._say, self._package = str(socket), say, package
        self._file = folder / "work.json"
        self._notes: dict[str, Any] = {}
        with suppress(FileNotFoundError):
            self._notes = json.loads(self._file.read_bytes())

    @property
    def token(self) -> str:
        """That with which the work has begun, since its file may be gone by now."""
        return str(self._notes.get("Token", ""))

    def _note(self, **notes: Any) -> None:
        if (new := self._notes | notes) != self._notes:
            write_atomically(self._file, json.dumps(new).encode())
            self._notes = new

    def forget(self) -> None:
        if self._notes:
            self._file.unlink(missing_ok=True)
            sync_folder(self._file.parent)
            self._notes = {}

    def state(self, address: str = "") -> dict[str, Any]:
        """Return what the hub needs for the next order. Raises FAILURES."""
        with closing(Client(self._socket)) as client:
            swarm = (info := client.get("/info"))["Swarm"]
            if swarm["LocalNodeState"] == "inactive" and self._notes.get("Switches"):
                self._finish_switch(client)
            is_site, installed = False, client.get(INSTALLATION)
            if swarm["ControlAvailable"] and self._notes.get("Founds"):
                is_site = client.get("/swarmlet/fleet")["Role"] == "site"
        version = {"Version": installed["Running"], "Packaged": "Current" in installed}
        return {
            "Facts": hardware.facts(address) | version | {"Hostname": info["Name"]},
            "NodeID": swarm["NodeID"],
            "InFleet": is_site,
            "Restored": "Restored" in self._notes,
        }

    def carry_out(self, order: Mapping[str, Any], token: str, approval: float) -> None:
        """Raises FAILURES, and what *package* raises."""
        acts = {
            "Package": self._switch,
            "Join": self._join,
            "NewSite": self._create_site,
            "Restore": self._restore,
        }
        if (kind := next((name for name in acts if name in order), None)) is None:
            raise Failed(f"swarmlet {VERSION} on this machine does not know the hub's order")
        tries = self._notes.get("Tries", 0) if approval == self._notes.get("Approval") else 0
        self._note(Token=token, Approval=approval, Tries=tries)
        with closing(Client(self._socket)) as client:
            acts[kind](client, order[kind])

    def _switch(self, client: Client, package: Mapping[str, Any]) -> None:
        """The new daemon replaces this process, and state() of the next one finishes the switch."""
        version, digest, size = package["Version"], package["Digest"], package["Size"]
        installed, tries = client.get(INSTALLATION), self._notes["Tries"]
        if tries >= SWITCHES_MAX and (error := installed["Error"]):
            raise Failed(f"swarmlet {version} does not run here: {error}")
        if (offset := installed["Packages"].get(digest, 0)) < size:
            self._say(f"fetching swarmlet {version}")
            pieces, head = self._package(digest, offset), b""
            for piece in pieces:  # the first line has the size, and the offset that follows
                if b"\n" in (head := head + piece):
                    break
            line, newline, first = head.partition(b"\n")
            if not newline:
                raise Failed("the hub has not sent the package")
            query = {"size": size, "offset": json.loads(line)[1]}
            path, rest = f"{INSTALLATION}/packages/{digest}", filter(None, chain([first], pieces))
            b"".join(client.stream("PUT", path, pieces=rest, query=query))
        self._say(f"switching to swarmlet {version}")
        self._note(Switches=True, Tries=tries + 1)
        times = {"Timeout": SWITCH_SECONDS * 10**9, "Monitor": MONITOR_SECONDS * 10**9}
        body = {"Version": version, "Digest": digest, "Attempt": time.time_ns() // 1000}
        client.post(f"{INSTALLATION}/switch", body | times)
        _await_switch(client)

    def _finish_switch(self, client: Client) -> None:
        """A node that could go back to the image's version would hold its swarm at that level."""
        installed = _await_switch(client)
        if not installed["Error"]:
            client.post(f"{INSTALLATION}/finalize")
            for digest in installed["Packages"]:
                client.delete(f"{INSTALLATION}/packages/{digest}")
        self._note(Switches=False)

    def _join(self, client: Client, body: Mapping[str, Any]) -> None:
        self._say(f"joining its site at {', '.join(body['RemoteAddrs'])}")
        client.post("/swarm/join", dict(body))

    def _create_site(self, client: Client, order: Mapping[str, Any]) -> None:
        self._note(Founds=True)
        if _is_blank(client):
            self._say("creating a swarm")
            client.post("/swarm/init", {"Name": order["Name"]} if order["Name"] else {})
        self._say("joining the fleet")
        client.post("/swarmlet/fleet/join", {"Token": order["Token"]})

    def _restore(self, client: Client, access: Mapping[str, Any]) -> None:
        if "Missing" not in self._notes or _is_blank(client):
            self._note(Missing=self._restore_data(client, access))
        missing = list(self._notes["Missing"])
        if not missing:
            self._say("waiting for its services")
            faults = restoring.wait_for_services(client, SERVICES_SECONDS)
            missing = [f"service {name} {fault}" for name, fault in faults.items() if fault]
        if missing:
            raise Failed(f"the restore is incomplete, and backups are paused: {'; '.join(missing)}")
        client.post("/swarmlet/backup/schedule/run")
        self._note(Restored=True)

    def _restore_data(self, client: Client, access: Mapping[str, Any]) -> list[str]:
        """Return what is not back. Once the swarm runs, its services may have newer data."""
        self._say("reading the backup")
        restic = Restic(access["Repository"], access["Password"], access["Variables"])
        is_blank, notes = _is_blank(client), self._notes
        if not (is_blank or "Progress" in notes):
            raise Failed("this machine is in a swarm; run `swarmlet leave` on it")
        run = None if is_blank else notes["Backup"]
        manifest = contents.find_backup(restic, run, access["Swarm"])
        site = restoring.SiteRestore(client, restic, manifest, {"mode": TAKE_OVER}, self._say)
        if is_blank:
            volumes = contents.local_volumes(client)
            kept = notes.get("Volumes", sorted(volumes))
            contents.remove_volumes(client, volumes - set(kept))  # those of a try that was cut off
            site.check()
            self._note(Backup=manifest.run, Volumes=kept)
            site.restore_host(lambda progress: self._note(Progress=progress))
        else:
            site.resume(notes["Progress"])
        site.finish(replace_nodes=True)
        return site.missing


def _is_blank(client: Client) -> bool:
    return bool(client.get("/info")["Swarm"]["LocalNodeState"] == "inactive")


def _await_switch(client: Client) -> Any:
    for _ in looks(None, seconds=3 * SWITCH_SECONDS, every=0.5):
        with suppress(Unreachable, Refused):
            if not (installed := client.get(INSTALLATION))["Busy"]:
                return installed
    raise Failed("the switch to another version does not end")
