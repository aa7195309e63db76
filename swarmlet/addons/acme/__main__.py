"""One step of an order. The request, which has the keys, is JSON on the standard input.

With the argument `dns` it changes a DNS record, and with `renewals` it asks when to renew.
"""

from __future__ import annotations

import json
import signal
import sys
from contextlib import redirect_stdout

from swarmlet.model.issuers import STEP_SECONDS_MAX, missing_library
lazy from swarmlet.addons.acme.dnsrecords import change_record
lazy from swarmlet.addons.acme.orders import ask_renewals, take_step

if __name__ == "__main__":
    signal.alarm(STEP_SECONDS_MAX)  # it ends also if its daemon was killed
    request, what = json.load(sys.stdin), "".join(sys.argv[1:])
    with redirect_stdout(sys.stderr):  # some of the DNS providers print
        if missing := missing_library(with_dns=what == "dns"):
            result = {"Error": missing}
        elif what == "dns":
            result = change_record(request)
        else:
            result = ask_renewals(request) if what == "renewals" else take_step(request)
    json.dump(result, sys.stdout)
