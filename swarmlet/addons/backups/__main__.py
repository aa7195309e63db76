"""One scheduled run, or one request of a user's.

The daemon writes the order, which has the secrets, to the standard input.
"""

from __future__ import annotations

import json
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from swarmlet.addons.backups.requests import Repository
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.addons.backups.saving import Run
from swarmlet.client.sync import Client, ClientError
from swarmlet.model.backups import COMPLETE, FAILED, BackupOrder, BackupRequest
from swarmlet.util.codec import unpack_untrusted

#: A run that hangs must not hold up the later ones for ever.
RUN_SECONDS_MAX = 24 * 3600
#: How often the result is offered, two seconds apart: a leader may have to be elected first.
REPORT_TRIES = 15


class _TooLong(Exception):
    """Not a BackupError, which would only end the volume at hand."""


def _give_up(*_: object) -> None:
    raise _TooLong("the run took more than a day")


def _report(client: Client, result: dict[str, Any]) -> bool:
    for _ in range(REPORT_TRIES):
        try:
            client.post("/swarmlet/backup/schedule/result", result)
        except ClientError:
            time.sleep(2)  # noqa: TID251 (a process of its own)
        else:
            return True
    return False


def _answer(
    client: Client, restic: Restic, order: BackupOrder, request: BackupRequest
) -> dict[str, Any]:
    try:
        return Repository(lambda: client, restic, order.schedule).answer(request)
    except (BackupError, ClientError, OSError) as exc:
        return {"Error": restic.without_secrets(str(exc))}


def main() -> int:
    # Restic needs much memory. If that runs out, it must end before the daemon or a container does.
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    order = unpack_untrusted(BackupOrder, sys.stdin.buffer.read())
    client, schedule = Client(order.socket), order.schedule
    restic = Restic(schedule.repository, schedule.password, schedule.variables)
    signal.signal(signal.SIGINT, lambda *_: sys.exit(130))
    if order.request is not None:
        json.dump(_answer(client, restic, order, order.request), sys.stdout)
        return 0
    run = Run(client, restic, schedule, time.time(), is_upgraded=order.is_upgraded)
    signal.signal(signal.SIGALRM, _give_up)
    signal.alarm(RUN_SECONDS_MAX)
    try:
        outcome, message = run.make()
    except (BackupError, ClientError, OSError, _TooLong) as exc:
        outcome, message = FAILED, str(exc)
    except Exception as exc:  # the operator must see that there is no backup
        outcome, message = FAILED, f"swarmlet failed on this: {exc!r}"
    signal.alarm(0)
    message = restic.without_secrets(message)
    sys.stdout.write(f"{run.id} {outcome} {message}\n")
    result = {"ID": run.id, "StartedAt": run.started_at, "Outcome": outcome, "Message": message}
    # A leader of 1.0.0 refuses a result with more.
    result |= {
        key: it for key, it in run.findings.items() if order.is_upgraded or key in ("Saved", "Kept")
    }
    is_stored = _report(
        client, result | {"Request": schedule.request, "RepositoryID": schedule.repository_id}
    )
    return 0 if is_stored and outcome == COMPLETE and not message else 1


if __name__ == "__main__":
    sys.exit(main())
