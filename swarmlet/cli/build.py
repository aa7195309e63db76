"""`swarmlet build`: an image of a Dockerfile and the files beside it."""

from __future__ import annotations

import base64
import json
import os
import sys
import time
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import IO, Any

lazy from rich.console import Console
lazy from rich.live import Live
lazy from rich.text import Text

from swarmlet.build.patterns import DOCKERFILE_BYTES_MAX, Ignored, dockerfile_names, ignore_files
from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.build_context import (
    describe_files,
    find_files,
    read_ignored,
    send_file,
    send_folder,
)
from swarmlet.cli.build_output import Output, is_for_store, parse_output, write_outputs
from swarmlet.cli.build_progress import Tree, tell_failure
from swarmlet.cli.common import listed
from swarmlet.cli.declare import (
    Choice,
    Parsed,
    argument,
    command,
    no_content_trust,
    option,
    pass_app,
    refused_flag,
    refused_option,
)
from swarmlet.cli.terminal import can_redraw
from swarmlet.docker.parsing import parse_extra_host, parse_pairs, parse_ulimit
from swarmlet.docker.units import NO, parse_size
from swarmlet.files.bounded import read_file, read_stream
from swarmlet.util.numerals import SHORT_ID
lazy from swarmlet.cli.pull import push
lazy from swarmlet.docker.logins import LoginError, Logins

DOCKERFILE = "Dockerfile"
#: What --call asks for, and BuildKit's word for it.
QUESTIONS = {"": "", "build": "", "check": "lint", "outline": "outline", "targets": "targets"}
#: How --help groups the options.
STEPS, CACHE, RESULT = "Options of RUN steps", "Cache options", "Output options"
SECRET_BYTES_MAX = 4 << 20
REMOTE = ("http://", "https://", "git://", "ssh://", "git@", "github.com/")
REDRAWS_PER_SECOND = 5
#: Two empty ones are a tar without files.
BLOCK_BYTES = 512
#: From so many files or bytes on the daemon is asked which files it has from the build before, if
#: the list of them is not longer than it reads.
FILES_MIN, BYTES_MIN, LISTING_BYTES_MAX = 100, 4 << 20, 16 << 20
NO_ATTESTATIONS = "attestations are not supported; leave it out"


def _read_attests(text: str) -> bool:
    """Scripts turn off what Docker would add by itself. Raises ValueError if they ask for it."""
    if text not in NO:
        raise ValueError(NO_ATTESTATIONS)
    return False


@command()
@option("-t", "--tag", "names", multiple=True, help="Name of the image, as NAME[:TAG].")
@option(
    "-f",
    "--file",
    "dockerfile",
    default="",
    help="Path of the Dockerfile (default: DIRECTORY/Dockerfile); - is standard input.",
)
@option("--target", default="", help="Build only up to this stage of the Dockerfile.")
@option(
    "--build-arg", "arguments", multiple=True, help="Set an ARG of the Dockerfile, as NAME=VALUE."
)
@option("--label", "labels", multiple=True, help="Set a label of the image, as NAME=VALUE.")
@option(
    "--secret",
    "secrets",
    multiple=True,
    help="Secret for RUN --mount=type=secret, as id=ID[,src=FILE|env=VARIABLE].",
    group=STEPS,
)
@option(
    "--ssh",
    "agents",
    multiple=True,
    help="SSH agent for RUN --mount=type=ssh, as default or ID=SOCKET.",
    group=STEPS,
)
@option(
    "--add-host",
    "hosts",
    multiple=True,
    help="Add a name to /etc/hosts, such as db:10.0.0.9.",
    group=STEPS,
)
@option(
    "--network",
    default="",
    help="Network of RUN steps: default, none, host or the name of one.",
    group=STEPS,
)
@option(
    "--cgroup-parent",
    default="",
    help="Control group of the host in which RUN steps run, such as /jobs.",
    group=STEPS,
)
@option("--shm-size", default="", help="Size of /dev/shm in RUN steps, such as 64m.", group=STEPS)
@option(
    "--ulimit",
    "ulimits",
    multiple=True,
    help="Set a ulimit for RUN steps, such as nofile=1024:2048.",
    group=STEPS,
)
@option(
    "-m", "--memory", default="", help="Memory limit of each RUN step, such as 512m.", group=STEPS
)
@option("--memory-swap", default="", help="Limit of memory and swap; -1: any swap.", group=STEPS)
@option("-c", "--cpu-shares", type=int, default=0, help="Relative weight of CPU time.", group=STEPS)
@option("--cpu-period", type=int, default=0, help="Period of the quota, in µs.", group=STEPS)
@option("--cpu-quota", type=int, default=0, help="CPU time in each period, in µs.", group=STEPS)
@option("--cpuset-cpus", default="", help="CPUs to run on, such as 0-3.", group=STEPS)
@option("--cpuset-mems", default="", help="Memory nodes to use, such as 0,1.", group=STEPS)
@option(
    "--allow",
    "allowed",
    multiple=True,
    help="Allow what the Dockerfile asks for: security.insecure, network.host or device[=NAME].",
    group=STEPS,
)
@option("--no-cache", is_flag=True, help="Do not use the build cache.", group=CACHE)
@option(
    "--no-cache-filter",
    "stages",
    multiple=True,
    help="Do not use the build cache for this stage.",
    group=CACHE,
)
@option("--pull", is_flag=True, help="Ask the registries for newer base images.", group=CACHE)
@option("--check", is_flag=True, help="Check the Dockerfile for mistakes, and build nothing.")
@option(
    "--call",
    "question",
    default="",
    help="Print what the Dockerfile has, and build nothing: check, outline or targets.",
)
@option(
    "-o",
    "--output",
    "outputs",
    multiple=True,
    help="Where to write the result: DIRECTORY, - or type=tar|oci|docker,dest=FILE.",
    group=RESULT,
)
@option("--push", is_flag=True, help="Push the image to its registry.", group=RESULT)
@option("--load", is_flag=True, hidden=True)  # the store is where images go anyway
@option("--iidfile", default="", help="Write the image's id to a file.", group=RESULT)
@option(
    "--metadata-file",
    default="",
    help="Write the ids and names of the image to a file, as JSON.",
    group=RESULT,
)
@option("-q", "--quiet", is_flag=True, help="Print only the image's id.", group=RESULT)
@option(
    "--progress",
    "look",
    type=Choice("auto", "plain", "tty", "quiet"),
    default="auto",
    help="How to show progress.",
    group=RESULT,
)
@option(
    "--platform",
    "platforms",
    multiple=True,
    help="Platform to build for, such as linux/arm64, or several: amd64,arm64.",
)
@option(
    "--build-context",
    "contexts",
    multiple=True,
    help="Another directory, image or URL for FROM and COPY --from, as NAME=DIRECTORY.",
)
@option(
    "--cache-from",
    "caches",
    multiple=True,
    help="Read the build cache from IMAGE or type=local,src=DIRECTORY.",
    group=CACHE,
)
@option(
    "--cache-to",
    "targets",
    multiple=True,
    help="Write the build cache to type=registry,ref=IMAGE, type=local,dest=DIRECTORY or "
    "type=inline.",
    group=CACHE,
)
@option("--rm", "--force-rm", "--compress", is_flag=True, hidden=True)  # nothing stays or travels
@option("--provenance", "--sbom", type=Parsed(_read_attests, "false"), multiple=True, hidden=True)
@refused_option("--attest", reason=NO_ATTESTATIONS)
@refused_option("--annotation", reason="use --label, or `docker buildx build` at this socket")
@option("--isolation", type=Choice("default", or_empty=True), hidden=True)
@refused_option("--security-opt", reason="steps are confined as the containers of `run`")
@no_content_trust
@option("--builder", type=Choice("default", or_empty=True), hidden=True)  # a node has one
@refused_flag("--squash", reason="layers are not squashed; use a last stage with FROM scratch")
@argument("context", metavar="DIRECTORY|URL|-")
@pass_app
def build(app: App, context: str, dockerfile: str, **given: Any) -> None:
    """Build an image from a Dockerfile and the files in DIRECTORY.

    `-` reads a tar archive, or only a Dockerfile, from standard input. Files that .dockerignore
    lists are left out. Steps that have not changed come from the build cache.

    swarmlet build --tag web:1 .
    """
    if context == "-" and dockerfile == "-":
        raise Misuse("context and Dockerfile cannot both be standard input")
    if given["push"] and not given["names"]:
        raise Misuse("--push sends the image where its name says; give one with --tag")
    given["question"], as_json = _read_question(given["question"], given["check"])
    outputs = [parse_output(text) for text in given["outputs"]]
    body = _request(app, context, dockerfile, given)
    keeps, holds = is_for_store(outputs), bool(outputs or given["push"])
    with closing(_events(app, body, keeps=keeps, holds=holds)) as events:
        built = _follow(events, given["quiet"], given["look"])
        if given["question"]:
            emit(json.dumps(built["answered"], indent=2) if as_json else built["text"].rstrip("\n"))
            if built["status"]:
                raise Failure("")
            return
        write_results(app, built, outputs, given)
        if given["push"]:
            for name in given["names"]:
                push(app, name, source=built["digest"], quiet=given["quiet"], out=progress)


def trial_build(app: App, context: str, dockerfile: str, **given: Any) -> str:
    """Return the digest that `build` would make. No image is tagged or kept. Raises Failure."""
    body = _request(app, context, dockerfile, given | {"names": (), "targets": ()})
    with closing(_events(app, body, keeps=False, holds=True)) as events:
        return str(_follow(events, quiet=True, look="quiet")["digest"])


def _request(app: App, context: str, dockerfile: str, given: dict[str, Any]) -> Iterable[bytes]:
    document = _read_options(given)
    _check_paths(app, document)
    body = _find_context(app, context, dockerfile, document)
    line = json.dumps({key: value for key, value in document.items() if value}).encode() + b"\n"
    return _body(line, body)


def _check_paths(app: App, document: dict[str, Any]) -> None:
    """The daemon opens these paths itself, so on another machine they would mean other files."""
    caches = (*document["CacheFrom"], *document["CacheTo"])
    if document["SSH"]:
        app.require_local("--ssh", "pass a key with --secret")
    if any(link.startswith(("local:", "oci-layout:")) for link in document["Contexts"].values()):
        app.require_local("a directory as a further build context", "put it into the main one")
    if any(cache.get("type") == "local" for cache in caches):
        app.require_local("a build cache of type=local", "use type=registry")


def _read_options(given: dict[str, Any]) -> dict[str, Any]:
    """Return what is asked, but for the Dockerfile. Raises Misuse, Failure."""
    logins, proxies = _users_settings()
    try:
        return {
            "Names": given["names"],
            "Target": given["target"],
            "BuildArgs": proxies | dict(_pairs(given["arguments"])),
            "Labels": parse_pairs(given["labels"]),
            "Secrets": dict(map(_read_secret, given["secrets"])) | given.get("stack_secrets", {}),
            "SSH": dict(_read_agent(text) for text in given["agents"]),
            "ExtraHosts": [parse_extra_host(text) for text in listed(given["hosts"])],
            "NetworkMode": given["network"],
            "ShmSize": parse_size(given["shm_size"]) if given["shm_size"] else 0,
            "Memory": parse_size(given["memory"]) if given["memory"] else 0,
            "CgroupParent": given["cgroup_parent"],
            "Ulimits": [parse_ulimit(text) for text in given["ulimits"]],
            "Allow": listed(given["allowed"]),
            "NoCache": given["no_cache"],
            "NoCacheFilter": listed(given["stages"]),
            "Pull": given["pull"],
            "Contexts": dict(_read_context(text) for text in given["contexts"]),
            "CacheFrom": [_read_cache(text) for text in given["caches"]],
            "CacheTo": [_read_cache(text) for text in given["targets"]],
            "Platform": ",".join(given["platforms"]),
            "MemorySwap": _read_swap(given["memory_swap"]),
            "CpuShares": given["cpu_shares"],
            "CpuPeriod": given["cpu_period"],
            "CpuQuota": given["cpu_quota"],
            "CpusetCpus": given["cpuset_cpus"],
            "CpusetMems": given["cpuset_mems"],
            "Logins": logins,
            "Question": given["question"],
        }
    except ValueError as exc:
        raise Misuse(str(exc)) from None


def _read_swap(text: str) -> int:
    return -1 if text == "-1" else parse_size(text or "0")


def _read_question(text: str, checks: bool) -> tuple[str, bool]:
    """`outline`, `targets,format=json`: return BuildKit's word, and whether JSON is wanted."""
    name, *options = text.split(",")
    if checks:
        name = name or "check"
    if name not in QUESTIONS or (set(options) - {"format=json", "format=text"}):
        known = ", ".join(filter(None, QUESTIONS))
        raise Misuse(
            f"--call {text}: ask for one of {known}, with ,format=json behind it if wanted"
        )
    return QUESTIONS[name], "format=json" in options


def _pairs(texts: Iterable[str]) -> Iterator[tuple[str, str]]:
    """NAME=VALUE; a name alone has the value that it has here, or none at all."""
    for text in texts:
        name, equals, value = text.partition("=")
        if equals:
            yield name, value
        elif name in os.environ:
            yield name, os.environ[name]


def _read_secret(text: str) -> tuple[str, str]:
    """`id=token,src=FILE`, `id=token,env=VARIABLE`, `id=TOKEN`: a variable or file of that name."""
    options = dict(item.partition("=")[::2] for item in text.split(","))
    id_ = options.pop("id", "")
    path = options.pop("src", "") or options.pop("source", "")
    variable = options.pop("env", "")
    kind = options.pop("type", "")
    if not id_ or options or kind not in ("", "file", "env"):
        raise ValueError(f"--secret {text}: write id=NAME,src=FILE or id=NAME,env=VARIABLE")
    if not path and not variable and id_ in os.environ:
        variable = id_
    if kind == "env" and path:
        path, variable = "", path
    if variable:
        if variable not in os.environ:
            raise ValueError(f"--secret {text}: there is no variable {variable}")
        content = os.environ[variable].encode(errors="surrogateescape")
    else:
        try:
            content = read_file(path or id_, SECRET_BYTES_MAX)
        except OSError as exc:
            raise Failure(f"--secret {text}: {path or id_}: {exc.strerror}") from None
    return id_, base64.b64encode(content).decode()


def _read_context(text: str) -> tuple[str, str]:
    """`NAME=docker-image://alpine:3.20`, `NAME=https://…`, `NAME=FOLDER`."""
    name, _, link = text.partition("=")
    if not name or not link:
        raise ValueError(
            f"--build-context {text}: write NAME=DIRECTORY, or a URL or image behind it"
        )
    if link.startswith("oci-layout://"):
        return name, f"oci-layout://{os.path.abspath(link.removeprefix('oci-layout://'))}"
    if "://" in link or link.startswith(REMOTE):
        return name, link
    return name, f"local:{os.path.abspath(link)}"


def _read_cache(text: str) -> dict[str, str]:
    """`type=local,src=FOLDER`, or the name of an image alone."""
    if "=" not in text:
        return {"type": text} if text == "inline" else {"type": "registry", "ref": text}
    options = dict(item.partition("=")[::2] for item in text.split(","))
    for key in ("src", "dest"):
        if options.get(key):
            options[key] = os.path.abspath(options[key])
    return options


def _read_agent(text: str) -> tuple[str, str]:
    id_, _, socket = text.partition("=")
    socket = socket or os.environ.get("SSH_AUTH_SOCK", "")
    if not socket:
        raise ValueError(f"--ssh {text}: no SSH agent runs here ($SSH_AUTH_SOCK is not set)")
    if not Path(socket).is_socket():
        raise ValueError(f"--ssh {text}: {socket} is not the socket of an SSH agent")
    return id_, os.path.abspath(socket)


def _users_settings() -> tuple[dict[str, str], dict[str, str]]:
    """This user's logins, for base images that not everybody may have, and proxies for steps."""

    def warn(fault: object) -> None:
        progress(f"warning: {fault}; asking without a login")

    try:
        file = Logins()
    except LoginError as exc:
        warn(exc)
        return {}, {}
    logins = {
        server: base64.urlsafe_b64encode(json.dumps(login).encode()).decode()
        for server, login in file.find_all(warn).items()
    }
    return logins, file.proxies()


def _find_context(
    app: App, context: str, dockerfile: str, document: dict[str, Any]
) -> Iterable[bytes]:
    """Complete *document*, and return the context. Raises Failure."""
    if context.startswith(REMOTE):
        document |= {"Remote": context, "Dockerfile": dockerfile}
        if dockerfile == "-":
            document |= {"Text": _given_dockerfile(), "Dockerfile": ""}
        return ()
    if context == "-":
        given, body = send_file(_standard_input())
        if given is not None:
            document["Text"] = base64.b64encode(given).decode()
        document["Dockerfile"] = dockerfile
        return body
    root = Path(context)
    if not root.is_dir():
        raise Failure(f"{context}: this is not a directory; name the one that the Dockerfile is in")
    usual = [root / name for name in dockerfile_names(DOCKERFILE)]
    path = Path(dockerfile) if dockerfile else next(filter(Path.exists, usual), usual[0])
    always: list[str] = []
    document["ShownAs"] = DOCKERFILE if dockerfile == "-" else str(path)
    if dockerfile == "-":
        document["Text"] = _given_dockerfile()
        path = root / DOCKERFILE
    elif path.resolve().is_relative_to(root.resolve()) and path.is_file():
        name = path.resolve().relative_to(root.resolve()).as_posix()
        document["Dockerfile"] = name
        always = [name, *ignore_files(name)]
        text = _read_dockerfile(path)  # a wrong file is refused before the context is sent
        if document["Question"]:
            document["Text"] = text
    else:
        document["Text"] = _read_dockerfile(path)
    if document["Question"]:
        return (bytes(2 * BLOCK_BYTES),)
    return _send_changed(app, root, read_ignored(root, path), always, document)


def _send_changed(
    app: App, root: Path, ignored: Ignored, always: list[str], document: dict[str, Any]
) -> Iterator[bytes]:
    """Return the tar of the files in *root* that the daemon has not got from an earlier build."""
    files = list(find_files(root, ignored, always))
    listing = describe_files(files, always)
    is_small = len(files) < FILES_MIN and sum(found.st_size for _, found in files) < BYTES_MIN
    if is_small or len(listing) > LISTING_BYTES_MAX:
        return send_folder(root, files)
    query = {"name": f"{os.uname().nodename}:{root.resolve()}"}
    answer = app.client.stream("POST", "/swarmlet/build/context", body=listing, query=query)
    found = json.loads(b"".join(answer))
    document["Context"] = found["Token"]
    return send_folder(root, files, set(found["Needed"]))


def _standard_input() -> IO[bytes]:
    if sys.stdin.isatty():
        raise Failure("nothing comes on standard input; send a Dockerfile or a tar: … < FILE")
    return sys.stdin.buffer


def _given_dockerfile() -> str:
    try:
        return base64.b64encode(read_stream(_standard_input(), DOCKERFILE_BYTES_MAX)).decode()
    except OSError as exc:
        raise Failure(f"the Dockerfile on standard input: {exc.strerror}") from None


def _read_dockerfile(path: Path) -> str:
    try:
        return base64.b64encode(read_file(str(path), DOCKERFILE_BYTES_MAX)).decode()
    except OSError as exc:
        raise Failure(f"{path}: {exc.strerror}; name the Dockerfile with --file") from None


def _body(line: bytes, context: Iterable[bytes]) -> Iterator[bytes]:
    yield line
    yield from (piece for piece in context if piece)


def _follow(events: Iterable[dict[str, Any]], quiet: bool, look: str) -> dict[str, Any]:
    """Show the build while it goes on; return what was built. Raises Failure."""
    tree, began = Tree(), time.monotonic()
    is_quiet = quiet or look == "quiet"
    draws = not is_quiet and (look == "tty" or (look == "auto" and can_redraw(sys.stderr)))
    with _Drawn(tree, began, draws):
        for event in events:
            if "answered" in event:
                return event
            if "built" in event:
                return dict(event["built"])
            if "error" in event and "code" in event:
                break
            lines = tree.take(event, time.monotonic() - began)
            if not is_quiet and not draws:
                for line in lines:
                    progress(line)
        else:
            raise Failure("the daemon ended the build without a reason; see its log")
    for line in tell_failure(event):
        progress(line)
    raise Failure(str(event["error"]))


def _events(
    app: App, body: Iterable[bytes], *, keeps: bool, holds: bool
) -> Generator[dict[str, Any]]:
    """*keeps*: the image stays in the store. *holds*: it is there at least until this is closed."""
    rest, query = b"", {} if keeps else {"keep": "0"}
    query |= {"hold": "1"} if holds else {}
    for piece in app.client.stream("POST", "/swarmlet/build", pieces=body, query=query):
        *lines, rest = (rest + piece).split(b"\n")
        yield from (json.loads(line) for line in lines)


class _Drawn:
    """The tree on a terminal, drawn again while time goes on."""

    def __init__(self, tree: Tree, began: float, draws: bool) -> None:
        self._tree = tree
        self._began = began
        self._live: Any = None
        if draws:
            self._console = Console(highlight=False, markup=False, stderr=True, force_terminal=True)
            self._live = Live(
                console=self._console,
                get_renderable=self._draw,
                refresh_per_second=REDRAWS_PER_SECOND,
                vertical_overflow="crop",
            )

    def _draw(self) -> Text:
        width, height = self._console.size
        lines = self._tree.draw(time.monotonic() - self._began, width, height)
        return Text("\n", no_wrap=True, overflow="crop").join(map(Text, lines))

    def __enter__(self) -> None:
        if self._live is not None:
            self._live.start()

    def __exit__(self, *_: object) -> None:
        if self._live is not None:
            self._live.stop()


def write_results(
    app: App, built: dict[str, Any], outputs: list[Output], given: dict[str, Any]
) -> None:
    """Write what was asked for beside the image in the store. Raises Failure."""
    write_outputs(app, built, outputs)
    metadata = {
        "containerimage.digest": built["digest"],
        "containerimage.config.digest": built["id"],
        "image.name": ",".join(built["names"]),
    }
    texts = {"iidfile": built["id"], "metadata_file": json.dumps(metadata, indent=2)}
    for name, text in texts.items():
        if path := given[name]:
            try:
                Path(path).write_text(text)
            except OSError as exc:
                raise Failure(f"{path}: {exc.strerror}") from None
    if given["quiet"]:
        emit(built["id"])
    else:
        names = " ".join(built["names"])
        progress(f"Built {built['id'].removeprefix('sha256:')[:SHORT_ID]} {names}".strip())
