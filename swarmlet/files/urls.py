"""URLs as they may be shown. Pure."""

from __future__ import annotations

import re

#: Stands for a user and a password. Both go, since a token is often given as the user.
HIDDEN = "xxxxx"
_LOGIN = r"""(?x)
    # Passed over: sed's s@OLD@NEW@, with which many Dockerfiles choose a mirror.
    (?P<sed> (?<=[\s'";]) s@ [^@\n]*@ [^@\n]*@ (?![\w.-]{3}) )
    # After a scheme, also one with a slip in its :// if a user and a colon follow.
    # Not without any slash: that ends the search of the match before, which keeps the time linear.
    | (?P<start> :// | \bhttps? (?: :/{1,3} | ;?// ) (?=[\w.%+~@-]{1,256}:) ) (?!git@)
    (?:
      # A password may have a / ? or # that was not escaped. Not a port, or a variable for one.
      [\w.%+~@-]+ : (?![${]|\d{1,5}[/?\#,]) [^\s"@]{1,256} (?: @[^\s/?\#"]* )?
      | [^\s/?\#":,;|]* (?: :[^\s/?\#"]* )?
    )@ (?!sha\d+:)
"""


def hide_logins(text: str) -> str:
    """Return *text* without the users and passwords of the URLs in it."""
    if "@" not in text:
        return text
    return re.sub(_LOGIN, lambda found: found["sed"] or f"{found['start']}{HIDDEN}@", text)
