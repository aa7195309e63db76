"""Runs or undoes one operation. It prints {"Error"} or {"Done"}, which the leader stores."""

from __future__ import annotations

import json
import signal
import sys

from swarmlet.addons.volumes.conversions import Conversion
from swarmlet.addons.volumes.copying import Operation
from swarmlet.addons.volumes.moves import Move
from swarmlet.client.sync import Client, ClientError
from swarmlet.client.volumes import OPERATIONS

ACTIONS: dict[str, type[Move | Conversion]] = {
    "move": Move,
    "cancel-move": Move,
    "update": Conversion,
}


def main(socket: str, id_: str) -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # the next process goes on, or undoes it
    client, path = Client(socket), f"{OPERATIONS}/{id_}"
    try:
        document = client.get(path)
        operation = Operation(client, document, lambda news: client.post(f"{path}/report", news))
        work = ACTIONS[document["Action"]](operation)
        if is_running := document["State"] == "running":
            work.run()
        else:  # this write follows any step that the stopped process has sent
            client.post(f"{path}/report", {})
        json.dump({"Done": is_running or work.undo()}, sys.stdout)
    except ClientError as exc:
        json.dump({"Error": str(exc)}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
