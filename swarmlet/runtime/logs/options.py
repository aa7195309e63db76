"""What the zygote is told of a container's log, and where a reader finds it."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import AsyncGenerator
from dataclasses import asdict
from typing import Any

import trio

from swarmlet.runtime.failures import NoLog, RuntimeFailure
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.spec import LogConfig, LogServer
from swarmlet.runtime.state import ExitStatus
from swarmlet.runtime.values import changed
lazy from swarmlet.runtime.logs.follow import read_pieces
lazy from swarmlet.runtime.logs.journalreader import PROGRAM, read_journal  # few hosts need it


def read_address(text: str) -> tuple[str, int] | str:
    """Host and port of `udp://HOST:PORT` or `tcp://…`; any other text is the path of a socket."""
    if not text.startswith(("udp://", "tcp://")):
        return text
    host, _, port = text[len("udp://") :].rpartition(":")
    return host.strip("[]"), int(port)


async def found_address(container_id: str, text: str) -> str:
    """*text* with a number in the place of a name: the zygote may not wait for names.

    Raises RuntimeFailure.
    """
    place = read_address(text)
    if isinstance(place, str):
        return text
    try:
        found = await trio.socket.getaddrinfo(*place, type=trio.socket.SOCK_DGRAM)
    except (OSError, UnicodeError) as exc:  # the second for a name such as "a..b"
        why = exc.strerror if isinstance(exc, OSError) else "no host can have that name"
        reason = f"its log's server cannot be found: {why}"
        raise RuntimeFailure(container_id, reason) from None
    # `localhost` is ::1 first, but servers listen at 127.0.0.1, which is also where Docker sends.
    chosen = min((entry[4] for entry in found), key=lambda address: address[0] == "::1")
    host, port = map(str, chosen[:2])
    return f"{text[:3]}://[{host}]:{port}"


async def found_server(container_id: str, server: LogServer) -> LogServer:
    """Return *server* with its address, and with the name that can be looked up again.

    Raises RuntimeFailure.
    """
    place = read_address(server.address)
    if server.address.startswith("tcp://") and not _is_address(place[0]):
        server = changed(server, name=place[0])
        if server.is_optional:  # the zygote finds it
            return changed(server, address=f"tcp://:{place[1]}")
    return changed(server, address=await found_address(container_id, server.address))


def _is_address(host: str) -> bool:
    return ":" in host or host.replace(".", "").isdigit()


#: Characters that the name of a journal field cannot have.
NO_FIELD = re.compile("[^A-Z0-9_]")


def journal_fields(container_id: str, log: LogConfig) -> dict[str, str]:
    """Return what each entry of a container has in the journal, as with Docker's driver."""
    name = log.name or container_id
    named = {NO_FIELD.sub("_", key.upper()).lstrip("_"): key for key in log.attributes}
    return {
        **{field: log.attributes[key] for field, key in named.items() if field},
        "CONTAINER_ID": container_id[:12],
        "CONTAINER_ID_FULL": container_id,
        "CONTAINER_NAME": name,
        "CONTAINER_TAG": log.tag or container_id[:12],
        "SYSLOG_IDENTIFIER": log.tag or container_id[:12],
    }


def log_request(
    container_id: str, log: LogConfig, path: str, journal: str
) -> dict[str, Any] | None:
    """Parameters of the log that writes to *path*, or to the *journal*; None for no log."""
    if log.driver == "journald":
        fields = journal_fields(container_id, log)
        return {"driver": "journald", "path": journal, "fields": fields}
    if not log.has_file and log.server is None:
        return None
    request: dict[str, Any] = {
        "driver": "file",
        "path": path,
        "file_bytes_max": log.file_bytes_max,
        "files_max": log.files_max,
        "compress": log.compress,
        "attributes": dict(log.attributes),
    }
    if not log.has_file:
        # The zygote always writes a file beside a server. This one is never full,
        # also on 32 bits, and has no older ones: a rotation would rename the host's /dev/null.
        request |= {"path": os.devnull, "file_bytes_max": 2**62, "files_max": 1}
    if (server := log.server) is not None:
        request["server"] = {
            **asdict(server),
            "address": read_address(server.address),
            "connects": server.address.startswith("tcp://") or server.form.startswith("fluentd"),
        }
        del request["server"]["is_optional"]
    return request


def read_log(
    container_id: str,
    log: LogConfig,
    path: str,
    *,
    end_of_run: ExitStatus | None = None,
    **chosen: Any,
) -> AsyncGenerator[list[Entries]]:
    """Return read_pieces() of the file at *path*, or the same from the journal. Raises NoLog."""
    if log.has_file:
        return read_pieces(path, **chosen)
    advice = "its output was not kept: choose the driver json-file"
    if log.driver == "journald":
        if shutil.which(PROGRAM):
            ended_at = end_of_run.finished_at if end_of_run else 0.0
            return read_journal(container_id, ended_at=ended_at, **chosen)
        advice = f"its output is in the journal, and this host has no {PROGRAM}"
    elif log.server is not None:
        advice = "with cache-disabled only its log's server has its output"
    raise NoLog(container_id, "the container has no log", advice=advice)
