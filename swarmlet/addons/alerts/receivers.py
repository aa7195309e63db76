"""Delivers a message to a web server or through Apprise. Both use the daemon's proxy variables."""

from __future__ import annotations

import io
import json
import logging
import os
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from importlib.util import find_spec
from typing import Any
from urllib.parse import urlsplit

lazy import apprise
lazy import trio

from swarmlet import VERSION
from swarmlet.addons.alerts.chats import body_for
from swarmlet.images.errors import RegistryError
from swarmlet.images.proxies import login_in, setting
from swarmlet.model.alerts import WEBHOOKS, scheme_of, without_secrets
lazy from swarmlet.files.tlskeys import default_context
lazy from swarmlet.images.http import HttpClient, Response

#: How much of a refusal is read, and for how long.
REASON_BYTES_MAX, REASON_SECONDS = 4096, 3.0


def send(url: str, message: Mapping[str, Any] | None) -> str:
    """Return why *message* was not delivered, or "". Without one, only check the URL."""
    if scheme_of(url) not in WEBHOOKS:
        return _notify(url, message)
    return trio.run(_post, url, message) if message else ""


async def _post(url: str, message: Mapping[str, Any]) -> str:
    headers = {"content-type": "application/json", "user-agent": f"swarmlet/{VERSION}"}
    if login := login_in(urlsplit(url)):
        headers["authorization"] = login
    client = HttpClient(lambda _: default_context(), advice="add its CA to those of each manager")
    try:
        body = json.dumps(body_for(url, message)).encode()
        async with client.request("POST", url, headers, body, is_secret=True) as response:
            status = response.status
            reason = await _reason_in(response) if 400 <= status < 500 else ""
    except RegistryError as exc:
        return without_secrets(str(exc), url)
    finally:
        await client.aclose()
    error = "" if 200 <= status < 300 else f"the receiver has answered with status {status}"
    return f"{error}: {without_secrets(reason, url)}" if reason else error


async def _reason_in(response: Response) -> str:
    """The beginning of the text of a refusal."""
    data = b""
    with trio.move_on_after(REASON_SECONDS), suppress(RegistryError):
        async for chunk in response.chunks:
            if len(data := data + chunk) >= REASON_BYTES_MAX:
                break
    text = data.decode(errors="replace")
    if "html" in response.headers.get("content-type", ""):
        text = re.sub(r"(?s)<(style|script).*?</\1>|<[^>]*>", " ", text)
    return " ".join("".join(c if c.isprintable() else " " for c in text).split())


def _notify(url: str, message: Mapping[str, Any] | None) -> str:
    if find_spec("apprise") is None:
        install = f"{sys.executable} -m pip install 'swarmlet[alerts]'"
        return f"URLs other than http(s) need Apprise on each manager: `{install}`"
    # As for the daemon itself, no proxy stands before this host.
    os.environ["no_proxy"] = f"localhost,127.0.0.1,::1,{setting('NO_PROXY', os.environ)}"
    log = io.StringIO()
    logging.basicConfig(stream=log, level=logging.WARNING, format="%(message)s", force=True)
    asset = apprise.AppriseAsset(app_id="swarmlet", app_desc="swarmlet", async_mode=False)
    service = apprise.Apprise.instantiate(url, asset=asset)
    if service is not None and service.overflow_mode == apprise.OverflowMode.UPSTREAM:
        service.overflow_mode = apprise.OverflowMode.TRUNCATE  # or a long one is never accepted
    if service is None:
        failure = "Apprise does not accept the URL"
    elif message is None or apprise.Apprise(service).notify(
        title=message["Title"],
        body=message["Text"],
        body_format=apprise.NotifyFormat.TEXT,
        notify_type=_type_of(message),
    ):
        return ""
    else:
        failure = "Apprise has failed"
    reason = log.getvalue().partition("\n")[0]
    return f"{failure}: {without_secrets(reason, url)}" if reason else failure


def _type_of(message: Mapping[str, Any]) -> apprise.NotifyType:
    ongoing = {event["Severity"] for event in message["Events"] if not event["EndedAt"]}
    if ongoing:
        return apprise.NotifyType.FAILURE if "critical" in ongoing else apprise.NotifyType.WARNING
    return apprise.NotifyType.SUCCESS if message["Events"] else apprise.NotifyType.INFO
