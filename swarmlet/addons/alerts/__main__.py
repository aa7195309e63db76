"""Exits with 0 if the message was delivered, and otherwise prints the reason."""

from __future__ import annotations

import json
import signal
import sys

from swarmlet.addons.alerts.receivers import send
from swarmlet.model.alerts import SEND_SECONDS

if __name__ == "__main__":
    signal.alarm(SEND_SECONDS + 5)  # it ends also if its daemon was killed
    request = json.load(sys.stdin)
    error = send(request["URL"], request["Message"])
    print(error)
    sys.exit(bool(error))
