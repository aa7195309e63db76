"""For fleet.py: `TOKEN FIRST END` joins the sites with those numbers, and keeps their links."""

from __future__ import annotations

import base64
import sys
import tempfile
from pathlib import Path
from typing import Any, cast

import trio

from swarmlet.addons.fleet.site import Agent, dialer_of
from swarmlet.identity import fleetca
from swarmlet.model.fleet import parse_token
from swarmlet.util.waiting import run_program


class WellDaemon:
    async def ask(self, method: str, path: str, **options: object) -> Any:
        status = {"Verdict": "well", "Source": "leader", "Conditions": [], "Nodes": 3}
        return status if path == "/swarmlet/status" else []


async def main(text: str, first: str, end: str) -> None:
    token = parse_token(text)
    hub = {"Addresses": token.addresses, "Fingerprint": token.fingerprint, "ViewOnly": False}
    async with trio.open_nursery() as nursery:
        for number in range(int(first), int(end)):
            request, key = fleetca.new_request(name := f"shop{number:04}")
            asked = {"Action": "join", "Token": text, "Name": name, "Labels": {"region": "north"}}
            asked["Request"] = base64.b64encode(request).decode()
            stream, answer = await dialer_of(hub).greet(asked)
            await stream.aclose()
            agent = Agent(cast("Any", WellDaemon()), hub | answer | {"Key": key, "Name": name})
            nursery.start_soon(agent.run, Path(tempfile.mkdtemp()))


if __name__ == "__main__":
    run_program(main, *sys.argv[1:])
