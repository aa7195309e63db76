"""`swarmlet init | join | leave | update | ca | unlock | unlock-key | token`."""

from __future__ import annotations

import json
import sys
import time
from contextlib import suppress
from functools import partial

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.common import (
    change_swarm,
    for_each,
    format_option,
    prompt,
    quiet_option,
    read_line,
)
from swarmlet.cli.declare import (
    Between,
    Choice,
    Parsed,
    argument,
    command,
    option,
    pass_app,
    refused_option,
)
from swarmlet.cli.output import label_fields, parse_time, show
from swarmlet.cli.quorum import warn_of_few_managers, warn_of_quorum
from swarmlet.cli.settings import setting_options
from swarmlet.cli.terminal import Meter
from swarmlet.client.sync import ClientError, Refused
from swarmlet.docker.parsing import parse_pair
from swarmlet.docker.units import human_age
from swarmlet.sitefile import table
from swarmlet.util.numerals import parse_duration
lazy from swarmlet.cli.watch import watch_rotation
lazy from swarmlet.client.waiting import across_restart
lazy from swarmlet.stack.convergence import rotation_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

DURATION = Parsed(parse_duration, "duration")
#: The label that a task's container has.
TASK_ID = "com.docker.swarm.task.id"
_OWN_ROOTS = "the cluster makes its root certificates itself"

ADVERTISE = option(
    "--advertise-addr",
    default="",
    metavar="ADDRESS|INTERFACE",
    help="Address, interface or domain by which other nodes reach this one (default: detected).",
)
LISTEN = option(
    "--listen-addr",
    default="",
    metavar="ADDRESS",
    help="Address to listen on for other nodes (default: the daemon's setting). Needed if a router "
    "forwards a private --advertise-addr to this host.",
)
_availability = option(
    "--availability",
    type=Choice("active", "pause", "drain"),
    help="Whether this node runs tasks (default active).",
)
_data_path = option(
    "--data-path-addr",
    default="",
    metavar="ADDRESS|INTERFACE",
    help="Address or interface for traffic between containers (default: the advertised one).",
)
_KEEP_IT = "Keep it where no manager's disk is, such as a password manager."
_autolock = option(
    "--autolock",
    bare="true",
    type=Choice("true", "false"),
    help="Require a key to unlock a manager after it was restarted.",
)


@command()
@ADVERTISE
@LISTEN
@_availability
@option(
    "--data-path-port",
    type=Between(0, 65535),
    default=0,
    help="UDP port for traffic between containers (default 4789).",
)
@option(
    "--default-addr-pool",
    "pools",
    multiple=True,
    help="Address range from which networks get their subnets, such as 10.128.0.0/9.",
)
@option(
    "--default-addr-pool-mask-length",
    "bits",
    type=Between(8, 29),
    help="Length of a subnet's mask in that range, such as 24.",
)
@setting_options(*table.SWARM)
@_data_path
@_autolock
@option("--force-new-cluster", is_flag=True, help="As `swarmlet recover`, without a question.")
@refused_option("--external-ca", reason="the cluster has a CA of its own")
@pass_app
def init(app: App, **options: Any) -> None:
    """Create a swarm, with this node as its first manager.

    It prints the command with which other nodes join.

    swarmlet init --advertise-addr 10.0.0.5
    """
    body = {
        "AdvertiseAddr": options["advertise_addr"],
        "ListenAddr": options["listen_addr"],
        "DataPathAddr": options["data_path_addr"],
        "DataPathPort": options["data_path_port"],
        "Availability": options["availability"] or "active",
        "DefaultAddrPool": list(options["pools"]),
        "SubnetSize": options["bits"] or 0,
        "ForceNewCluster": options["force_new_cluster"],
        "Spec": _spec(options),
    }
    node = app.client.post("/swarm/init", body)
    emit(f"Swarm initialized: current node ({node}) is now a manager.")
    emit("\nTo add a worker to this swarm, run on that machine:\n")
    emit(f"    {join_command(app, 'worker')}")
    emit("\nTo add a manager: `swarmlet token manager` shows how.")
    if options["autolock"] == "true":
        emit("")
        _show_unlock_key(app)
    elif not options["force_new_cluster"]:
        emit("")
        _show_recovery_key(app)
    _tell_encryption(app)


def _tell_encryption(app: App) -> None:
    """Say which ports encrypted networks need, and what this host lacks for them.

    No node can see a firewall that stands between the hosts, so the ports are always named.
    """
    try:
        encryption = app.client.get("/swarmlet/encryption")
    except Refused:  # the node has joined all the same
        return
    if ports := " and ".join(map(str, encryption["Ports"])):
        emit(f"\nNetworks are encrypted: UDP ports {ports} must be open between the nodes.")
        if encryption["Error"]:
            complain(f"swarmlet: warning: {encryption['Error']}")


def _spec(options: dict[str, Any]) -> dict[str, Any]:
    encrypts = options["encrypt_networks"]
    values = options | {"encrypt_networks": encrypts and encrypts == "true"}
    spec = table.write_document((*table.SWARM, *table.VOLUMES), values)
    if options["autolock"] is not None:
        spec["EncryptionConfig"] = {"AutoLockManagers": options["autolock"] == "true"}
    return spec


def join_command(app: App, role: str, token: str = "") -> str:
    """The command that brings a node in, with every manager's address: this node's own first."""
    if not token:
        token = app.client.get("/swarm")["JoinTokens"][role.capitalize()]
    return f"swarmlet join --token {token} {' '.join(manager_addresses(app))}"


def manager_addresses(app: App) -> list[str]:
    swarm = app.client.get("/info")["Swarm"]
    managers = sorted(
        swarm.get("RemoteManagers") or (), key=lambda manager: manager["NodeID"] != swarm["NodeID"]
    )
    addresses = [manager["Addr"] for manager in managers]
    if addresses and (domain := swarm.get("NodeDomain")):
        # Last, since not every host can look it up. It is kept, for when the address has changed.
        addresses.append(f"{domain}:{addresses[0].rpartition(':')[2]}")
    return addresses


REPLACE = option(
    "--replace",
    metavar="NODE",
    help="Take the name, role and labels of this node, which must be down, and remove it.",
)


@command()
@option(
    "--token",
    default="",
    help="Join token, as `swarmlet token worker` shows it; - reads it from standard input.",
)
@ADVERTISE
@LISTEN
@_availability
@option(
    "--witness",
    is_flag=True,
    help="Join as a manager that only votes: it runs no tasks, keeps no images and does not stay "
    "the leader. Needs a manager token.",
)
@REPLACE
@_data_path
@argument("addresses", metavar="MANAGER[:PORT]...", nargs=-1)
@pass_app
def join(app: App, addresses: tuple[str, ...], **options: Any) -> None:
    """Join this node to a swarm.

    `swarmlet token worker` or `token manager`, on a manager, prints the whole command. The
    managers are tried in the given order.

    swarmlet join --token SWL1-... 10.0.0.5
    """
    if not options["token"]:
        raise Misuse(
            "--token is missing; `swarmlet token worker` on a manager shows the whole command"
        )
    if not addresses:
        raise Misuse("the address of a manager is missing, such as 10.0.0.1")
    witness = options["witness"]
    if witness and options["availability"] in ("active", "pause"):
        raise Misuse("a witness runs no tasks: leave out --availability")
    body = {
        "RemoteAddrs": list(addresses),
        "JoinToken": read_line() if options["token"] == "-" else options["token"],
        "AdvertiseAddr": options["advertise_addr"],
        "ListenAddr": options["listen_addr"],
        "DataPathAddr": options["data_path_addr"],
        "Availability": options["availability"] or ("drain" if witness else "active"),
        "Witness": witness,
    }
    if (replaced := options["replace"]) is not None:
        if not replaced:
            raise Misuse("--replace: the name of the node is empty")
        body["Replace"] = replaced
    with Meter("Joining") as meter:
        meter.say(f"waiting for {' or '.join(addresses)} to let this node in")
        app.client.post("/swarm/join", body)
    role = "manager" if _is_manager(app) else "worker"
    swarm = app.client.get("/info")["Swarm"]
    nodes = []
    if role == "manager":
        with suppress(ClientError):  # the node has joined, even if no leader answers just now
            nodes = app.client.get("/nodes")
    witness = witness or any(one.get("Witness") for one in nodes if one["ID"] == swarm["NodeID"])
    place = f", in place of {replaced}" if replaced else ""
    emit(f"This node joined a swarm as a {'witness' if witness else role}{place}.")
    _tell_encryption(app)
    if role == "manager":
        warn_of_quorum(nodes, roles_changed=True)
    else:
        managers = {manager["NodeID"] for manager in swarm.get("RemoteManagers") or ()}
        warn_of_few_managers(len(managers - {""}), has_workers=True)


@command()
@option(
    "-f",
    "--force",
    is_flag=True,
    help="Leave even if this node is a manager, or if no manager can be reached.",
)
@pass_app
def leave(app: App, force: bool) -> None:
    """Remove this node from its swarm, and wait until its tasks have stopped.

    swarmlet leave
    """
    if app.node:  # nobody could be told whether it has worked
        raise Misuse(f"type this on the node, or run `swarmlet node rm --force {app.node}`")
    if force or not _is_manager(app):
        _tell_grace_periods(app)
    with Meter("Leaving") as meter:
        meter.say("telling the managers, and stopping what runs for the swarm")
        app.client.post("/swarm/leave", force=force or None)
    emit("Node left the swarm.")


def _is_manager(app: App) -> bool:
    """Asked of the host alone: for /info a worker asks the leader, which may be out of reach."""
    return app.client.head("/_ping").get("swarm", "").endswith("/manager")


def _tell_grace_periods(app: App) -> None:
    """Say how long the containers of tasks may take to end."""
    graces = []
    for row in app.client.get("/containers/json", filters=json.dumps({"label": [TASK_ID]})):
        with suppress(Refused):  # it has just ended
            graces.append(app.client.get(f"/containers/{row['Id']}/json")["Config"]["StopTimeout"])
    if graces:
        what = "1 container" if len(graces) == 1 else f"{len(graces)} containers"
        each = " for each" if len(graces) > 1 else ""  # those of one task may end in turn
        print(f"Waiting for {what} to end, {max(graces)} s at most{each}.", file=sys.stderr)


@command()
@setting_options(*table.SWARM, *table.GOSSIP, *table.VOLUMES)
@option("--rotate-gossip-key", is_flag=True, help="Change the gossip key now.")
@option(
    "--rotate-log-key",
    is_flag=True,
    help="Change the keys with which managers encrypt their logs.",
)
@_autolock
@option(
    "--node-shell",
    bare="true",
    type=Choice("true", "false"),
    help="Let admins use `node shell` (default: true). A hub cannot switch it on again.",
)
@refused_option("--external-ca", reason="the cluster has a CA of its own")
@pass_app
def update(app: App, **options: Any) -> None:
    """Change settings of the swarm.

    With names of containers it changes their limits; see `swarmlet container update --help`.

    swarmlet update --task-history-limit 3
    """
    changes = _spec(options)
    if options["node_shell"] is not None:
        changes.setdefault("Swarmlet", {})["NodeShell"] = options["node_shell"] == "true"
    gossip = any(options[name] for name in ("gossip_preset", "gossip_set"))
    gossip = gossip or options["gossip_key_life"] is not None
    rotations = {
        "rotateGossipKey": options["rotate_gossip_key"] or None,
        "rotateLogKey": options["rotate_log_key"] or None,
    }
    if not changes and not gossip and not any(rotations.values()):
        raise Misuse("nothing to change; see the options")

    def changed(spec: dict[str, Any]) -> dict[str, Any]:
        own = {**spec["Swarmlet"], **changes.get("Swarmlet", {})}
        if own.get("VolumeCopies") and not own.get("VolumeSize"):
            raise Misuse("--volume-copies needs --volume-size, such as 10g")
        return {**spec, **changes, "Swarmlet": _gossip(own, options) if gossip else own}

    change_swarm(app, changed, **rotations)
    emit("Swarm updated.")
    if options["autolock"] == "true":
        _show_unlock_key(app)
    elif options["autolock"] == "false":
        _show_recovery_key(app)


def _gossip(current: dict[str, Any], options: dict[str, Any]) -> dict[str, Any]:
    changed = dict(current)
    if options["gossip_preset"]:
        changed["GossipPreset"] = options["gossip_preset"]
    if options["gossip_key_life"] is not None:
        changed["GossipKeyLife"] = options["gossip_key_life"]
    knobs = dict(current["GossipKnobs"])
    for text in options["gossip_set"]:
        name, equals, value = text.partition("=")
        if not equals or not name:
            raise Misuse(f"--gossip-set {text}: write NAME=VALUE, as probe_period=2s")
        knobs[name] = value
    changed["GossipKnobs"] = knobs  # an empty one is taken back, if there is such a setting
    return changed


@command()
@option(
    "--rotate",
    is_flag=True,
    help="Create a new root certificate, and new certificates for all nodes.",
)
@option(
    "--compromised",
    is_flag=True,
    help="With --rotate, when the old key was stolen: no node trusts it any more, and "
    "nodes that are away must join again.",
)
@option(
    "--cert-expiry", type=DURATION, help="With --rotate: how long a node's certificate is valid."
)
@option("-d", "--detach", is_flag=True, help="With --rotate: do not wait for the nodes.")
@option("-q", "--quiet", is_flag=True, help="With --rotate: show no progress.")
@refused_option("--ca-cert", reason=_OWN_ROOTS)
@refused_option("--ca-key", reason=_OWN_ROOTS)
@refused_option("--external-ca", reason=_OWN_ROOTS)
@pass_app
def ca(
    app: App, rotate: bool, compromised: bool, cert_expiry: int | None, detach: bool, quiet: bool
) -> None:
    """Show the root certificate of the swarm, or replace it while everything runs.

    swarmlet ca --rotate
    """
    if not rotate:
        for name, given in {
            "--compromised": compromised,
            "--cert-expiry": cert_expiry is not None,
            "--detach": detach,
            "--quiet": quiet,
        }.items():
            if given:
                raise Misuse(f"{name} goes with --rotate")
        _show(app)
        return

    def rotated(spec: dict[str, Any]) -> dict[str, Any]:
        settings = dict(spec["CAConfig"])
        settings["ForceRotate"] += 1
        if cert_expiry is not None:
            settings["NodeCertExpiry"] = cert_expiry
        return {**spec, "CAConfig": settings}

    change_swarm(app, rotated, compromisedRoot=compromised or None)
    if not quiet:
        tell_open(app)
        emit("Make a new backup when this is done: nodes will not trust one with the old root.")
    if not detach:
        watch_rotation(app.client, quiet=quiet)


def _show(app: App) -> None:
    """The certificate on standard output; beside it, how far another one is."""
    swarm = app.client.get("/swarm")
    emit(swarm["TLSInfo"]["TrustRoot"].rstrip("\n"))
    if swarm["RootRotationInProgress"]:
        for line in rotation_lines(swarm, app.client.get("/nodes")):
            print(line, file=sys.stderr)


@command()
@pass_app
def unlock(app: App) -> None:
    """Unlock this manager with the unlock key or the recovery key, read from standard input.

    swarmlet unlock
    """
    key = prompt("Unlock key", hidden=True) if sys.stdin.isatty() else read_line()
    post = partial(app.client.post, "/swarm/unlock", {"UnlockKey": key})
    if app.node:
        across_restart(post, lambda: app.client.head("/_ping")["swarm"].startswith("active"))
    else:
        post()
    emit("This manager is unlocked.")


@command()
@option("--rotate", is_flag=True, help="Create a new key.")
@option("-q", "--quiet", is_flag=True, help="Show the key only.")
@pass_app
def unlock_key(app: App, rotate: bool, quiet: bool) -> None:
    """Show the key that unlocks managers, or replace it.

    With autolock, a manager needs it after each restart. Without, it is the recovery key: once it
    has been shown, three or more managers seal their disks to their machines.

    swarmlet unlock-key --rotate
    """
    has_autolock = bool(app.client.get("/swarm/unlockkey")["UnlockKey"])
    if rotate and has_autolock:
        change_swarm(app, rotateManagerUnlockKey=True)
    if has_autolock:
        _show_unlock_key(app, quiet=quiet)
    elif not _show_recovery_key(app, quiet=quiet, rotate=rotate):
        raise Failure("managers need no key before the upgrade is final; see `swarmlet upgrade`")
    if rotate and not quiet:
        emit("\nA manager that is away now still has the key before this one.")


def _show_recovery_key(app: App, *, quiet: bool = False, rotate: bool = False) -> bool:
    """Return whether the swarm can have one. It relies on the key only after it was printed."""
    found = app.client.get("/swarmlet/recovery-key", new=rotate or None)
    if not (key := found["Key"]):
        return False
    if quiet:
        emit(key)
    else:
        emit("With three or more managers, each one's disk opens only on its own machine.")
        emit("If all of those machines are lost, `swarmlet unlock` needs this recovery key:\n")
        emit(f"    {key}\n")
        emit(_KEEP_IT)
    sys.stdout.flush()
    try:
        if found["Holder"] != "user":
            kept = {"Key": key, "Holder": "user", "Replace": rotate}
            app.client.call("PUT", "/swarmlet/recovery-key", kept)
    except ClientError as exc:
        if not found["Holder"]:  # the hub's key is valid, also without a leader to be told
            raise Failure(
                f"that key is not in use; run `swarmlet unlock-key` again: {exc}"
            ) from exc
    return True


def _show_unlock_key(app: App, *, quiet: bool = False) -> None:
    key = app.client.get("/swarm/unlockkey")["UnlockKey"]
    if quiet:
        emit(key)
        return
    emit("A manager that was restarted waits for `swarmlet unlock` with this key:\n")
    emit(f"    {key}\n")
    emit(_KEEP_IT)


# `swarmlet token`: the standing join tokens of both roles, and tokens with an end.


COLUMNS = (
    ("ID", "ID"),
    ("ROLE", "Role"),
    ("USES LEFT", "UsesLeft"),
    ("ENDS IN", "EndsIn"),
    ("LABELS", "Labels"),
)

_rotate = option("--rotate", is_flag=True, help="Revoke the old token, and create a new one.")
_quiet = option("-q", "--quiet", is_flag=True, help="Show the token only.")


@command()
@_rotate
@_quiet
@pass_app
def worker(app: App, rotate: bool, quiet: bool) -> None:
    """Show the command with which workers join.

    swarmlet token worker
    """
    _show_token(app, "worker", rotate, quiet)


@command()
@_rotate
@_quiet
@pass_app
def manager(app: App, rotate: bool, quiet: bool) -> None:
    """Show the command with which managers join.

    swarmlet token manager
    """
    _show_token(app, "manager", rotate, quiet)


@command()
@_rotate
@_quiet
@argument("role", type=Choice("worker", "manager"))
@pass_app
def join_token(app: App, role: str, rotate: bool, quiet: bool) -> None:
    """Show or rotate the token with which workers or managers join.

    swarmlet swarm join-token worker
    """
    _show_token(app, role, rotate, quiet)


def _show_token(app: App, role: str, rotate: bool, quiet: bool) -> None:
    if rotate:
        change_swarm(app, dict, **{f"rotate{role.capitalize()}Token": True})
    _tell(app, role, "", quiet, rotated=rotate)


def _tell(app: App, role: str, made: str, quiet: bool, *, rotated: bool = False) -> None:
    if quiet:
        emit(made or app.client.get("/swarm")["JoinTokens"][role.capitalize()])
        return
    command = join_command(app, role, made)
    if rotated:
        emit(f"Successfully rotated {role} join token; the old one no longer works.\n")
        tell_open(app)
    emit(f"To add a {role} to this swarm, run on that machine:\n")
    emit(f"    {command}\n")


def tell_open(app: App) -> None:
    """Say which tokens a rotation leaves as they were."""
    rows = [_row(document) for document in app.client.get("/swarmlet/tokens")]
    if not rows:
        return
    emit("Tokens of `token create` that still let nodes in (`swarmlet token rm ID` ends one):\n")
    for row in rows:
        uses = f"{row['UsesLeft']} use{'' if row['UsesLeft'] == '1' else 's'} left"
        emit(f"    {row['ID']}  {row['Role']}, {uses}, ends in {row['EndsIn']}")
    emit("")


def _row(document: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "ID": document["ID"],
        "Role": document["Role"],
        "UsesLeft": str(document["UsesLeft"]),
        "EndsIn": human_age(parse_time(document["ExpiresAt"]) - time.time()).lower(),
        **label_fields(document["Labels"]),
    }


@command()
@format_option
@quiet_option
@pass_app
def ls(app: App, format_: str, quiet: bool) -> None:
    """List the tokens of `token create` that are still valid.

    swarmlet token ls
    """
    show([_row(d) for d in app.client.get("/swarmlet/tokens")], COLUMNS, format_, quiet=quiet)


@command()
@argument("tokens", metavar="ID...", nargs=-1, required=True)
@pass_app
def rm(app: App, tokens: tuple[str, ...]) -> None:
    """Revoke tokens of `token create`. Nodes that have joined stay.

    swarmlet token rm ID
    """

    def act(name: str) -> None:
        if name in ("worker", "manager"):
            raise Failure(
                f"there is always a {name} token: `swarmlet token {name} --rotate` makes another "
                "one, and this one no longer works"
            )
        id_ = _id_of(name)
        app.client.delete(f"/swarmlet/tokens/{id_}")
        emit(id_)

    for_each(tokens, act)


def _id_of(name: str) -> str:
    """Whoever has a token, and not its id, may name the whole of it."""
    parts = name.split("-")
    return parts[2] if len(parts) == 4 else name


@command()
@option(
    "--role",
    type=Choice("worker", "manager"),
    default="worker",
    help="Role of the nodes that join (default worker).",
)
@option(
    "--ttl",
    type=Parsed(parse_duration, "duration"),
    default="1h",
    help="How long it is valid (default 1h).",
)
@option(
    "--uses",
    type=Between(1, 10_000),
    default=1,
    help="How many nodes may join with it (default 1).",
)
@option(
    "--label",
    "labels",
    type=Parsed(parse_pair, "key=value"),
    multiple=True,
    help="Set a label on the nodes that join with it, such as zone=north.",
)
@_quiet
@pass_app
def create(app: App, role: str, ttl: int, uses: int, labels: Any, quiet: bool) -> None:
    """Create a join token for a limited time and a limited number of nodes.

    swarmlet token create --role worker --ttl 1h --uses 3
    """
    body = {"Role": role, "TTL": ttl, "Uses": uses, "Labels": dict(labels)}
    made = app.client.post("/swarmlet/tokens", body)["Token"]
    _tell(app, role, made, quiet)
