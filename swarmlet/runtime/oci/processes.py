"""The process of an `exec`: a document of its own or the container's, with flags. Pure."""

from __future__ import annotations

from swarmlet.fields.errors import SpecError
from swarmlet.fields.paths import plain_path
from swarmlet.fields.reader import Field
from swarmlet.runtime import defaults
from swarmlet.runtime.oci.arguments import Options, UsageError
from swarmlet.runtime.oci.config import Config, read_process
from swarmlet.runtime.parts import Process
from swarmlet.runtime.validation import validate_process
from swarmlet.runtime.values import changed

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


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
