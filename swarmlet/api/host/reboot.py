"""POST /swarmlet/host/reboot {"BootID"}: reboots this host, when it has the turn for that."""

from __future__ import annotations

import trio

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.fields.reader import Fields
from swarmlet.files.bootid import boot_id
from swarmlet.http.exchange import Answer, ApiError, Response

PATH = "/swarmlet/host/reboot"


async def reboot(call: Call) -> Answer:
    """An order is for one boot, so one that is repeated or late does not reboot the host again."""
    if Fields(await call.request.body.json()).text("BootID") != boot_id():
        return Response(204)
    if not await trio.Path("/run/systemd/system").is_dir():  # sd_booted(3)
        raise ApiError(409, "its init system is not systemd")
    done = await trio.run_process(["systemctl", "reboot"], capture_stderr=True, check=False)
    if done.returncode > 0:
        asked = ["systemctl", "is-system-running"]
        state = await trio.run_process(asked, capture_stdout=True, check=False)
        if state.stdout.strip() != b"stopping":
            raise ApiError(409, done.stderr.decode(errors="replace").strip())
    return Response(202)


ROUTES = (Route("POST", PATH, reboot, Right.NODE),)
