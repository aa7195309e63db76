"""URLs as they may be shown. Pure."""

from __future__ import annotations

import re

#: Stands for a user and a password. Both go, since a token is often given as the user.
HIDDEN = "xxxxx"
_LOGIN = r"""(?ix)
    ((?:https?|ftps?|socks5h?|git|ssh)://) (?!git@)
    (?: [^\s/?\#"]+
      # A password with a / ? or # that was not escaped. Not a port, or a variable for one.
      | [\w.%+~-]+ : (?!\$|\d*[/?\#,]) [^\s"@]{1,256}
    )@
"""


def hide_logins(text: str) -> str:
    """Return *text* without the users and passwords of the URLs in it."""
    return re.sub(_LOGIN, rf"\1{HIDDEN}@", text) if "@" in text else text
