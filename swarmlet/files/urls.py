"""URLs as they may be shown. Pure."""

from __future__ import annotations

import re

#: Stands for a user and a password. Both go, since a token is often given as the user.
HIDDEN = "xxxxx"
_LOGIN = r"""(?x)
    # Passed over: sed's s@OLD@NEW@, with which many Dockerfiles choose a mirror.
    (?P<sed> (?<=[\s'";]) s@ [^@\n]*@ [^@\n]*@ (?![\w.-]{3}) )
    | :// (?!git@)
    (?: [^\s/?\#":,;|]* (?: :[^\s/?\#"]* )?
      # A password with a / ? or # that was not escaped. Not a port, or a variable for one.
      | [\w.%+~-]+ : (?![${]|\d*[/?\#,]) [^\s"@]{1,256}
    )@ (?!sha\d+:)
"""


def hide_logins(text: str) -> str:
    """Return *text* without the users and passwords of the URLs in it."""
    if "@" not in text:
        return text
    return re.sub(_LOGIN, lambda found: found["sed"] or f"://{HIDDEN}@", text)
