"""The process of an `exec`: a document of its own, or the container's with flags. Pure."""

from __future__ import annotations

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Field
from swarmlet.runtime import defaults
from swarmlet.runtime.oci.arguments import Options, UsageError
from swarmlet.runtime.oci.config import Config, read_process
from swarmlet.runtime.parts import Process, User
from swarmlet.runtime.validation import validate_process
from swarmlet.runtime.values import changed

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def process_of(
    options: Options, args: tuple[str, ...], config: Config, read: Callable[[str], Any]
) -> Process:
    """Return what to run: *args* as the container's own process would, or what a file says."""
    base = config.process
    if "process" in options:
        if args:
            raise UsageError("exec: give a command or --process, not both")
        node = Field(read(options["process"]), "process")
        process = read_process(node)
        if base is not None:  # as runc: to say nothing does not free it from these
            apparmor = node["apparmorProfile"].text("") or base.apparmor
            process = changed(process, apparmor=apparmor, rlimits=process.rlimits or base.rlimits)
        return changed(process, terminal=process.terminal or options.flag("tty"))
    if base is None or not args:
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
        user = User(user=uid, group=gid or user.group, umask=user.umask)
    if "additional-gids" in options:
        user = changed(user, additional_groups=tuple(options.all("additional-gids")))
    process = changed(
        base,
        args=args,
        env=(*base.env, *options.all("env")),
        cwd=options.get("cwd", base.cwd),
        user=user,
        capabilities=capabilities,
        terminal=options.flag("tty"),
        apparmor=options.get("apparmor", "") or base.apparmor,
        no_new_privileges=base.no_new_privileges or options.flag("no-new-privs"),
    )
    validate_process(process)
    return process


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
