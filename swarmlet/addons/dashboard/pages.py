"""Serves the built front end. All files are read at the start, while the process is still root.

/ui/assets/DIGEST/NAME    a file of static/; the digest is of all of them, so it is cached for ever
/ui/ANYTHING              the one page, which shows the view that its URL names
"""

from __future__ import annotations

import gzip
import hashlib
import re
import secrets
from pathlib import Path

from swarmlet.http.exchange import ApiError, Request, Response

STATIC = Path(__file__).with_name("static")
TYPES = {
    ".js": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
}
#: The nonce is for the style sheets that xterm.js writes. With Trusted Types and no policy for
#: them, a browser refuses every way to make markup or script of a string.
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)


def accepts_gzip(request: Request) -> bool:
    return bool(re.search(r"\bgzip\b(?!;q=0\b(?!\.))", request.headers.get("accept-encoding", "")))


class Pages:
    def __init__(self) -> None:
        files = {path.name: path.read_bytes() for path in sorted(STATIC.iterdir())}
        self._assets = f"/ui/assets/{hashlib.sha256(b''.join(files.values())).hexdigest()[:12]}"
        self._page = files.pop("index.html").decode().replace("{assets}", self._assets)
        self._compressed = {name: gzip.compress(data) for name, data in files.items()}

    def respond(self, request: Request) -> Response:
        """Raises ApiError."""
        if request.method not in ("GET", "HEAD"):
            raise ApiError(405, "pages can only be read")
        if request.path.startswith("/ui/assets/"):
            return self._asset(request)
        nonce = secrets.token_urlsafe(16)
        headers = (
            ("Content-Type", "text/html; charset=utf-8"),
            ("Content-Security-Policy", POLICY.format(nonce=nonce)),
        )
        return Response(200, self._page.replace("{nonce}", nonce).encode(), headers)

    def _asset(self, request: Request) -> Response:
        folder, _, name = request.path.rpartition("/")
        if folder != self._assets or name not in self._compressed:
            raise ApiError(404, "there is no such file; after an upgrade, reload the page")
        headers = (
            ("Content-Type", f"{TYPES[Path(name).suffix]}; charset=utf-8"),
            ("Cache-Control", "max-age=31536000, immutable"),
            ("Vary", "Accept-Encoding"),
        )
        if accepts_gzip(request):
            return Response(200, self._compressed[name], (*headers, ("Content-Encoding", "gzip")))
        return Response(200, gzip.decompress(self._compressed[name]), headers)
