"""The limits of alerts, and their URLs, which are secrets. Pure."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote, urlsplit

from swarmlet.fields.errors import SpecError
from swarmlet.files.urls import HIDDEN

ALERTS_MAX: Final = 16
SILENCES_MAX: Final = 64
URL_CHARACTERS_MAX: Final = 2048
#: Seconds for one attempt to deliver a message.
SEND_SECONDS: Final = 25
#: The schemes that get JSON. All others are Apprise's.
WEBHOOKS: Final = "http", "https"


def scheme_of(url: str) -> str:
    return url.partition("://")[0].lower()


def check_url(url: str) -> None:
    """Raises SpecError, which never quotes *url*."""
    if len(url) > URL_CHARACTERS_MAX:
        raise SpecError("URL", f"has more than {URL_CHARACTERS_MAX} characters")
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9+.-]{0,20}://.*", url) or not url.isprintable():
        raise SpecError("URL", "must be one URL, such as https://example.com/hook or ntfy://TOPIC")
    if scheme_of(url) not in WEBHOOKS:
        return
    try:
        parts = urlsplit(url)
        is_valid = parts.port != 0 and re.fullmatch(r"[\w.:-]+", parts.hostname or "")
    except ValueError:
        is_valid = False
    if not is_valid or " " in url or not url.isascii():
        reason = "has no valid host and port, or a character that must be escaped, as / is by %2F"
        raise SpecError("URL", reason)


def shown_url(url: str) -> str:
    """Only a web server's host is shown: Apprise's URLs often have a token in its place."""
    scheme = scheme_of(url)
    if scheme not in WEBHOOKS:
        return f"{scheme}://{HIDDEN}"
    parts = urlsplit(url)
    rest = parts.path.removeprefix("/") + parts.query + parts.fragment
    if "@" in rest:  # what looks like the host may be the start of a password with a slash in it
        return f"{scheme}://{HIDDEN}"
    return f"{scheme}://{parts.netloc.rpartition('@')[2]}" + (f"/{HIDDEN}" if rest else "")


def without_secrets(text: str, url: str) -> str:
    """Hide every word of *url* that shown_url() hides, since libraries quote them in errors."""
    word = re.compile(r"[^\W_]+")
    shown = word.findall(shown_url(url).lower())
    values = re.sub(r"[?&](?:to|from)=", " ", url)  # sentences need these two words
    secret = set(word.findall(f"{values} {unquote(values)}".lower())).difference(shown)
    return word.sub(lambda found: HIDDEN if found[0].lower() in secret else found[0], text)
