"""For fleet.py: `TOKEN FIRST END` joins the sites with those numbers, and keeps their links."""

from __future__ import annotations

import base64
import sys
import tempfile
from pathlib import Path
from typing import Any, cast

import trio

from swarmlet.addons.fleet import settings
from swarmlet.addons.fleet.site import Agent, dialer_of
from swarmlet.http.exchange import Answer, RawStream, Request, json_response
from swarmlet.http.listeners import accept_forever, unix_listener
from swarmlet.http.serving import serve_stream
from swarmlet.identity import fleetca
from swarmlet.model.fleet import TUNNEL_SOCKET, parse_token
from swarmlet.util.waiting import run_program

STATUS = {
    "Verdict": "well",
    "Source": "leader",
    "Node": "till1",
    "Conditions": [],
    "Overview": {
        **dict.fromkeys(("Nodes", "ReadyNodes", "Managers", "Services", "RunningTasks"), 3),
        "SpareManagers": 1,
        "ReplicatedVolumes": 0,
        "LastBackup": None,
    },
}


class WellDaemon:
    async def ask(self, method: str, path: str, body: Any = None, **options: object) -> Any:
        if path == "/swarmlet/watch":
            await trio.sleep_forever()
        if path == settings.PATH:
            return {"ID": body["ID"], "DueAt": 0.0, "Changed": ["alerts"]}
        return STATUS if path == "/swarmlet/status" else []


async def serve_tunnel(stream: trio.SocketStream) -> None:
    """As daemon/fleet.py, with the status as the answer to every call."""

    async def respond(request: Request) -> Answer:
        return json_response(STATUS)

    _, _, rest = bytes(await stream.receive_some()).partition(b"\n")
    await serve_stream(RawStream(stream, rest), respond)


async def main(text: str, first: str, end: str) -> None:
    token = parse_token(text)
    hub = {"Addresses": token.addresses, "Fingerprint": token.fingerprint, "ViewOnly": False}
    async with trio.open_nursery() as nursery:
        tunnel = Path(tempfile.mkdtemp()) / TUNNEL_SOCKET
        nursery.start_soon(accept_forever, unix_listener(tunnel), serve_tunnel)
        for number in range(int(first), int(end)):
            request, key = fleetca.new_request(name := f"shop{number:04}")
            asked = {"Action": "join", "Token": text, "Name": name, "Labels": {"region": "north"}}
            asked["Request"] = base64.b64encode(request).decode()
            stream, answer = await dialer_of(hub).greet(asked)
            await stream.aclose()
            agent = Agent(cast("Any", WellDaemon()), hub | answer | {"Key": key, "Name": name})
            folder = Path(tempfile.mkdtemp())
            (folder / TUNNEL_SOCKET).symlink_to(tunnel)
            nursery.start_soon(agent.run, folder)


if __name__ == "__main__":
    run_program(main, *sys.argv[1:])
