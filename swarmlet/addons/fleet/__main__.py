"""The fleet's process, as the daemon starts it.

hub|site SOCKET FOLDER SETTINGS   runs until stopped; the daemon restarts it for other SETTINGS
forward LISTEN LEADER             likewise
machine SOCKET FOLDER FILE...     on a blank machine, until it is a node
ask                               reads {"Credentials", "Request", "Seconds"}, writes the answer
"""

from __future__ import annotations

import json
import logging
import sys
from pathlib import Path
from typing import Any

import trio

from swarmlet.client.sync import ClientError
from swarmlet.util.waiting import run_program
lazy from swarmlet.addons.fleet import greeting, hub, listening, machine, site
lazy from swarmlet.client.asyncclient import Daemon

RETRY_SECONDS = 1.0
#: The daemon stops a process whose work is done within this time. It restarts one that exits.
STOP_SECONDS = 30.0


async def main(program: str, *arguments: str) -> None:
    if program == "forward":
        await listening.forward(*arguments)
    elif program == "machine":
        await machine.BlankMachine(Path(arguments[0]), Path(arguments[1]), arguments[2:]).run()
        await trio.sleep(STOP_SECONDS)
    elif program == "ask":
        json.dump(await _ask(json.load(sys.stdin)), sys.stdout)
    else:
        daemon = Daemon(f"unix://{arguments[0]}")
        kind = hub.Hub if program == "hub" else site.Agent
        await kind(daemon, await _credentials(daemon)).run(Path(arguments[1]))


async def _credentials(daemon: Daemon) -> Any:
    while True:
        try:
            return await daemon.ask("GET", "/swarmlet/fleet/credentials")
        except ClientError:
            await trio.sleep(RETRY_SECONDS)


async def _ask(order: dict[str, Any]) -> dict[str, Any]:
    with trio.move_on_after(order["Seconds"]):
        try:
            stream, answer = await site.dialer_of(order["Credentials"]).greet(order["Request"])
        except greeting.Rejected as exc:
            return {"Error": f"the hub refuses: {exc}", "Status": 403}
        except greeting.Unreached as exc:
            return {"Error": str(exc), "Status": 502}
        await trio.aclose_forcefully(stream)
        return answer | {"HubCertificate": greeting.pem_of(stream)}
    return {"Error": "the hub does not answer", "Status": 502}


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(levelname)s fleet: %(message)s", level=logging.INFO)
    run_program(main, *sys.argv[1:])
