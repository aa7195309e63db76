"""The JSON for webhooks that take only a format of their own. Pure.

They need no Apprise, and their addresses are used exactly as people paste them.
"""

from __future__ import annotations

import html
import json
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from swarmlet.util.texts import shortened

#: Each matches the host and the path.
SLACK = re.compile(r"hooks\.slack(-gov)?\.com/services/")
TEAMS = re.compile(r"[^/]+\.webhook\.office\.com/|[^/]+\.api\.powerplatform\.(com|us)/")
#: Teams' older workflows have these addresses, and so have Logic Apps that read our own fields.
WORKFLOW = re.compile(r"[^/]+\.logic\.azure\.(com|us)/workflows/")
#: Slack splits a longer text into several messages.
SLACK_CHARACTERS_MAX = 4000
#: Of the card's lines. Teams takes messages of 28 KB.
TEAMS_BYTES_MAX = 24_000


def body_for(url: str, message: Mapping[str, Any]) -> Mapping[str, Any]:
    parts = urlsplit(url)
    place = f"{parts.hostname}{parts.path}"
    if SLACK.match(place):
        # A log line must not become a link, or a mention of the whole channel.
        text = html.escape(f"{message['Title']}\n\n{message['Text']}", quote=False)
        return {"text": shortened(text, SLACK_CHARACTERS_MAX), "mrkdwn": False}
    if WORKFLOW.match(place):
        return {**message, **_card(message)}
    return _card(message) if TEAMS.match(place) else message


def _card(message: Mapping[str, Any]) -> dict[str, Any]:
    """An Adaptive Card. Unlike a TextBlock, a TextRun is not read as Markdown."""
    title = {"type": "TextRun", "text": message["Title"], "weight": "Bolder"}
    blocks, room = [], TEAMS_BYTES_MAX
    for run in title, *({"type": "TextRun", "text": line} for line in message["Text"].split("\n")):
        block = {"type": "RichTextBlock", "inlines": [run]}
        if (room := room - len(json.dumps(block))) < 0:
            break
        blocks += [block] if run["text"] else []
    card = {"type": "AdaptiveCard", "version": "1.2", "body": blocks}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    return {"type": "message", "attachments": [attachment]}
