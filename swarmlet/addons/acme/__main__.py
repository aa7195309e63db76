"""One step of an order. The request, which has the keys, is JSON on the standard input."""

from __future__ import annotations

import json
import signal
import sys

from swarmlet.model.issuers import STEP_SECONDS_MAX, missing_library
lazy from swarmlet.addons.acme.orders import take_step

if __name__ == "__main__":
    signal.alarm(STEP_SECONDS_MAX)  # it ends also if its daemon was killed
    request = json.load(sys.stdin)
    missing = missing_library()
    json.dump({"Error": missing} if missing else take_step(request), sys.stdout)
