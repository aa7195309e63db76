"""`swarmlet run | create | start | exec | attach`: processes in containers, and their streams."""

from __future__ import annotations

import sys
from contextlib import contextmanager, nullcontext

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.attach import (
    Detached,
    Duplex,
    check_terminal,
    proxied_signals,
    raw_terminal,
    told_size,
)
from swarmlet.cli.common import for_each, refused
from swarmlet.cli.container_options import (
    CREATE,
    EXEC,
    REFUSED,
    REFUSED_SWITCHES,
    RUN,
    cidfile,
    console_size,
    create_body,
    read_env,
)
from swarmlet.cli.declare import (
    add_options,
    argument,
    command,
    no_content_trust,
    option,
    pass_app,
    refused_option,
)
from swarmlet.docker.detachkeys import parse_keys
from swarmlet.util import errorcodes
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.plainjson import loads
lazy from swarmlet.cli.pull import pull, with_tag
lazy from swarmlet.cli.tasks import container_or_service, only_task_of
lazy from swarmlet.cli.wasm import image_of
lazy from swarmlet.client.sync import ClientError, Refused
lazy from swarmlet.docker.logins import LoginError, Logins

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any

# What `run`, `create` and `exec` do: processes in containers, and their streams.
#
# Click has no part in it: entry.py comes here without it. *options* are named as the flags of
# container_options.py.


#: What a shell says of a command that could not be run, and ours of all before it.
NOT_FOUND, NOT_EXECUTABLE, FAILED = 127, 126, 125
START_CODES = {
    errorcodes.COMMAND_NOT_FOUND: NOT_FOUND,
    errorcodes.COMMAND_NOT_EXECUTABLE: NOT_EXECUTABLE,
}


def run_container(
    app: App,
    image: str,
    command: tuple[str, ...],
    options: Mapping[str, Any],
    *,
    keys: str = "",
    sig_proxy: bool = True,
) -> int:
    """Make a container, start it and be its terminal; return its exit code.

    Raises Misuse before anything is asked of the daemon, Failure, ClientError.
    """
    check_keys(keys)
    detach, terminal = options["detach"], options["tty"]
    if not detach:
        check_terminal(terminal, options["interactive"])
    id_, body = _make(app, image, command, options)
    if detach:
        try:
            start_container(app, id_)
        finally:
            emit(id_)  # one that does not start is there all the same, for a script to remove
        return 0
    follower = Follower(app, id_, terminal=terminal, keys=keys)
    return follower.run(
        stdin=options["interactive"],
        outputs={name for name in ("stdout", "stderr") if body[f"Attach{name.title()}"]},
        sig_proxy=sig_proxy,
        condition="removed" if options["rm"] else "next-exit",
        start=lambda: start_container(app, id_),
    )


def check_keys(text: str) -> None:
    """Raises Misuse."""
    try:
        parse_keys(text)
    except ValueError as exc:
        raise Misuse(f"--detach-keys: {exc}") from None


def _detach_keys(given: str, *, typed: bool) -> str:
    """Those *given*, or where keys are *typed* at a terminal, those of Docker's config.json.

    A fault in that file keeps nobody from a shell.
    """
    if given or not typed:
        return given

    try:
        file = Logins()
    except LoginError:
        return ""  # it may name no keys at all; commands that need a login report it
    try:
        parse_keys(file.detach_keys())
    except ValueError as exc:
        progress(f"warning: ignoring detachKeys in {file.path}: {exc}")
        return ""
    return file.detach_keys()


def _make(
    app: App, image: str, command: tuple[str, ...], options: Mapping[str, Any]
) -> tuple[str, dict[str, Any]]:
    """Make a container, of an image that is pulled if it must be; return its id and its body."""
    if image.endswith(".wasm"):
        try:
            image = image_of(app, image)
        except (ClientError, Failure) as exc:
            raise Failure(str(exc), FAILED) from None
    _check_binds(app, options)
    body = create_body(options, image, command)
    with cidfile(options["cidfile"]) as write:
        try:
            answer = _create(app, image, body, options)
        except (ClientError, Failure) as exc:
            raise Failure(str(exc), FAILED) from None
        write(answer["Id"])
    for warning in answer.get("Warnings") or ():
        progress(f"WARNING: {warning}")
    return str(answer["Id"]), body


def create_container(
    app: App, image: str, command: tuple[str, ...], options: Mapping[str, Any]
) -> str:
    """Make a container, and return its id."""
    return _make(app, image, command, options)[0]


def _check_binds(app: App, options: Mapping[str, Any]) -> None:
    """Another machine would make an empty directory at the path that `./data` has here."""
    sources = [text.partition(":")[0] for text in options["volume"]]
    sources += (mount.get("Source", "") for mount in options["mount"] if mount["Type"] == "bind")
    if relative := next((source for source in sources if source.startswith(".")), ""):
        advice = "give an absolute path of that machine, or use a volume and `swarmlet cp`"
        try:
            app.require_local(f"a bind mount of {relative}", advice)
        except Failure as exc:
            raise Failure(str(exc), FAILED) from None


def _create(app: App, image: str, body: dict[str, Any], options: Mapping[str, Any]) -> Any:
    """Raises Failure, ClientError."""
    query = {"name": options["name"], "platform": options["platform"], "strict": "1"}
    if options["pull"] == "always":
        _pull(app, image, options)
    try:
        return app.client.call("POST", "/containers/create", body, query=query)
    except Refused as exc:
        if exc.code != errorcodes.NO_SUCH_IMAGE or options["pull"] == "never":
            raise

    progress(f"Unable to find image {with_tag(image)!r} locally")
    _pull(app, image, options)
    return app.client.call("POST", "/containers/create", body, query=query)


def start_container(app: App, id_: str) -> None:
    """Raises Failure with a shell's exit code."""
    try:
        app.client.post(f"/containers/{id_}/start")
    except ClientError as exc:
        code = exc.code if isinstance(exc, Refused) else ""
        raise Failure(str(exc), START_CODES.get(code, FAILED)) from None


def _pull(app: App, image: str, options: Mapping[str, Any]) -> None:
    pull(app, image, platform=options["platform"] or "", quiet=options["quiet"], out=progress)


class Follower:
    """This terminal as the container's, from before its start to its end."""

    def __init__(self, app: App, id_: str, *, terminal: bool, keys: str) -> None:
        self._app = app
        self._id = id_
        self._terminal = terminal
        self._keys = keys

    def run(
        self,
        *,
        stdin: bool,
        outputs: set[str],
        sig_proxy: bool,
        condition: str,
        start: Callable[[], None],
    ) -> int:
        """Return the exit code; 0 when it was let go of."""
        keys = _detach_keys(self._keys, typed=self._terminal and stdin)
        query = {
            "stream": True,
            "stdin": stdin or None,
            "stdout": "stdout" in outputs or None,
            "stderr": "stderr" in outputs or None,
            "detachKeys": keys or None,
        }
        connection, leftover = self._app.client.upgrade(
            f"/containers/{self._id}/attach", query=query
        )
        # The head is here before the start, so no end is missed; the body comes at the end.
        pieces = self._app.client.stream(
            "POST", f"/containers/{self._id}/wait", query={"condition": condition}
        )
        try:
            start()
        except BaseException:
            connection.close()
            raise
        duplex = Duplex(connection, leftover, framed=not self._terminal, stdin=stdin, keys=keys)
        signals = proxied_signals(self._kill, self._id[:SHORT_ID]) if sig_proxy else nullcontext()
        try:
            with signals, _terminal(self._terminal, stdin, self._resize):
                duplex.run()
                return _exit_code(pieces)
        except Detached:
            progress("read escape sequence")
            return 0

    def _kill(self, signal: str) -> None:
        self._app.client.post(f"/containers/{self._id}/kill", signal=signal)

    def _resize(self, rows: int, columns: int) -> None:
        self._app.client.post(f"/containers/{self._id}/resize", h=rows, w=columns)


def _exit_code(pieces: Iterator[bytes]) -> int:
    """What the answer to `wait` says at its end."""
    try:
        return int(loads(b"".join(pieces))["StatusCode"])
    except (ClientError, ValueError, KeyError) as exc:
        raise Failure(str(exc), FAILED) from None


def execute(
    app: App,
    container: str,
    command: tuple[str, ...],
    options: Mapping[str, Any],
    *,
    keys: str = "",
) -> int:
    """Run a further command in a container; return its exit code."""
    check_keys(keys)
    detach, terminal, interactive = options["detach"], options["tty"], options["interactive"]
    if not detach:
        check_terminal(terminal, interactive)
        keys = _detach_keys(keys, typed=terminal and interactive)
    body = {
        "AttachStdin": interactive and not detach,
        "AttachStdout": not detach,
        "AttachStderr": not detach,
        "Cmd": list(command),
        "ConsoleSize": console_size(),
        "DetachKeys": keys,
        "Env": read_env(options["env"], options["env_file"]),
        "Privileged": options["privileged"],
        "Tty": terminal,
        "User": options["user"] or "",
        "WorkingDir": options["workdir"] or "",
    }

    def create(name: str = container) -> Any:
        return app.client.post(f"/containers/{name}/exec", body)

    made = container_or_service(app, container, create, lambda one: create(only_task_of(app, one)))
    id_ = made["Id"]
    if detach:
        app.client.post(f"/exec/{id_}/start", {"Detach": True, "Tty": terminal})
        return 0
    asked = {"Detach": False, "Tty": terminal}
    connection, leftover = app.client.upgrade(f"/exec/{id_}/start", asked)
    duplex = Duplex(connection, leftover, framed=not terminal, stdin=interactive, keys=keys)

    def resize(rows: int, columns: int) -> None:
        app.client.post(f"/exec/{id_}/resize", h=rows, w=columns)

    try:
        with _terminal(terminal, interactive, resize):
            duplex.run()
    except Detached:
        progress("read escape sequence")
        return 0
    code = app.client.get(f"/exec/{id_}/json")["ExitCode"]
    if code is None:
        raise Failure("the connection to the command broke; it may still be running", FAILED)
    return int(code)


@contextmanager
def _terminal(wanted: bool, stdin: bool, resize: Callable[[int, int], None]) -> Iterator[None]:
    """Be the container's terminal, if it has one: as large, and with *stdin* for every key.

    Without *stdin* ctrl-c stays a signal, which is the only way for it to the container.
    """
    keys = raw_terminal() if wanted and stdin and sys.stdin.isatty() else nullcontext()
    size = told_size(resize) if wanted and sys.stdout.isatty() else nullcontext()
    with keys, size:
        yield


#: Options end at the image or the container: what follows is the command's own.
CONTEXT = {"allow_interspersed_args": False, "help_option_names": ["--help"]}
_KEYS_HELP = "Keys that detach the terminal (default: as in config.json, or ctrl-p,ctrl-q)."


def _keys_option[F: Callable[..., Any]](function: F) -> F:
    return option("--detach-keys", default="", help=_KEYS_HELP)(function)


def _sig_proxy_option[F: Callable[..., Any]](function: F) -> F:
    text = "Pass signals on to the process (default)."
    return option("--sig-proxy/--no-sig-proxy", default=True, help=text)(function)


@command(options_first=True, help_flags=("--help",))
@add_options(*CREATE)
@refused(REFUSED, REFUSED_SWITCHES)
@no_content_trust
@argument("image")
@argument("command", metavar="[COMMAND] [ARG...]", nargs=-1)
@pass_app
def create(app: App, image: str, command: tuple[str, ...], **options: Any) -> None:
    """Create a container without starting it, and print its id.

    swarmlet create --name job busybox echo hello
    """
    try:
        emit(create_container(app, image, command, options))
    except Failure as exc:
        raise Failure(str(exc)) from None  # 125 is of `run`


@command(options_first=True, help_flags=("--help",))
@add_options(*RUN)
@refused(REFUSED, REFUSED_SWITCHES)
@no_content_trust
@_keys_option
@_sig_proxy_option
@argument("image")
@argument("command", metavar="[COMMAND] [ARG...]", nargs=-1)
@pass_app
def run(
    app: App,
    image: str,
    command: tuple[str, ...],
    detach_keys: str,
    sig_proxy: bool,
    **options: Any,
) -> int:
    """Create a container from an image and run it. Its exit code becomes that of `run`.

    Other exit codes: 125 the container could not be created, 126 its command cannot be run, 127
    its command was not found.

    swarmlet run -it --rm debian bash
    swarmlet run -d --name web -p 8080:80 --restart always nginx
    """
    return run_container(app, image, command, options, keys=detach_keys, sig_proxy=sig_proxy)


@command()
@option(
    "-a",
    "--attach",
    is_flag=True,
    help="Attach to the container's output, and exit with its exit code.",
)
@option("-i", "--interactive", is_flag=True, help="Attach standard input.")
@_keys_option
@_sig_proxy_option
@refused_option("--checkpoint", reason="not supported; `swarmlet commit` keeps the files")
@refused_option("--checkpoint-dir", reason="not supported; `swarmlet commit` keeps the files")
@argument("containers", metavar="CONTAINER...", nargs=-1, required=True)
@pass_app
def start(
    app: App,
    containers: tuple[str, ...],
    attach: bool,
    interactive: bool,
    detach_keys: str,
    sig_proxy: bool,
) -> int:
    """Start stopped containers.

    swarmlet start web
    """
    check_keys(detach_keys)
    if not (attach or interactive):

        def act(name: str) -> None:
            app.client.post(f"/containers/{name}/start")
            emit(name)

        for_each(containers, act)
        return 0
    if len(containers) > 1:
        raise Failure("you cannot start and attach multiple containers at once")
    found = app.client.get(f"/containers/{containers[0]}/json")
    terminal = found["Config"]["Tty"]
    check_terminal(terminal, interactive)
    follower = Follower(app, found["Id"], terminal=terminal, keys=detach_keys)
    return follower.run(
        stdin=interactive and found["Config"]["OpenStdin"],
        outputs={"stdout", "stderr"},
        sig_proxy=sig_proxy and not terminal,
        condition="removed" if found["HostConfig"].get("AutoRemove") else "next-exit",
        start=lambda: start_container(app, found["Id"]),
    )


@command()
@_keys_option
@option("--no-stdin", is_flag=True, help="Do not attach standard input.")
@_sig_proxy_option
@argument("container")
@pass_app
def attach(app: App, container: str, detach_keys: str, no_stdin: bool, sig_proxy: bool) -> int:
    """Attach this terminal to a running container. Ctrl-p ctrl-q detaches it again.

    swarmlet attach web
    """
    check_keys(detach_keys)
    found = app.client.get(f"/containers/{container}/json")
    state, config = found["State"], found["Config"]
    if not state["Running"]:
        raise Failure(f"cannot attach to a stopped container, start it first: {container}")
    if state["Paused"]:
        raise Failure(f"cannot attach to a paused container, unpause it first: {container}")
    stdin = config["OpenStdin"] and not no_stdin
    check_terminal(config["Tty"], stdin)
    follower = Follower(app, found["Id"], terminal=config["Tty"], keys=detach_keys)
    return follower.run(
        stdin=stdin,
        outputs={"stdout", "stderr"},
        sig_proxy=sig_proxy and not config["Tty"],
        condition="not-running",
        start=lambda: None,
    )


@command(options_first=True, help_flags=("--help",))
@add_options(*EXEC)
@_keys_option
@argument("container", metavar="CONTAINER|SERVICE")
@argument("command", metavar="COMMAND [ARG...]", nargs=-1, required=True)
@pass_app
def exec_(
    app: App, container: str, command: tuple[str, ...], detach_keys: str, **options: Any
) -> int:
    """Run a command in a running container. Its exit code becomes that of `exec`.

    A name such as web.1, or the name of a service with one task, means that task's container. On a
    manager the task may run on any node.

    swarmlet exec -it web sh
    """
    return execute(app, container, command, options, keys=detach_keys)
