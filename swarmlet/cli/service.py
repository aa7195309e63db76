"""`swarmlet service`: create, update, scale, rollback, rm. service_show.py has what only shows."""

from __future__ import annotations

from contextlib import suppress
lazy import secrets
lazy import shlex

from swarmlet.cli.app import App, Failure, Misuse, progress
from swarmlet.cli.common import for_each, refused
from swarmlet.cli.declare import Between, Option, add_options, argument, command, option, pass_app
from swarmlet.cli.flags import find, put
from swarmlet.cli.service_options import (
    CONTAINER,
    REFUSED,
    SCALARS,
    add_file_ids,
    apply_capabilities,
    apply_health,
    apply_list_changes,
    apply_lists,
    apply_scalars,
    apply_security,
    change_options,
    finish,
    listed_options,
    new_logins,
    other_options,
    read_env_files,
    scalar_options,
)
from swarmlet.client.sync import Refused
from swarmlet.util.numerals import is_number
lazy from swarmlet.cli import watch
lazy from swarmlet.cli.login import auth_header
lazy from swarmlet.cli.wasm import image_of
lazy from swarmlet.client.sync import ClientError
lazy from swarmlet.client.updates import change
lazy from swarmlet.model import localvolumes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


#: The words of --mode, and the API's.
MODES = {
    "replicated": "Replicated",
    "global": "Global",
    "replicated-job": "ReplicatedJob",
    "global-job": "GlobalJob",
}


_detach = option("-d", "--detach", is_flag=True, help="Do not wait until all tasks run.")
_quiet = option("-q", "--quiet", is_flag=True, help="Show no progress.")
_replicas = option("--replicas", type=Between(0), help="Number of tasks.")
_max_concurrent = option(
    "--max-concurrent",
    type=Between(0),
    help="Number of tasks of a job to run at the same time; 0 for all.",
)
_registry_auth = option(
    "--with-registry-auth",
    is_flag=True,
    help="Let the nodes use your `swarmlet login` to pull the image.",
)
_no_resolve_image = option(
    "--no-resolve-image",
    is_flag=True,
    help="Do not ask the registry for a newer image of the tag; use the one that the swarm has.",
)
_data_options = add_options(
    Option(
        "--start-empty",
        metavar="VOLUME",
        multiple=True,
        group="Storage options",
        help="Start with an empty volume in place of this one, which is kept.",
    ),
    Option(
        "--share-volumes",
        is_flag=True,
        group="Storage options",
        help="Allow several replicas to write to one volume.",
    ),
    Option(
        "--movable-mounts",
        metavar="TARGET,…",
        group="Storage options",
        help="Bind mounts that do not keep the replica on its node, such as /cache; '' for none.",
    ),
)


@command(options_first=True)
@option("--name", default="", help="Name of the service.")
@_replicas
@_max_concurrent
@option("--mode", default="replicated", help=f"Mode of the service: {', '.join(MODES)}.")
@listed_options
@option("--env-file", "env_files", multiple=True, help="Read environment variables from a file.")
@scalar_options
@other_options
@_data_options
@_registry_auth
@_no_resolve_image
@_detach
@_quiet
@refused(REFUSED)
@argument("image")
@argument("command", nargs=-1)
@pass_app
def create(
    app: App, image: str, command: tuple[str, ...], detach: bool, quiet: bool, **options: Any
) -> None:
    """Create a service: the swarm keeps the wanted number of tasks of IMAGE running.

    swarmlet service create --name web --replicas 3 --publish 8080:80 nginx
    """
    spec: dict[str, Any] = {"Name": options["name"], "Mode": _mode(options)}
    options |= _image_options(app, image)
    if options["route"] and options["image"].isdecimal():
        raise Misuse(
            f"{options['image']} is not an image; write the route as HOST:PORT, or in quotes"
        )
    put(spec, f"{CONTAINER}.Image", options["image"])
    if command:
        put(spec, f"{CONTAINER}.Args", list(command))
    if options["entrypoint"]:
        put(spec, f"{CONTAINER}.Command", _words("--entrypoint", options["entrypoint"]))
    if from_files := read_env_files(options["env_files"]):
        put(spec, f"{CONTAINER}.Env", from_files)
    apply_scalars(spec, _with_update_defaults(options))
    apply_lists(spec, options)
    apply_capabilities(spec, options["cap_add"], options["cap_drop"])
    apply_health(spec, options)
    apply_security(spec, options["security_opt"])
    _apply_data_labels(spec, options)
    finish(spec)
    add_file_ids(spec, lambda kind, name: _id_of_file(app, kind, name))
    _check_logins(app, options)
    id_ = _create(app, spec, _query_of(options), _auth_header(spec, options))
    print(id_, flush=True)
    if not detach:
        _watch(app, {id_: options["name"]}, quiet=quiet)


def _image_options(app: App, image: str | None) -> dict[str, Any]:
    """A module's file becomes an image, which no registry knows."""
    if image and image.endswith(".wasm") and (made := image_of(app, image)) != image:
        return {"image": made, "no_resolve_image": True}
    return {"image": image}


def _words(flag: str, text: str) -> list[str]:
    """Split the value of *flag* into words, as a shell does."""
    try:
        return shlex.split(text)
    except ValueError:
        raise Misuse(f"{flag} {text!r} has an unclosed quote or ends in a backslash") from None


def _id_of_file(app: App, kind: str, name: str) -> str:
    return str(app.client.get(f"/{kind.lower()}s/{name}")["ID"])


def _check_logins(app: App, options: dict[str, Any]) -> None:
    """The ingress finds a secret by its name alone, and lets nobody in without it."""
    for name in new_logins(options):
        if not app.client.get("/secrets", filters={"names": [name]}):
            raise Failure(
                f"auth={name}: there is no such secret; create it with "
                f"`echo USER:PASSWORD | swarmlet secret create {name} -`"
            )


def _ids_of_networks(app: App, references: tuple[str, ...]) -> tuple[str, ...]:
    """A service has its networks by their ids; users give names, or the beginning of an id."""
    if not references:
        return ()
    ids = {n["Name"]: n["Id"] for n in app.client.get("/networks") if n["Scope"] == "swarm"}

    def id_of(reference: str) -> str:
        begun = [id_ for id_ in ids.values() if reference and id_.startswith(reference)]
        return str(ids.get(reference) or (begun[0] if len(begun) == 1 else reference))

    return tuple(map(id_of, references))


def _auth_header(spec: dict[str, Any], options: dict[str, Any]) -> dict[str, str]:
    if not options["with_registry_auth"]:
        return {}

    return auth_header(find(spec, f"{CONTAINER}.Image"))


def _apply_data_labels(spec: dict[str, Any], options: dict[str, Any]) -> None:
    labels, targets = spec.get("Labels") or {}, options["movable_mounts"]
    if options["share_volumes"]:
        spec["Labels"] = labels = {**labels, localvolumes.SHARE_VOLUMES: "true"}
    if targets:
        mounts = find(spec, f"{CONTAINER}.Mounts") or ()
        known = {one["Target"].rstrip("/") for one in mounts if one["Type"] == "bind"}
        for target in targets.split(","):
            if target.rstrip("/") not in known:
                raise Misuse(f"--movable-mounts: no bind mount has the target {target!r}")
        spec["Labels"] = {**labels, localvolumes.MOVABLE_MOUNTS: targets}
    elif targets is not None:
        labels.pop(localvolumes.MOVABLE_MOUNTS, None)


def _query_of(options: dict[str, Any]) -> dict[str, Any]:
    return {
        "queryRegistry": "false" if options["no_resolve_image"] else None,
        "startEmpty": ",".join(options["start_empty"]) or None,
    }


def _create(app: App, spec: dict[str, Any], query: dict[str, Any], auth: dict[str, str]) -> str:
    headers = {"Swarmlet-Request": secrets.token_hex(16), **auth}
    made = app.client.call("POST", "/services/create", spec, query=query, headers=headers)
    for warning in made.get("Warnings") or ():
        progress(warning)
    return str(made["ID"])


def _mode(options: dict[str, Any]) -> dict[str, Any]:
    mode, replicas, concurrent = options["mode"], options["replicas"], options["max_concurrent"]
    if mode not in MODES:
        raise Misuse(f"--mode {mode!r} is not one of {', '.join(MODES)}")
    if concurrent is not None and mode != "replicated-job":
        raise Misuse("--max-concurrent goes with the mode replicated-job only")
    if replicas is not None and mode.startswith("global"):
        raise Misuse(f"--replicas does not go with the mode {mode}")
    if mode != "replicated-job":
        return {MODES[mode]: {"Replicas": replicas} if replicas is not None else {}}
    if concurrent is None:
        concurrent = replicas
    counts = {"MaxConcurrent": concurrent, "TotalCompletions": replicas}
    return {MODES[mode]: {name: count for name, count in counts.items() if count is not None}}


def _with_update_defaults(options: dict[str, Any]) -> dict[str, Any]:
    """A config that is given in part has Docker's default for what it leaves out."""
    completed = dict(options)
    for prefix in ("update", "rollback"):
        given = [k for k, v in options.items() if k.startswith(f"{prefix}_") and v is not None]
        if given and completed.get(f"{prefix}_parallelism") is None:
            completed[f"{prefix}_parallelism"] = 1
    return completed


@command()
@option("--image", help="New image.")
@option("--args", help="New arguments of the command.")
@_replicas
@_max_concurrent
@change_options
@scalar_options
@other_options
@_data_options
@option("--force", is_flag=True, help="Replace all tasks even if nothing has changed.")
@option("--rollback", is_flag=True, help="Undo the last update.")
@option(
    "--abandon-data",
    is_flag=True,
    help="Start the replicas that wait for their volumes on other nodes, without that data. "
    "Name one replica as SERVICE.SLOT.",
)
@_registry_auth
@_no_resolve_image
@_detach
@_quiet
@refused(REFUSED)
@argument("service_", metavar="SERVICE")
@pass_app
def update(
    app: App, service_: str, detach: bool, quiet: bool, abandon_data: bool, **options: Any
) -> None:
    """Change a service. Its tasks are replaced step by step.

    swarmlet service update --image nginx:1.27 web
    swarmlet service update --env-add MODE=test --publish-rm 80 web
    swarmlet service update --abandon-data db.1
    """
    current, slot = _find_replica(app, service_, may_have_slot=abandon_data)
    if options["rollback"]:
        _refuse_others_beside_rollback(options)
        _update(app, current, rollback=True)
    elif _given(options) or not abandon_data:
        names = options["network_rm"]
        options["network_rm"] = _ids_of_networks(app, names)
        typed = dict(zip(options["network_rm"], names, strict=True))
        options["log_driver"] = options["log_driver"] or None  # "" keeps it, as with Docker
        options |= _image_options(app, options["image"])
        _check_logins(app, options)

        def send(service: dict[str, Any]) -> None:
            spec = service["Spec"]
            missed = _change_spec(spec, options)
            add_file_ids(spec, lambda kind, name: _id_of_file(app, kind, name))
            _update(app, service, _query_of(options), headers=_auth_header(spec, options))
            for flag, value in missed:  # no error, as with Docker: a script may run twice
                said = f"{flag} {typed.get(value, value)} removed nothing"
                progress(f"WARNING: {said}: service {spec['Name']} has no such entry")

        current = change(app.client, f"/services/{current['ID']}", send, current)
    if abandon_data:  # after the update, whose constraints may be why a replica has to move
        answer = app.client.post(f"/swarmlet/services/{current['ID']}/abandon-data", slot=slot)
        for notice in answer.get("Warnings") or ():
            progress(notice)
    print(service_, flush=True)
    if not detach:
        wanted = options["rollback"]
        _watch(app, {current["ID"]: current["Spec"]["Name"]}, quiet=quiet, wants_rollback=wanted)


def _find_replica(app: App, name: str, *, may_have_slot: bool) -> tuple[Any, int | None]:
    """Return the service that *name* means, and the slot if it is SERVICE.SLOT."""
    service, _, slot = name.rpartition(".")
    try:
        return app.client.get(f"/services/{name}"), None
    except Refused as exc:
        if exc.status != 404 or not (may_have_slot and service and is_number(slot)):
            raise
    return app.client.get(f"/services/{service}"), int(slot[:9])


def _change_spec(spec: dict[str, Any], options: dict[str, Any]) -> list[tuple[str, str]]:
    """Return each --…-rm that names nothing, with its value."""
    if options["image"] is not None:
        put(spec, f"{CONTAINER}.Image", options["image"])
    if options["args"] is not None:
        put(spec, f"{CONTAINER}.Args", _words("--args", options["args"]))
    if options["entrypoint"] is not None:
        put(spec, f"{CONTAINER}.Command", _words("--entrypoint", options["entrypoint"]))
    if options["replicas"] is not None:
        _scale_spec(spec, options["replicas"])
    if options["max_concurrent"] is not None:
        if "ReplicatedJob" not in spec["Mode"]:
            raise Failure(f"--max-concurrent: service {spec['Name']} is not a replicated job")
        spec["Mode"]["ReplicatedJob"]["MaxConcurrent"] = options["max_concurrent"]
    apply_scalars(spec, options)
    missed = apply_list_changes(spec, options)
    apply_capabilities(spec, options["cap_add"], options["cap_drop"])
    apply_health(spec, options)
    apply_security(spec, options["security_opt"])
    _apply_data_labels(spec, options)
    finish(spec)
    if options["force"]:
        put(spec, "TaskTemplate.ForceUpdate", (find(spec, "TaskTemplate.ForceUpdate") or 0) + 1)
    return missed


def _given(options: dict[str, Any]) -> list[str]:
    """The options of `update` that the user has typed."""
    # 0 is a value like any other, and so is the False of --no-tty.
    valued = {"replicas", "max_concurrent", *(scalar.name for scalar in SCALARS)}
    unsaid = {name: (None,) if name in valued else (None, (), False) for name in options}
    return [name for name, value in options.items() if value not in unsaid[name]]


def _refuse_others_beside_rollback(options: dict[str, Any]) -> None:
    if given := [name for name in _given(options) if name != "rollback"]:
        flag = given[0].replace("_", "-")
        raise Misuse(f"--rollback restores the previous spec as it was; leave out --{flag}")


def _scale_spec(spec: dict[str, Any], replicas: int) -> None:
    mode = spec["Mode"]
    if "Replicated" in mode:
        mode["Replicated"]["Replicas"] = replicas
    elif "ReplicatedJob" in mode:
        mode["ReplicatedJob"]["TotalCompletions"] = replicas
    else:
        raise Failure(
            f"service {spec['Name']} is global: it has a task on every node, and no number to set"
        )


def _update(
    app: App,
    current: dict[str, Any],
    asked: Mapping[str, Any] | None = None,
    *,
    rollback: bool = False,
    revision: int | None = None,
    headers: Mapping[str, str] | None = None,
) -> None:
    """A *rollback* must not be tried again: it would undo the update that came first."""
    query = {
        **(asked or {}),
        "version": current["Version"]["Index"],
        "rollback": (revision or "previous") if rollback else None,
    }
    answer = app.client.call(
        "POST", f"/services/{current['ID']}/update", current["Spec"], query=query, headers=headers
    )
    for warning in (answer or {}).get("Warnings") or ():
        progress(warning)


@command()
@_detach
@_quiet
@argument("targets", metavar="SERVICE=REPLICAS...", nargs=-1, required=True)
@pass_app
def scale(app: App, targets: tuple[str, ...], detach: bool, quiet: bool) -> None:
    """Change the number of tasks of services.

    swarmlet service scale web=5
    """
    wanted = [_parse_target(target) for target in targets]
    scaled: dict[str, str] = {}

    def scale_one(name: str) -> None:
        replicas = dict(wanted)[name]

        def send(service: dict[str, Any]) -> None:
            _scale_spec(service["Spec"], replicas)
            _update(app, service)

        current = change(app.client, f"/services/{name}", send)
        scaled[current["ID"]] = current["Spec"]["Name"]
        if (current["Spec"].get("Swarmlet") or {}).get("Autoscale"):  # it stays in that range
            mode = app.client.get(f"/services/{name}")["Spec"]["Mode"]
            replicas = mode["Replicated"]["Replicas"]
        print(f"{name} scaled to {replicas}", flush=True)

    try:
        for_each(tuple(name for name, _ in wanted), scale_one)
    finally:
        if not detach:
            _watch(app, scaled, quiet=quiet, fresh=False)


def _parse_target(text: str) -> tuple[str, int]:
    name, separator, replicas = text.partition("=")
    if not (name and separator and is_number(replicas)):
        raise Misuse(f"{text!r} is not SERVICE=REPLICAS, such as web=3")
    return name, int(replicas[:9])


@command()
@_detach
@_quiet
@option("--to", type=Between(1), metavar="N", help="Return to this revision of `service history`.")
@argument("service_", metavar="SERVICE")
@pass_app
def rollback(app: App, service_: str, to: int | None, detach: bool, quiet: bool) -> None:
    """Undo the last update of a service, or return to an earlier revision.

    swarmlet service rollback web
    swarmlet service rollback --to 3 web
    """
    current = app.client.get(f"/services/{service_}")
    _update(app, current, rollback=True, revision=to)
    print(service_, flush=True)
    if not detach:
        _watch(app, {current["ID"]: current["Spec"]["Name"]}, quiet=quiet, wants_rollback=True)


@command()
@_detach
@_quiet
@argument("services", metavar="SERVICE...", nargs=-1, required=True)
@pass_app
def rm(app: App, services: tuple[str, ...], detach: bool, quiet: bool) -> None:
    """Remove services, and wait until their tasks have stopped.

    swarmlet service rm web
    """
    removed: dict[str, str] = {}
    failed: list[str] = []

    def remove(name: str) -> None:
        id_ = app.client.get(f"/services/{name}")["ID"]
        app.client.delete(f"/services/{id_}")
        print(name, flush=True)
        removed[id_] = name

    # All are removed first, so that their tasks stop at the same time.
    try:
        for_each(services, remove)
    except Failure as exc:
        failed.append(str(exc))
    with suppress(KeyboardInterrupt):  # the change is made
        for id_, name in () if detach else removed.items():
            try:
                watch.watch_removal(app.client, id_, name, quiet=quiet)
            except (ClientError, Failure) as exc:
                failed.append(str(exc))
    if failed:
        raise Failure("\n".join(failed))


def _watch(
    app: App,
    names: Mapping[str, str],
    *,
    quiet: bool,
    fresh: bool = True,
    wants_rollback: bool = False,
) -> None:
    """*names* of services by their ids; "" for one that the daemon has chosen."""
    watcher = watch.ShownWatcher(app.client, quiet=quiet)
    for id_, given in names.items():
        name = given or app.client.get(f"/services/{id_}")["Spec"]["Name"]
        watcher.add(id_, name, fresh=fresh, wants_rollback=wants_rollback)
    with suppress(KeyboardInterrupt):  # the change is made
        for name in watcher.names:
            watcher.wait(name)
