"""`swarmlet function`: the gateway, and what `faas-cli` does with it."""

from __future__ import annotations

import os
import sys
lazy import http.client
lazy import json
lazy from base64 import b64encode
lazy from http.client import HTTPException
lazy from urllib.parse import quote, urlencode, urlsplit

from swarmlet.cli.app import App, Failure, emit
from swarmlet.cli.common import for_each, format_option, quiet_option, read_password
from swarmlet.cli.declare import Parsed, argument, command, option, pass_app
from swarmlet.cli.output import show
from swarmlet.cli.proxies import (
    access_log_option,
    enable_proxy,
    node_label_option,
    settings_of,
    trusted_option,
)
from swarmlet.cli.secret import STDIN, read_content
from swarmlet.docker.parsing import parse_pair
from swarmlet.util.numerals import parse_duration
lazy from swarmlet.addons.functions.gateway import run
lazy from swarmlet.cli.wasm import image_of
lazy from swarmlet.client.interim import FinalResponse
lazy from swarmlet.docker.localauth import (
    GATEWAY_PASSWORD,
    NONCE,
    PROOF,
    beside_socket,
    gateway_proof,
)
lazy from swarmlet.files.tlskeys import default_context

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from http.client import HTTPConnection, HTTPResponse
    from typing import Any

GATEWAY = "http://127.0.0.1:8080"
PORT = 8080
#: A first call may have to wait for an image.
ANSWER_SECONDS = 600.0
#: Of `function invoke`, which holds the body in memory to send its length first.
BODY_BYTES_MAX = 256 << 20
COLUMNS = (
    ("NAME", "Name"),
    ("IMAGE", "Image"),
    ("INVOCATIONS", "Invocations"),
    ("REPLICAS", "Replicas"),
)

_gateway = option(
    "-g", "--gateway", default="", metavar="URL", help=f"Address of the gateway ({GATEWAY})."
)
_password = option(
    "--password-file", default="", metavar="PATH", help="File with the gateway's password."
)


_listen = option("--listen", default="127.0.0.1:8080", help="Address and port to listen on.")
_timeout = option(
    "--timeout",
    type=Parsed(parse_duration, "duration"),
    default="60s",
    help="Longest time that a call may take.",
)
_callbacks = option(
    "--allow-callback",
    "callbacks",
    multiple=True,
    metavar="HOST[:PORT]",
    help="Let callbacks go there, although it is this host or link-local.",
)


def _settings(
    listen: str,
    timeout: int | str,
    proxies: tuple[str, ...],
    callbacks: tuple[str, ...],
    access_log: bool,
) -> dict[str, Any]:
    return {
        "Listen": listen,
        "Timeout": parse_duration(timeout) if isinstance(timeout, str) else timeout,
        "TrustedProxies": list(proxies),
        "AllowedCallbacks": list(callbacks),
        "AccessLog": access_log,
    }


@command()
@node_label_option
@_listen
@_timeout
@trusted_option
@_callbacks
@access_log_option
@pass_app
def enable(app: App, node_label: str, **flags: Any) -> None:
    """Run the gateway on every node, or on those with a label.

    On a worker it only calls functions. Run it again, with all flags, to change the settings.

    swarmlet function enable --listen :8080
    """
    enable_proxy(app, "functions", "the gateway", {**_settings(**flags), "NodeLabel": node_label})


@command(help="Stop the gateway on all nodes. The functions stay.\n\nswarmlet function disable")
@pass_app
def disable(app: App) -> None:
    app.client.delete("/swarmlet/proxies/functions")


@command()
@_listen
@_timeout
@option(
    "--password-file",
    default="",
    metavar="PATH",
    help="File with the password of the user admin, in place of the generated one.",
)
@trusted_option
@_callbacks
@access_log_option
@pass_app
def serve(app: App, password_file: str, **flags: Any) -> None:
    """Run a gateway in the foreground on this manager, until SIGTERM.

    `swarmlet function enable` has the nodes run it instead.

    swarmlet function serve --listen 10.0.0.5:8080 --password-file /etc/swarmlet/functions
    """
    run(app.host, settings_of("functions", _settings(**flags)), _read_password(password_file))


@command(options_first=True)
@option("--image", required=True, help="Image of the function, or a file NAME.wasm.")
@option("--env-process", default="", help="What the image's watchdog runs for each call.")
@option("-e", "--env", "env", type=Parsed(parse_pair, "key=value"), multiple=True, help="Variable.")
@option(
    "-l",
    "--label",
    "labels",
    type=Parsed(parse_pair, "key=value"),
    multiple=True,
    help="Label, such as com.openfaas.scale.zero=true.",
)
@option("--secret", "secrets", multiple=True, help="Secret that the function may read.")
@option("--constraint", "constraints", multiple=True, help="Condition for the nodes it runs on.")
@option("--network", default="", help="Network of the swarm that it is on.")
@_gateway
@_password
@argument("name")
@pass_app
def deploy(app: App, name: str, image: str, **options: Any) -> None:
    """Create a function, or replace it.

    swarmlet function deploy --image functions/nodeinfo nodeinfo
    """
    target = "/system/functions"
    if image.endswith(".wasm") and (made := image_of(app, image)) != image:
        image, target = made, f"{target}?queryRegistry=false"  # no registry knows it
    document = {
        "service": name,
        "image": image,
        "envProcess": options["env_process"],
        "envVars": dict(options["env"]),
        "labels": dict(options["labels"]),
        "secrets": list(options["secrets"]),
        "constraints": list(options["constraints"]),
        "network": options["network"],
    }
    gateway = _Gateway(options, app)
    gateway.ask("POST", target, document)
    emit(f"{gateway.url}/function/{name}")


@command()
@quiet_option
@format_option
@_gateway
@_password
@pass_app
def ls(app: App, quiet: bool, format_: str, **options: Any) -> None:
    """List functions.

    swarmlet function ls --format json
    """
    rows = [
        {
            "Name": function["name"],
            "Image": function["image"],
            "Invocations": str(function["invocationCount"]),
            "Replicas": f"{function['availableReplicas']}/{function['replicas']}",
        }
        for function in _Gateway(options, app).ask("GET", "/system/functions")
    ]
    show(rows, COLUMNS, format_, quiet=quiet, key="Name")


@command()
@option("--async", "later", is_flag=True, help="Do not wait for the answer.")
@option("--callback", default="", metavar="URL", help="With --async: where the answer is sent.")
@option("-q", "--query", multiple=True, help="Part of the query, key=value.")
@option("-H", "--header", "headers", multiple=True, help="Header, such as 'Accept: text/plain'.")
@_gateway
@argument("name")
@pass_app
def invoke(
    app: App,
    name: str,
    later: bool,
    callback: str,
    query: tuple[str, ...],
    headers: tuple[str, ...],
    **options: Any,
) -> None:
    """Call a function with standard input as the body, and print its answer.

    swarmlet function invoke figlet < hello.txt
    """
    body = b"" if sys.stdin.isatty() else read_content(STDIN, BODY_BYTES_MAX)
    given = [header.partition(":") for header in headers]
    sent = {key.strip(): value.strip() for key, _, value in given}
    if callback:
        sent["X-Callback-Url"] = callback
    words = urlencode([part.partition("=")[::2] for part in query])
    kind = "async-function" if later or callback else "function"
    target = f"/{kind}/{quote(name, safe='')}{'?' if words else ''}{words}"
    for piece in _Gateway(options, app, signs_in=False).stream("POST", target, body, sent):
        sys.stdout.buffer.write(piece)
        sys.stdout.buffer.flush()


@command()
@option("-f", "--follow", is_flag=True, help="Follow the log.")
@option("-n", "--tail", default="", help="Number of lines to show from the end.")
@option("--since", default="", help="Show what came after a time, 2026-01-02T13:23:37Z.")
@_gateway
@_password
@argument("name")
@pass_app
def logs(app: App, name: str, follow: bool, tail: str, since: str, **options: Any) -> None:
    """Show what a function has written.

    swarmlet function logs --follow figlet
    """
    query = urlencode({"name": name, "follow": int(follow), "tail": tail, "since": since})
    rest = b""
    for piece in _Gateway(options, app).stream("GET", f"/system/logs?{query}"):
        *lines, rest = (rest + piece).split(b"\n")
        for line in lines:
            entry = json.loads(line)
            emit(f"{entry['timestamp']} {entry['instance'][:12]} {entry['text']}")


@command()
@_gateway
@_password
@argument("names", nargs=-1, required=True)
@pass_app
def rm(app: App, names: tuple[str, ...], **options: Any) -> None:
    """Remove functions.

    swarmlet function rm figlet nodeinfo
    """
    gateway = _Gateway(options, app)

    def remove(name: str) -> None:
        gateway.ask("DELETE", "/system/functions", {"functionName": name})
        emit(name)

    for_each(names, remove)


class _Gateway:
    """The gateway that the options name. If it *signs_in*, it finds this host's password."""

    def __init__(self, options: Mapping[str, Any], app: App, *, signs_in: bool = True) -> None:
        given = options["gateway"] or os.environ.get("OPENFAAS_URL", "")
        if not given:
            app.require_local("the default gateway", "name that site's with --gateway")
        self.url = (given or GATEWAY).rstrip("/")
        if "://" not in self.url:
            self.url = f"http://{self.url}"
        self._password = _read_password(options.get("password_file", ""))
        self._app = app if signs_in and not app.is_remote else None

    def _login(self, connection: HTTPConnection, prefix: str) -> dict[str, str]:
        """Return the header with the password, if there is one for this gateway."""
        password = self._password
        if not password and self._app is not None:
            password = _generated_password(self._app, connection, prefix)
        word = b64encode(f"admin:{password}".encode()).decode()
        return {"Authorization": f"Basic {word}"} if password else {}

    def ask(self, method: str, target: str, document: Any = None) -> Any:
        """Return the answer's JSON, if it has any. Raises Failure."""
        body = b"" if document is None else json.dumps(document).encode()
        text = b"".join(self.stream(method, target, body, {"Content-Type": "application/json"}))
        return json.loads(text) if text else None

    def stream(
        self, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None
    ) -> Iterator[bytes]:
        """Yield the answer's body as it comes. Raises Failure."""
        try:
            parts = urlsplit(self.url)
            host = parts.hostname or ""
            connection = http.client.HTTPConnection(host, parts.port or 80, timeout=ANSWER_SECONDS)
            if parts.scheme == "https":
                connection = http.client.HTTPSConnection(
                    host, parts.port or 443, timeout=ANSWER_SECONDS, context=default_context()
                )
            connection.response_class = FinalResponse
            login = self._login(connection, parts.path)
            connection.request(method, parts.path + target, body, {**login, **(headers or {})})
            answer = connection.getresponse()
        except (OSError, ValueError, http.client.HTTPException) as exc:
            advice = "start it with `swarmlet function enable`, or name another with --gateway"
            raise Failure(f"no gateway answers at {self.url} ({exc}); {advice}") from None
        if answer.status >= 400:
            reason = b"".join(_body_of(answer)).decode(errors="replace").strip()
            if answer.status == 401:
                reason = (
                    "the gateway wants its password: give --password-file PATH, or run this on its"
                    " host as a user who may use the daemon's socket"
                )
            raise Failure(reason or f"the gateway answered with status {answer.status}")
        yield from _body_of(answer)


def _generated_password(app: App, connection: HTTPConnection, prefix: str) -> str:
    """Return this host's gateway password if the server proves that it has it already, else ""."""
    try:
        password = beside_socket(app.host, GATEWAY_PASSWORD).read_text().strip()
    except OSError:
        return ""
    nonce = os.urandom(16).hex()
    connection.request("GET", f"{prefix}/system/info", headers={NONCE: nonce})
    wanted = gateway_proof(password, nonce, connection.sock.getsockname()[0], connection.port)
    answer = connection.getresponse()
    if answer.getheader(PROOF) != wanted:
        connection.close()
        return ""
    answer.read()
    return password


def _body_of(answer: HTTPResponse) -> Iterator[bytes]:
    """Yield it as it comes. Raises Failure."""
    try:
        while piece := answer.read1(64 * 1024):
            yield piece
        is_whole = not answer.length  # what is missing of its Content-Length
    except OSError, HTTPException:
        is_whole = False
    if not is_whole:
        text = "the answer broke off: it took too long, or what sent it ended"
        raise Failure(f"{text}; the gateway's log says which")


def _read_password(path: str) -> str:
    if not path:
        return ""
    try:
        with open(path, "rb") as file:
            password = read_password(file, f"--password-file {path}").strip()
    except OSError as exc:
        raise Failure(f"--password-file {path}: {exc}") from None
    if not password:
        raise Failure(f"--password-file {path}: is empty")
    return password
