"""swarmlet-oci: an OCI runtime with runc's command line, for podman, containerd and CRI-O.

    podman --runtime swarmlet-oci run ...
    ctr run --runc-binary swarmlet-oci ...

It needs no daemon. Exit code 0, that of the process (run, exec), or 1 (255 for exec) with one line
that says what, why and what to do, on standard error and in the `--log` file.
"""

from __future__ import annotations

import os
import sys
lazy import json

from swarmlet import VERSION as SWARMLET_VERSION
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Field
from swarmlet.fields.values import plain_path
from swarmlet.files import trees
from swarmlet.runtime import defaults, syscalls
from swarmlet.runtime.failures import RuntimeFailure, UsageError
from swarmlet.runtime.host import HostError
from swarmlet.runtime.ministdlib import signal, suppress
from swarmlet.runtime.oci.config import Config, read_process
from swarmlet.runtime.oci.lifecycle import Runtime, now
from swarmlet.runtime.oci.records import VERSION, Store
from swarmlet.runtime.specparts import Process
from swarmlet.runtime.validation import is_container_id, signal_number, validate_process
from swarmlet.runtime.values import changed
from swarmlet.util.numerals import is_number
from swarmlet.util.plainjson import dumps, loads
lazy from swarmlet.docker.units import parse_size
lazy from swarmlet.fields.reader import AnyCase
lazy from swarmlet.runtime.host import probe
lazy from swarmlet.runtime.oci import foreground
lazy from swarmlet.runtime.oci.creation import Maker, RunOptions
lazy from swarmlet.runtime.oci.notifying import open_relay
lazy from swarmlet.runtime.oci.reports import features, lines_of, template
lazy from swarmlet.runtime.seccompprofile import ACTIONS, OPERATORS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any, NoReturn

    from swarmlet.runtime.oci.notifying import Relay

# The words of a command line, as runc's: flags with one or two dashes, values after "=" or next.
#
#  argparse would take a fifth of the time that a start may take.


class Options(dict[str, str]):
    """What was given, by the long name; a flag without a value is "true"."""

    def flag(self, name: str, default: bool = False) -> bool:
        value = self.get(name, "true" if default else "false")
        if value not in ("true", "false"):
            raise UsageError(f"--{name}: must be true or false, not {value!r}")
        return value == "true"

    def number(self, name: str, default: int) -> int:
        value = self.get(name, "")
        if not value:
            return default
        try:
            return int(value)
        except ValueError:
            raise UsageError(f"--{name}: must be a whole number, not {value!r}") from None

    def all(self, name: str) -> list[str]:
        """Every value of a flag that may be given again."""
        value = self.get(name)
        return value.split("\0") if value else []


def parse(
    words: Sequence[str],
    flags: Mapping[str, str],
    *,
    many: frozenset[str] = frozenset(),
    anywhere: bool = False,
) -> tuple[Options, list[str]]:
    """Return the options in front of *words*, or *anywhere* among them, and the other words.

    *flags* maps each spelling to "name" or, where a value follows, "name=".
    """
    options = Options()
    rest = list(words)
    others: list[str] = []
    while rest and (word := rest.pop(0)) != "--":
        if not word.startswith("-") or word == "-":
            others.append(word)
            if anywhere:
                continue
            break
        spelling, equals, value = word.partition("=")
        meaning = flags.get(spelling.lstrip("-"))
        if meaning is None:
            raise UsageError(f"there is no option {spelling}")
        name = meaning.rstrip("=")
        if not equals:
            value = "true"
            if meaning.endswith("="):
                if not rest:
                    raise UsageError(f"--{name} needs a value")
                value = rest.pop(0)
        options[name] = f"{options[name]}\0{value}" if name in many and name in options else value
    return options, others + rest


ROOT = "/run/swarmlet-oci"
FAILED = 1
#: As runc: few commands end with it, so a caller can tell their failure from ours.
EXEC_FAILED = 255
#: Bytes of a process.json or a document of limits.
FILE_BYTES_MAX = 4 << 20

GLOBAL = {
    "root": "root=",
    "log": "log=",
    "log-format": "log-format=",
    "debug": "debug",
    "systemd-cgroup": "systemd-cgroup",
    "rootless": "rootless=",
    "criu": "criu=",
    "version": "version",
    "v": "version",
    "help": "help",
    "h": "help",
}
CREATE = {
    "bundle": "bundle=",
    "b": "bundle=",
    "console-socket": "console-socket=",
    "pid-file": "pid-file=",
    "no-pivot": "no-pivot",
    "no-new-keyring": "no-new-keyring",
    "preserve-fds": "preserve-fds=",
    "keep": "keep",
    "detach": "detach",
    "d": "detach",
    "no-subreaper": "no-subreaper",
}
EXEC = {
    "console-socket": "console-socket=",
    "cwd": "cwd=",
    "env": "env=",
    "e": "env=",
    "tty": "tty",
    "t": "tty",
    "user": "user=",
    "u": "user=",
    "additional-gids": "additional-gids=",
    "g": "additional-gids=",
    "process": "process=",
    "p": "process=",
    "detach": "detach",
    "d": "detach",
    "pid-file": "pid-file=",
    "process-label": "process-label=",
    "apparmor": "apparmor=",
    "no-new-privs": "no-new-privs",
    "cap": "cap=",
    "c": "cap=",
    "preserve-fds": "preserve-fds=",
    "cgroup": "cgroup=",
    "ignore-paused": "ignore-paused",
}
#: Flags of exec that are refused where they say something.
EXEC_UNSUPPORTED = ("process-label",)
#: Commands of runc's that are not here.
UNSUPPORTED = {"checkpoint": "checkpoints", "restore": "checkpoints"}
#: As Go writes durations.
SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
#: Flags of update, and the field of the document that each is.
UPDATE = {
    "memory": ("memory", "limit"),
    "memory-reservation": ("memory", "reservation"),
    "memory-swap": ("memory", "swap"),
    "kernel-memory": ("memory", "kernel"),
    "kernel-memory-tcp": ("memory", "kernelTCP"),
    "cpu-period": ("cpu", "period"),
    "cpu-quota": ("cpu", "quota"),
    "cpu-share": ("cpu", "shares"),
    "cpu-rt-period": ("cpu", "realtimePeriod"),
    "cpu-rt-runtime": ("cpu", "realtimeRuntime"),
    "blkio-weight": ("blockIO", "weight"),
    "cpuset-cpus": ("cpu", "cpus"),
    "cpuset-mems": ("cpu", "mems"),
    "pids-limit": ("pids", "limit"),
}
ABOUT = {
    "create": "ID: make the container of a bundle, up to its command",
    "start": "ID: execute the command of a created container",
    "run": "ID: create and start, and wait unless --detach",
    "state": "ID: print the state",
    "kill": "ID [SIGNAL]: send a signal (default SIGTERM), to all with --all",
    "delete": "ID: remove a stopped container, any with --force",
    "exec": "ID COMMAND...: run a further process",
    "ps": "ID [OPTION...]: print the processes, with the options of ps(1)",
    "pause": "ID: freeze every process",
    "resume": "ID: thaw them",
    "update": "ID: change limits, by flags or --resources FILE",
    "events": "ID: print OOM kills, and statistics each --interval; once with --stats",
    "features": "print what this runtime can do",
    "spec": "write a config.json to begin with",
    "list": "print the containers",
}


class Command:
    def __init__(self, options: Options) -> None:
        self.options = options
        self.store = Store(options.get("root", ROOT))

    @property
    def runtime(self) -> Runtime:
        return Runtime(self.store)

    @property
    def maker(self) -> Maker:
        return Maker(self.store)

    def do_create(self, words: list[str]) -> int:
        options, container_id = self._one(words, CREATE)
        self.maker.create(
            container_id, bundle_of(options), run_options_of(options, waits_alone=True)
        )
        return 0

    def do_run(self, words: list[str]) -> int:
        options, container_id = self._one(words, CREATE)
        masters: list[int] = []
        detach = options.flag("detach")
        runtime = self.maker
        run_options = run_options_of(options, None if detach else masters.append)
        record = runtime.create(container_id, bundle_of(options), run_options)
        # Held before the start: a pid of a process that we do not reap could be another's.
        pidfd = syscalls.pidfd_open(record.pid)
        try:
            notices = self._open_relay(container_id)
            runtime.start(container_id)
        except BaseException:
            runtime.delete(container_id, force=True)
            raise
        if detach:
            return 0
        try:
            return foreground.wait(record.pid, pidfd, masters[0] if masters else -1, notices)
        finally:
            if not options.flag("keep"):
                runtime.delete(container_id, force=True)

    def do_start(self, words: list[str]) -> int:
        self.runtime.start(self._one(words, {})[1])
        return 0

    def _open_relay(self, container_id: str) -> Relay | None:
        if not (address := os.environ.get("NOTIFY_SOCKET")):
            return None
        return open_relay(self.store.folder(container_id), address)

    def do_state(self, words: list[str]) -> int:
        _, container_id = self._one(words, {})
        print(shown(self.runtime.state(container_id)))
        return 0

    def do_kill(self, words: list[str]) -> int:
        options, named = parse(words, {"all": "all", "a": "all"}, anywhere=True)
        if not 1 <= len(named) <= 2:
            raise UsageError("kill: give an id, and perhaps a signal")
        name = named[1] if len(named) > 1 else "SIGTERM"
        number = signal_number(name) if name != "0" else 0  # kill(2): only asks whether it is there
        self.runtime.kill(named[0], number, everything=options.flag("all"))
        return 0

    def do_delete(self, words: list[str]) -> int:
        options, container_id = self._one(words, {"force": "force", "f": "force"})
        with suppress(FileNotFoundError):
            self.runtime.delete(container_id, force=options.flag("force"))
        return 0

    def do_exec(self, words: list[str]) -> int:
        many = frozenset({"env", "cap", "additional-gids", "cgroup"})
        options, rest = parse(words, EXEC, many=many)
        if not rest:
            raise UsageError("exec: give the id of a container, and a command")
        for name in EXEC_UNSUPPORTED:
            if options.get(name, "false") not in ("", "false"):
                raise UsageError(f"exec: --{name} is not supported")

        container_id, args = rest[0], tuple(rest[1:])
        runtime = self.maker
        config = self.store.config(self.store.read(container_id))
        process = process_of(options, args, config, read_file)
        masters: list[int] = []
        detach = options.flag("detach")
        run_options = run_options_of(options, None if detach else masters.append)
        made = runtime.execute(container_id, process, run_options, subgroups_of(options))
        if detach:
            return 0
        return foreground.wait(made.pid, made.pidfd, masters[0] if masters else -1)

    def do_ps(self, words: list[str]) -> int:
        options, rest = parse(words, {"format": "format=", "f": "format="})
        _, container_id = self._one(rest[:1], {})
        pids = self.runtime.processes(container_id)
        if options.get("format", "table") == "json":
            print(dumps(pids))
        elif rest[1:]:
            reader, writer = os.pipe()
            to_us = [(os.POSIX_SPAWN_DUP2, writer, 1)]
            child = os.posix_spawnp("ps", ["ps", *rest[1:]], os.environ, file_actions=to_us)
            os.close(writer)
            with open(reader) as said:
                table = said.read()
            os.waitpid(child, 0)
            print(*lines_of(pids, table), sep="\n")
        elif pids:
            command = ["ps", "-fp", ",".join(map(str, pids))]
            os.waitpid(os.posix_spawnp("ps", command, os.environ), 0)
        return 0

    def do_pause(self, words: list[str]) -> int:
        self.runtime.freeze(self._one(words, {})[1], frozen=True)
        return 0

    def do_resume(self, words: list[str]) -> int:
        self.runtime.freeze(self._one(words, {})[1], frozen=False)
        return 0

    def do_update(self, words: list[str]) -> int:
        flags = {name: f"{name}=" for name in UPDATE}
        options, container_id = self._one(
            words, {**flags, "resources": "resources=", "r": "resources="}
        )
        document: dict[str, dict[str, Any]] = {}
        if "resources" in options:
            document = read_file(options["resources"])
        for name, (part, field) in UPDATE.items():
            if name in options:
                document.setdefault(part, {})[field] = limit_of(options, name)
        self.runtime.update(container_id, AnyCase(document, "resources"))
        return 0

    def do_events(self, words: list[str]) -> int:
        options, container_id = self._one(words, {"stats": "stats", "interval": "interval="})
        seconds = seconds_of(options.get("interval", "5s"))
        for event in self.runtime.events(container_id, seconds):
            print(dumps(event, tight=True), flush=True)
            if options.flag("stats"):
                break
        return 0

    def do_features(self, words: list[str]) -> int:
        print(json.dumps(features(probe(), sorted(ACTIONS), sorted(OPERATORS)), indent=2))
        return 0

    def do_spec(self, words: list[str]) -> int:
        options, _ = parse(words, {"bundle": "bundle=", "b": "bundle="})
        path = f"{bundle_of(options)}/config.json"
        try:
            with open(path, "x") as file:
                json.dump(template(), file, indent=4)
        except FileExistsError:
            text = f"{path} exists"
            raise RuntimeFailure("", text, advice="remove it first") from None
        return 0

    def do_list(self, words: list[str]) -> int:
        flags = {"format": "format=", "f": "format=", "quiet": "quiet", "q": "quiet"}
        options, _ = parse(words, flags)
        runtime = self.runtime
        found = []
        for name in self.store.names():
            try:
                found.append(runtime.state(name))
            except RuntimeFailure, SpecError, OSError:
                continue  # it went meanwhile, or is half made
        if options.flag("quiet"):
            for state in found:
                print(state["id"])
        elif options.get("format", "table") == "json":
            print(dumps(found))
        else:
            line = "{:<24} {:>8} {:<10} {:<32} {}"
            print(line.format("ID", "PID", "STATUS", "CREATED", "BUNDLE"))
            for state in found:
                fields = (state[name] for name in ("id", "pid", "status", "created", "bundle"))
                print(line.format(*fields))
        return 0

    def _one(self, words: list[str], flags: dict[str, str]) -> tuple[Options, str]:
        """Return the options and the id of a command that takes nothing else."""
        options, rest = parse(words, flags, anywhere=True)
        if len(rest) != 1:
            raise UsageError("give the id of one container")
        if not is_container_id(rest[0].replace("+", "_")):
            text = "must be letters, digits, '_', '+', '.' and '-', and begin with one of the first"
            raise SpecError("id", f"{rest[0]!r} {text}")
        return options, rest[0]


def seconds_of(text: str) -> float:
    """Return what a duration such as 500ms or 5s is in seconds."""
    number = text.rstrip("hms")
    unit = text[len(number) :]
    if unit not in SECONDS or not number.replace(".", "", 1).isdecimal():
        raise UsageError(f"--interval: must be like 5s or 500ms, not {text!r}")
    return float(number) * SECONDS[unit]


def limit_of(options: Options, name: str) -> int | str:
    """Return the value of a flag of update: a list of processors, a size, or a number."""
    if name.startswith("cpuset-"):
        return options[name]
    if "memory" not in name or options[name] in ("", "-1"):
        return options.number(name, 0)
    try:
        return parse_size(options[name])
    except ValueError as failure:
        raise UsageError(f"--{name}: {failure}") from None


def bundle_of(options: Options) -> str:
    return os.path.abspath(options.get("bundle", "."))


def run_options_of(
    options: Options, on_master: Callable[[int], None] | None = None, *, waits_alone: bool = False
) -> RunOptions:
    preserved = options.number("preserve-fds", 0)
    count = os.environ.get("LISTEN_FDS", "")
    listening = int(count) if is_number(count) else 0
    kept = max(0, preserved + listening)
    fill_descriptors(3 + kept)
    # sd_listen_fds(3): variables with another pid were inherited by mistake.
    is_meant = os.environ.get("LISTEN_PID", "") in ("", str(os.getpid()))
    return RunOptions(
        console_socket=options.get("console-socket", ""),
        pid_file=options.get("pid-file", ""),
        preserve_fds=kept,
        listening=listening if is_meant else 0,
        keyring=not options.flag("no-new-keyring"),
        pivot=not options.flag("no-pivot"),
        ignore_paused=options.flag("ignore-paused"),
        on_master=on_master,
        notify=on_master is not None and bool(os.environ.get("NOTIFY_SOCKET")),
        waits_alone=waits_alone,
    )


def fill_descriptors(end: int) -> None:
    """Take the free numbers below *end* until execve.

    Else the child would keep files of ours as the caller's, such as the lock that `start` needs.
    """
    while (fd := os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)) < end:
        pass
    os.close(fd)


def read_file(path: str) -> Any:
    """Return the JSON value in the file *path*; "-" is standard input."""
    fd = 0 if path == "-" else os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    with open(fd, "rb", closefd=path != "-") as file:
        try:
            return loads(file.read(FILE_BYTES_MAX))
        except ValueError as failure:
            raise SpecError(path, f"is not JSON: {failure}") from None


def shown(document: dict[str, Any]) -> str:
    """JSON for people as well: a line for each field."""
    fields = (f"  {dumps(name)}: {dumps(value)}" for name, value in document.items())
    return "{\n" + ",\n".join(fields) + "\n}"


def usage() -> str:
    lines = [f"  {name:9s} {text}" for name, text in ABOUT.items()]
    return "\n".join(
        ["swarmlet-oci [--root DIRECTORY] [--log FILE] COMMAND [OPTIONS] ...", "", *lines]
    )


def let_children_have_default_signals() -> None:
    """As zygote.handle_signals: what is ignored here would stay so in the container."""
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, lambda *_: None)
    # If the caller ignores it, the kernel would keep no exit code of a hook or of the command.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def text_of(failure: Exception) -> str:
    """Return a failure as one line without the marks that Python puts around a file's."""
    if isinstance(failure, OSError) and failure.strerror:
        path = failure.filename
        return f"{path}: {failure.strerror}" if path is not None else failure.strerror
    return str(failure)


def note(options: Options, text: str) -> None:
    """Write the failure where the engine looks for it."""
    path = options.get("log", "")
    if not path:
        return
    if options.get("log-format", "text") == "json":
        line = dumps({"level": "error", "msg": text, "time": now()})
    else:
        line = f'time="{now()}" level=error msg={dumps(text)}'
    try:
        with open(path, "a") as file:
            file.write(f"{line}\n")
    except OSError:
        pass


def main() -> NoReturn:
    """Run the command line and end the process."""
    # That closes removed directories as well: no thread has to be started for it.
    trees.closing.acquire()
    code = run()
    # Nothing is left to be done; to take the interpreter apart would be 3 ms of each start.
    os._exit(code)


def run() -> int:
    """Run the command line; return the exit code."""
    options = Options()
    words: list[str] = []
    try:
        options, words = parse(sys.argv[1:], GLOBAL)
        if options.flag("version"):
            print(f"swarmlet-oci version {SWARMLET_VERSION}\nspec: {VERSION}", flush=True)
            return 0
        if words and words[0] in UNSUPPORTED:
            # Also with --help: that is how podman finds out.
            raise UsageError(f"{words[0]}: {UNSUPPORTED[words[0]]} are not supported")
        if options.flag("help") or {"help", "--help", "-h"} & set(words[:2]) or not words:
            print(usage(), flush=True)
            return 0 if words or options.flag("help") else FAILED
        operation = getattr(Command(options), f"do_{words[0]}", None)
        if operation is None:
            raise UsageError(f"there is no command {words[0]!r}; see swarmlet-oci --help")
        os.umask(0o022)
        # CVE-2016-9962, CVE-2019-5736: see zygote.main.
        syscalls.prctl(syscalls.PR_SET_DUMPABLE, 0)
        let_children_have_default_signals()
        code = int(operation(words[1:]))
        if sys.stdout is not None:  # the caller may have closed it
            sys.stdout.flush()
        return code
    except (UsageError, SpecError, RuntimeFailure, HostError, OSError) as failure:
        text = text_of(failure)
        note(options, text)
        print(f"swarmlet-oci: {text}", file=sys.stderr)
        return EXEC_FAILED if words[:1] == ["exec"] else FAILED
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


# The process of an `exec`: a document of its own or the container's, with flags.


def process_of(
    options: Options, args: tuple[str, ...], config: Config, read: Callable[[str], Any]
) -> Process:
    """Return what to run: the process of a file or the container's own, changed by the flags."""
    if "process" in options:
        base = _of_file(Field(read(options["process"]), "process"), config.process)
    elif config.process is not None and args:
        base = changed(config.process, terminal=False)
    else:
        raise UsageError("exec: give a command, or --process FILE")
    capabilities = base.capabilities
    for name in options.all("cap"):
        if name not in defaults.CAPABILITY_NUMBERS:
            raise SpecError("--cap", f"there is no {name!r}")
        held = ("bounding", "effective", "permitted")
        more = {kind: (*getattr(capabilities, kind), name) for kind in held}
        capabilities = changed(capabilities, **more)
    user = base.user
    if "user" in options:
        uid, _, gid = options["user"].partition(":")
        user = changed(user, user=uid, group=gid or user.group)
    groups = (*user.additional_groups, *options.all("additional-gids"))
    process = changed(
        base,
        args=args or base.args,
        env=(*base.env, *options.all("env")),
        cwd=plain_path(options.get("cwd", base.cwd)),
        user=changed(user, additional_groups=groups),
        capabilities=capabilities,
        terminal=base.terminal or options.flag("tty"),
        apparmor=options.get("apparmor", "") or base.apparmor,
        no_new_privileges=options.flag("no-new-privs", base.no_new_privileges),
    )
    validate_process(process)
    return process


def _of_file(node: Field, first: Process | None) -> Process:
    """As runc: what the file does not say of confinement is as for the *first* process."""
    process = read_process(node)
    if first is None:
        return process
    return changed(
        process,
        apparmor=node["apparmorProfile"].text("") or first.apparmor,
        rlimits=process.rlimits or first.rlimits,
        capabilities=(process if node["capabilities"].is_given else first).capabilities,
    )


def subgroups_of(options: Options) -> dict[str, str]:
    """Return the paths of `--cgroup [CONTROLLER,…:]PATH` by controller; "" stands for all."""
    given = options.all("cgroup")
    found: dict[str, str] = {}
    for text in given:
        controllers, colon, path = text.partition(":") if ":" in text else ("", "", text)
        parts = [part for part in path.split("/") if part not in ("", ".")]
        if ".." in parts:
            raise UsageError(f"--cgroup: {path!r} leads out of the container's group")
        for name in controllers.split(","):
            if name in found or (not name and (colon or len(given) > 1)):
                raise UsageError("--cgroup: give one PATH, or CONTROLLER:PATH once for each")
            found[name] = "".join(f"/{part}" for part in parts)
    return found


if __name__ == "__main__":
    main()
