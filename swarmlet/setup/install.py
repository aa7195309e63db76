"""Make this machine start the daemon at boot: one systemd unit, written, enabled and started.

`unit` is pure. A machine without systemd is told what to run instead.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from swarmlet.files.durable import write_atomically
from swarmlet.setup import netmanagers
from swarmlet.setup.netmanagers import text_of
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

UNIT = Path("/etc/systemd/system/swarmlet.service")
#: What the daemon reads when no --config is given.
CONFIG = Path("/etc/swarmlet/swarmlet.toml")
#: The daemon's ports when it is told no others.
PORT, DATA_PATH_PORT = 7947, 4789
#: sd_booted(3): this directory exists if and only if systemd is the init of this machine.
BOOTED = Path("/run/systemd/system")
#: Seconds of silence after which systemd kills a daemon whose loop hangs, and starts it again. The
#: daemon asks for more when it starts (HANGS_AFTER in swarmlet/daemon/main.py).
WATCHDOG_SECONDS = 30
#: Seconds that systemd gives the daemon to end, which needs ten: SWIM's leave and open streams.
STOP_SECONDS = 30
#: For its start: a slow machine with hundreds of containers takes more than systemd's 90.
START_SECONDS = 600
#: The daemon's exit codes for wrong options or settings, and for a host that lacks what it needs.
HOPELESS = f"2 {os.EX_CONFIG}"
#: Seconds that `systemctl` may take; starting waits until the daemon says that it is ready.
SYSTEMCTL_SECONDS = START_SECONDS + STOP_SECONDS + 10.0


class InstallError(Exception):
    """What could not be done, why, and what to do."""


@dataclass(frozen=True, slots=True)
class Places:
    """Where a daemon has its things: what its options said, or their defaults."""

    state_dir: Path = Path("/var/lib/swarmlet")
    run_dir: Path = Path("/run/swarmlet")
    cgroup_parent: str = "swarmlet"
    prefix: str = "swl"  # of kernel objects


def command_of(unit_text: str) -> list[str]:
    """What a unit starts: of several ExecStart the last, as a drop-in file replaces it. Pure."""
    # systemd.syntax(7): a line that ends in a backslash goes on in the next.
    lines = re.findall(
        r"^[ \t]*ExecStart[ \t]*=(.*)$", unit_text.replace("\\\n", " "), re.MULTILINE
    )
    try:
        return shlex.split(lines[-1].replace("%%", "%").replace("$$", "$")) if lines else []
    except ValueError:  # an unclosed quote: systemd does not start such a unit
        return []


def options_in(command: Sequence[str]) -> dict[str, str]:
    """The value of each option by its name without `--`, given after it or after `=`. Pure."""
    found = {}
    for word, following in itertools.pairwise([*command, ""]):
        if word.startswith("--"):
            name, equals, value = word.removeprefix("--").partition("=")
            found[name] = value if equals else following
    return found


def settings_of(command: Sequence[str]) -> dict[str, str]:
    """What a daemon is told by *command* and by its configuration file, named as the options.

    The options win over the file, as they do for the daemon. A file that cannot be read says
    nothing: the daemon did not start with it either.
    """
    settings = options_in(command)
    config = Path("/", settings.get("config") or CONFIG)  # systemd starts it in /
    return settings_in(text_of(config)) | settings


def settings_in(config_text: str) -> dict[str, str]:
    """What a configuration file says, named as the options. Pure."""
    settings: dict[str, str] = {}
    with contextlib.suppress(tomllib.TOMLDecodeError):
        for key, value in tomllib.loads(config_text).items():
            settings.setdefault(key.replace("_", "-"), str(value))
    return settings


def configured_settings() -> dict[str, str]:
    """The settings of the daemon that is installed here; without a unit, those of the file."""
    files = [UNIT, *sorted(Path(f"{UNIT}.d").glob("*.conf"))] if UNIT.exists() else []
    return settings_of(command_of("\n".join(map(text_of, files))))


def places_in(settings: Mapping[str, str]) -> Places:
    """Where a daemon with these *settings* has its things. Pure."""

    def folder(name: str, usual: Path) -> Path:
        # No daemon starts with a relative one, and here it would mean a directory of the user's.
        given = Path(settings.get(name, ""))
        return given if given.is_absolute() else usual

    places = Places()
    return Places(
        state_dir=folder("state-dir", places.state_dir),
        run_dir=folder("run-dir", places.run_dir),
        cgroup_parent=settings.get("cgroup-parent", places.cgroup_parent),
    )


def ports_in(settings: Mapping[str, str]) -> tuple[int, int]:
    """The port for other nodes and that of the data path. Pure."""

    def port(text: str, usual: int) -> int:
        return int(text) if is_number(text) and int(text) <= 65_535 else usual

    # HOST:PORT or [IPv6]:PORT; an address alone has no port.
    listen = re.fullmatch(r"(?:\[.*\]|[^:]*):(.*)", settings.get("listen", ""))
    own = listen[1] if listen else ""
    return port(own, PORT), port(settings.get("data-path-port", ""), DATA_PATH_PORT)


def configured_places() -> Places:
    """The places of the daemon that is installed here; the defaults if none is."""
    return places_in(configured_settings())


def unit(command: Sequence[str]) -> str:
    """Return the text of the unit that runs *command*, whose first word is an absolute path. Pure.

    - `KillMode=process`: the containers and their zygote outlive the daemon, so that it can be
      restarted and upgraded under them.
    - No `network-online.target`: a host whose network is away must start its tasks all the same.
    - No start limit: a box that nobody looks after has to try for ever, but for what only a person
      or a reboot can mend.
    - No sandboxing of mounts: the daemon makes namespaces whose mounts must be seen by others.
    """
    return f"""{netmanagers.HEADING}[Unit]
Description=swarmlet, a node of a container swarm
After=local-fs.target network.target
StartLimitIntervalSec=0

[Service]
Type=notify
NotifyAccess=main
ExecStart={" ".join(map(quoted, command))}
Restart=always
RestartSec=2
RestartPreventExitStatus={HOPELESS}
WatchdogSec={WATCHDOG_SECONDS}
TimeoutStartSec={START_SECONDS}
TimeoutStopSec={STOP_SECONDS}
KillMode=process
Delegate=yes
OOMScoreAdjust=-900
LimitNOFILE=1048576
TasksMax=infinity

[Install]
WantedBy=multi-user.target
"""


def quoted(word: str) -> str:
    """Write *word* so that systemd reads it as one: systemd.service(5), "Command lines"."""
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{escaped}"' if not word or set(word) & set(" \t'\";$") else escaped


def program() -> str:
    """The absolute path of the `swarmlet` that runs."""
    beside = Path(sys.executable).with_name("swarmlet")
    found = str(beside) if beside.exists() else shutil.which("swarmlet")
    if found is None:
        raise InstallError("no swarmlet program found: is the package installed? pip install it")
    return found


def require_root() -> None:
    if os.geteuid() != 0:
        raise InstallError(f"root is needed to write {UNIT}: sudo {shlex.join(sys.argv)}")


def install(
    options: Sequence[str],
    *,
    start: bool,
    force: bool,
    report: Callable[[str], None],
    executable: str = "",
) -> None:
    """Write, enable and (if *start*) start the unit of a daemon with these *options*.

    The same unit again changes nothing. Another unit of that name stays unless *force*.

    Raises:
        InstallError: no root, no systemd, a unit that is not the same, a start that failed.
    """
    command = [executable or program(), "daemon", *options]
    require_root()
    is_offline = not BOOTED.is_dir()  # as in the chroot of an image that will boot with systemd
    if is_offline and (start or shutil.which("systemctl") is None):
        raise InstallError(
            "this machine does not run systemd, so there is no unit to install.\n"
            "Let its own init run this at boot and again whenever it ends, as root:\n"
            f"  {shlex.join(command)}\n"
            "It stays in the foreground, logs to standard error, and ends on SIGTERM.\n"
            "When the host shuts down, send it SIGPWR instead: it then stops the containers, too."
        )
    text = unit(command)
    if UNIT.exists() and text_of(UNIT) != text and not force:
        raise InstallError(
            f"{UNIT} is there with other options: look at it, then `swarmlet install --force`"
        )
    _write(UNIT, text, report)
    reserve_interfaces(report)
    if not is_offline:
        systemctl("daemon-reload")
    systemctl("enable", UNIT.name)
    report("enabled at boot")
    if start:
        # Not `start`: with --force an older daemon may run. Its containers do not notice.
        systemctl("restart", UNIT.name)
        report("started")


def reserve_interfaces(report: Callable[[str], None]) -> None:
    """Tell the host's network managers to leave our interfaces alone; warn of those that do not."""
    for one in netmanagers.DROP_INS:
        is_free = one.is_written() or not os.path.lexists(one.path)
        if one.path.parent.is_dir() and is_free and text_of(one.path) != one.text:
            try:
                _write(one.path, one.text, report)
            except InstallError as error:  # on most hosts all is well without it
                report(f"warning: {error}")
                continue
            with contextlib.suppress(InstallError):  # it does not run
                systemctl("reload", one.service)
    for conflict, fix in netmanagers.conflicts():
        report(f"warning: {conflict}: {fix}")


def write(path: Path, text: str) -> None:
    """Replace *path* in one step, with a file that all may read."""
    write_atomically(path, text.encode())
    path.chmod(0o644)


def _write(file: Path, text: str, report: Callable[[str], None]) -> None:
    try:
        write(file, text)
    except OSError as error:
        raise InstallError(f"cannot write {file}: {error.strerror}") from error
    report(f"wrote {file}")


def systemctl(*words: str) -> None:
    argv = ["systemctl", *words]
    try:
        done = subprocess.run(  # noqa: TID251 (a command of the user's, not the daemon)
            argv, capture_output=True, text=True, timeout=SYSTEMCTL_SECONDS, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise InstallError(f"{shlex.join(argv)}: {error}") from error
    if done.returncode:
        said = (done.stderr or done.stdout).strip()
        raise InstallError(
            f"{shlex.join(argv)}: {said}\nThe daemon's own words: journalctl -u {UNIT.name} -n 50"
        )
