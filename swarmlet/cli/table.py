"""Where every command is, and what it does in a line: the table of `--help`.

Data alone, so that a command's module is imported when the command is called, and no other.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from swarmlet.cli.app import App
    from swarmlet.cli.declare import Command

_SWARM, _SYSTEM, _MEMBERS = "swarm", "system", "members"
_RUN, _LIVES, _LOOK, _SHOW, _COPY = "run", "lifecycle", "container_info", "container", "cp"
_PRUNE, _TOKEN, _BACKUP = "prune", "swarm", "backup"

#: Docker's `update` changes containers, ours the swarm: names of containers tell.
UPDATE = f"{_SWARM}:update|{_LIVES}:update"
#: name -> (module:object below swarmlet.cli, or "" for a group; one line of help)
VERBS = {
    "run": (f"{_RUN}:run", "Create and run a container from an image"),
    "create": (f"{_RUN}:create", "Create a container without starting it"),
    "start": (f"{_RUN}:start", "Start stopped containers"),
    "stop": (f"{_LIVES}:stop", "Stop running containers"),
    "restart": (f"{_LIVES}:restart", "Restart containers"),
    "kill": (f"{_LIVES}:kill", "Kill running containers, or send them a signal"),
    "pause": (f"{_LIVES}:pause", "Pause all processes of containers"),
    "unpause": (f"{_LIVES}:unpause", "Resume the processes of paused containers"),
    "wait": (f"{_LIVES}:wait", "Wait until containers stop, and print their exit codes"),
    "rm": (f"{_LIVES}:rm", "Remove containers"),
    "ps": (f"{_SHOW}:ps", "List the containers of this node"),
    "exec": (f"{_RUN}:exec_", "Run a command in a running container"),
    "attach": (f"{_RUN}:attach", "Attach this terminal to a running container"),
    "logs": (f"{_SHOW}:logs", "Show the logs of a container or a service"),
    "inspect": (f"{_LOOK}:inspect", "Show details of containers, images, networks and others"),
    "top": (f"{_LOOK}:top", "Show the processes of a container"),
    "stats": (f"{_LOOK}:stats", "Show the CPU, memory and traffic of containers, live"),
    "port": (f"{_LOOK}:port", "Show the published ports of a container"),
    "diff": (f"{_LOOK}:diff", "Show changed files of a container"),
    "cp": (f"{_COPY}:cp", "Copy files between a container and this host"),
    "export": (f"{_COPY}:export", "Save the file system of a container as a tar archive"),
    "commit": (f"{_COPY}:commit", "Create an image from a container"),
    "rename": (f"{_LIVES}:rename", "Rename a container"),
}
_INIT = {
    "init": (f"{_SWARM}:init", "Create a swarm, with this node as its first manager"),
    "join": (f"{_SWARM}:join", "Join this node to a swarm"),
    "leave": (f"{_SWARM}:leave", "Remove this node from its swarm"),
}
_KEYS = {
    "ca": (f"{_SWARM}:ca", "Show or rotate the root certificate of the swarm"),
    "unlock": (f"{_SWARM}:unlock", "Unlock a manager after its restart"),
    "unlock-key": (f"{_SWARM}:unlock_key", "Show or rotate the key that unlocks managers"),
}
_IMAGES = {
    name: (f"image:{name.replace('import', 'import_')}", line)
    for name, line in {
        "pull": "Download an image from a registry",
        "push": "Upload an image to a registry",
        "load": "Load images from an archive of `docker save`",
        "import": "Create an image from the tar archive of a root file system",
        "save": "Save images to an archive",
        "ls": "List the images of this node",
        "tag": "Give an image another name",
        "history": "Show the layers of an image",
        "inspect": "Show details of images",
        "rm": "Remove images",
    }.items()
}
#: The root's commands by title, in the order of a first day.
SECTIONS: Mapping[str, Mapping[str, tuple[str, str]]] = {
    "Swarm": {
        **_INIT,
        "status": ("status:status", "Show whether the swarm is well, and what to do if not"),
        "upgrade": ("upgrade:upgrade", "Upgrade swarmlet on all nodes, or roll that back"),
        "alert": ("", "Send messages when something is wrong"),
        "dashboard": ("", "Serve a web interface and the API by HTTPS"),
        "fleet": ("", "Watch and reach many swarms from one"),
        "site": ("", "Apply or export all settings of the swarm as one file"),
        "node": ("", "Manage the nodes of the swarm"),
        "service": ("", "Manage services: containers that the swarm keeps running"),
        "stack": ("", "Manage stacks: the services of a Compose file"),
        "function": ("", "Manage functions: services with as many tasks as their calls need"),
        "ingress": ("", "Serve many services at one port, by host and path"),
        "apply": ("apply:apply", "Create services from manifests of Kubernetes"),
        "network": ("", "Manage networks"),
        "net": ("", "Check the networks, and list open ports"),
        "floating-ip": ("", "Manage addresses that move to a healthy node"),
        "secret": ("", "Manage secrets"),
        "config": ("", "Manage configs: files for containers"),
        "token": ("", "Manage the tokens with which nodes join"),
        "user": ("", "Manage users, their roles and their API tokens"),
        "update": (UPDATE, "Change settings of the swarm, or limits of containers"),
        **_KEYS,
        "backup": ("", "Save the swarm to a file, or schedule backups of it and its volumes"),
        "restore": (f"{_BACKUP}:restore", "Restore a swarm from a backup"),
        "recover": ("backup:recover", "Make this the only manager when most are lost"),
        "members": (f"{_MEMBERS}:members", "List the nodes as this node's gossip sees them"),
        "monitor": (f"{_MEMBERS}:monitor", "Follow gossip: nodes that join, fail or leave"),
        "broadcast": (f"{_MEMBERS}:broadcast", "Send an event to every node's monitor"),
    },
    "Containers of this node": {
        **VERBS,
        "compose": ("compose:compose", "Run Docker's Compose with the containers of this node"),
    },
    "Images and volumes of this node": {
        "build": ("build:build", "Build an image from a Dockerfile"),
        "pull": _IMAGES["pull"],
        "push": _IMAGES["push"],
        "search": ("registry:search", "Search a registry for images"),
        "manifest": ("", "Show images at registries, and make lists for several platforms"),
        "images": _IMAGES["ls"],
        "image": ("", "Manage images"),
        "volume": ("", "Manage volumes"),
        "login": ("login:login", "Log in to a registry"),
        "logout": ("login:logout", "Log out from a registry"),
    },
    "This machine": {
        "report": ("node_host:report", "Write an archive for a bug report, without secrets"),
        "doctor": ("doctor:doctor", "Check whether this machine has what swarmlet needs"),
        "install": ("install:install", "Install and start the daemon as a systemd service"),
        "uninstall": ("install:uninstall", "Remove the service, and with --purge all data"),
        "adopt": ("adopt:adopt", "Take over what a Docker on this host runs"),
        "daemon": ("daemon:daemon", "Run the daemon in the foreground"),
        "cri": ("servers:cri", "Serve Kubernetes' container runtime interface"),
        "audit": ("audit:audit", "Check how well containers are isolated on this machine"),
        "info": (f"{_SYSTEM}:info", "Show this node and its swarm"),
        "version": (f"{_SYSTEM}:version", "Show the versions of client and daemon"),
        "context": ("", "Choose the daemon of another machine"),
        "completion": ("completion:completion", "Print the completion script of bash, zsh or fish"),
        "container": ("", "Manage containers: the commands above, and prune"),
        "system": ("", "Show disk usage, events and the history, and clean up"),
    },
}
#: Docker's other names of what is above. They work, and are not listed.
SHORT = {
    "swarm": ("", ""),
    "builder": ("", ""),
    "events": (f"{_LOOK}:events", ""),
    "rmi": _IMAGES["rm"],
    **{name: _IMAGES[name] for name in ("history", "load", "save", "tag", "import")},
}
COMMANDS = {name: row for rows in SECTIONS.values() for name, row in rows.items()}


def _payloads(kind: str) -> dict[str, tuple[str, str]]:
    return {
        "create": (f"secret:create_{kind}", f"Create a {kind} from a file or standard input"),
        "ls": (f"secret:ls_{kind}", f"List {kind}s"),
        "inspect": (f"secret:inspect_{kind}", f"Show details of {kind}s"),
        "rm": (f"secret:rm_{kind}", f"Remove {kind}s"),
    }


#: group -> what it is for, and its commands
GROUPS: Mapping[str, tuple[str, Mapping[str, tuple[str, str]]]] = {
    "container": (
        "Manage the containers of this node.",
        VERBS
        | {
            "update": (f"{_LIVES}:update", "Change the limits of containers"),
            "prune": (f"{_PRUNE}:prune_containers", "Remove all stopped containers"),
        },
    ),
    "system": (
        "Show disk usage and events of this node and the history of the swarm, and clean up.",
        {
            "df": ("df:df", "Show disk usage"),
            "dial-stdio": (f"{_SYSTEM}:dial_stdio", "Carry the API, for `docker -H ssh://HOST`"),
            "events": (f"{_LOOK}:events", "Follow the events of this node"),
            "history": ("history:system", "Show who has changed what in the swarm"),
            "info": (f"{_SYSTEM}:info", "Show this node and its swarm"),
            "prune": (f"{_PRUNE}:prune_system", "Remove unused containers, networks and images"),
        },
    ),
    "swarm": (
        "Docker's names of init, join, leave, token, unlock, update and ca.",
        {
            **_INIT,
            "join-token": (f"{_TOKEN}:join_token", "Show or rotate a join token"),
            **_KEYS,
            "update": (f"{_SWARM}:update", "Change settings of the swarm"),
        },
    ),
    "alert": (
        "Manage alerts: messages about the problems that `swarmlet status` lists.",
        {
            "add": ("alert:add", "Send problems to a URL"),
            "ls": ("alert:ls", "List alerts, and whether their messages arrive"),
            "inspect": ("alert:inspect", "Show alerts and their incidents"),
            "rm": ("alert:rm", "Remove alerts"),
            "test": ("alert:test", "Send a test message"),
            "silence": ("alert:silence", "Send nothing for a while"),
            "unsilence": ("alert:unsilence", "End a silence"),
        },
    ),
    "fleet": (
        "Manage a fleet: one swarm is the hub, and other swarms are its sites.",
        {
            "init": ("fleet:init", "Make this swarm a hub"),
            "token": ("fleet:token", "Print a token with which sites join"),
            "join": ("fleet:join", "Make this swarm a site"),
            "provision": ("fleet_machine:provision", "Write the file for blank machines' images"),
            "machine": ("fleet_machine:machine", "List and approve blank machines"),
            "ls": ("fleet:ls", "List the sites, with their verdicts"),
            "inspect": ("fleet:inspect", "Show sites and their last reports"),
            "configure": ("fleet_configure:configure", "Roll a site file out to sites, in waves"),
            "deploy": ("fleet_deploy:deploy", "Roll a Compose file out to sites, in waves"),
            "upgrade": ("fleet_upgrade:upgrade", "Upgrade swarmlet on sites, in waves"),
            "reboot": ("fleet_reboot:reboot", "Reboot the hosts of sites, in waves"),
            "rollout": ("fleet_rollout:rollout", "Show, pause, resume or roll back rollouts"),
            "update": ("fleet:update", "Change the labels and variables of sites"),
            "dns": ("fleet_dns:dns", "Let sites get certificates with the hub's DNS credentials"),
            "ca": ("fleet_ca:ca", "Print the roots of the sites' CAs as one bundle"),
            "unlock-key": ("fleet:unlock_key", "Show the recovery key of a site's managers"),
            "backup-access": ("fleet:backup_access", "Print all that opens a site's backups"),
            "rm": ("fleet:rm", "Remove sites"),
            "status": ("fleet:status", "Show this swarm's part in a fleet, and its link"),
            "access": ("fleet:access", "Restrict the hub to viewing this site, or lift that"),
            "leave": ("fleet:leave", "Take this swarm out of its fleet"),
        },
    ),
    "site": (
        "Keep the settings of a swarm in one file: addresses, ingress, alerts, backups and more.",
        {
            "apply": ("site:apply", "Give the swarm the settings of a site file"),
            "export": ("site:export", "Print the settings of this swarm as a site file"),
            "schema": ("site:schema", "Print the JSON Schema of the site file"),
        },
    ),
    "context": (
        "Give names to the daemons of other machines, and choose one.",
        {
            "add": ("context:add", "Add a context"),
            "use": ("context:use", "Choose the context for all later commands"),
            "ls": ("context:ls", "List contexts"),
            "rm": ("context:rm", "Remove contexts"),
        },
    ),
    "floating-ip": (
        "Manage floating IPs: addresses that one healthy node on their LAN holds at a time.",
        {
            "add": ("floating_ip:add", "Add a floating IP"),
            "ls": ("floating_ip:ls", "List floating IPs, and the nodes that hold them"),
            "inspect": ("floating_ip:inspect", "Show details of floating IPs"),
            "rm": ("floating_ip:rm", "Remove floating IPs"),
        },
    ),
    "node": (
        "Manage the nodes of the swarm.",
        {
            "add": ("node_add:add", "Install swarmlet on other machines over SSH, and join them"),
            "ls": ("node:ls", "List nodes"),
            "ps": ("node:ps", "List the tasks of nodes"),
            "logs": ("node_host:logs", "Show the log of a node's daemon or kernel"),
            "shell": ("node_host:shell", "Open a root shell on a node's host"),
            "inspect": ("node:inspect", "Show details of nodes"),
            "update": ("node:update", "Change a node: its availability, role or labels"),
            "reboot": ("node_reboot:reboot", "Reboot hosts, one at a time"),
            "promote": ("node:promote", "Make nodes managers"),
            "demote": ("node:demote", "Make managers workers"),
            "rm": ("node:rm", "Remove nodes from the swarm"),
        },
    ),
    "service": (
        "Manage services: containers that the swarm keeps running.",
        {
            "create": ("service:create", "Create a service"),
            "ls": ("service_show:ls", "List services"),
            "ps": ("service_show:ps", "List the tasks of services"),
            "logs": ("service_logs:logs", "Show the logs of a service or a task"),
            "inspect": ("service_show:inspect", "Show details of services"),
            "scale": ("service:scale", "Change the number of tasks of services"),
            "update": ("service:update", "Change a service"),
            "rebalance": ("node_reboot:rebalance", "Spread the tasks of services evenly again"),
            "history": ("history:service", "Show the revisions of a service"),
            "rollback": ("service:rollback", "Undo the last update, or return to a revision"),
            "rm": ("service:rm", "Remove services"),
        },
    ),
    "stack": (
        "Manage stacks: the services of a Compose file.",
        {
            "deploy": ("stack:deploy", "Create or update the services of a Compose file"),
            "diff": ("stack:diff", "Show what deploy would change"),
            "config": ("stack:config", "Check Compose files, and show them as one"),
            "ls": ("stack_show:ls", "List stacks"),
            "services": ("stack_show:services", "List the services of a stack"),
            "ps": ("stack_show:ps", "List the tasks of a stack"),
            "logs": ("stack_show:logs", "Show the logs of a stack"),
            "history": ("stack_history:history", "Show the revisions of a stack"),
            "rollback": ("stack_history:rollback", "Return a stack to an earlier revision"),
            "source": ("stack_source:source", "Show the files that a stack was deployed from"),
            "follow": ("stack_follow:follow", "Keep a stack as a git repository says"),
            "following": ("stack_follow:following", "List the followed stacks, or show one"),
            "unfollow": ("stack_follow:unfollow", "Stop following a repository"),
            "rm": ("stack_show:rm", "Remove stacks"),
        },
    ),
    "dashboard": (
        "Serve a web interface and the API by HTTPS.",
        {
            "enable": ("dashboard:enable", "Run the dashboard on the managers"),
            "disable": ("dashboard:disable", "Stop the dashboard"),
            "status": ("dashboard:status", "Show its address and its certificate's fingerprint"),
            "invite": ("dashboard:invite", "Print a one-time link that creates a user"),
            "invitations": ("dashboard:invitations", "List or revoke those links"),
            "ca": ("dashboard:ca", "Print the root that signs its certificate"),
        },
    ),
    "ingress": (
        "Serve many services at one port, by host and path.",
        {
            "enable": ("ingress:enable", "Run the ingress on the nodes"),
            "disable": ("ingress:disable", "Stop the ingress on the nodes"),
            "ls": ("ingress:ls", "List the routes and their certificates"),
            "renew": ("ingress:renew", "Get new certificates now"),
            "ca": ("ingress:ca", "Print the root of the swarm's CA for web sites"),
            "serve": ("ingress:serve", "Run an ingress in the foreground"),
        },
    ),
    "function": (
        "Manage functions: services that run when they are called. `faas-cli` works as well.",
        {
            "enable": ("function:enable", "Run the gateway of functions on the nodes"),
            "disable": ("function:disable", "Stop the gateway on the nodes"),
            "serve": ("function:serve", "Run a gateway in the foreground"),
            "deploy": ("function:deploy", "Create or replace a function"),
            "ls": ("function:ls", "List functions"),
            "invoke": ("function:invoke", "Call a function"),
            "logs": ("function:logs", "Show the logs of a function"),
            "rm": ("function:rm", "Remove functions"),
        },
    ),
    "network": (
        "Manage networks.",
        {
            "create": ("network:create", "Create a network"),
            "ls": ("network:ls", "List networks"),
            "inspect": ("network:inspect", "Show details of networks"),
            "connect": ("network:connect", "Connect a container to a network"),
            "disconnect": ("network:disconnect", "Disconnect a container from a network"),
            "rm": ("network:rm", "Remove networks"),
            "prune": (f"{_PRUNE}:prune_networks", "Remove unused networks"),
        },
    ),
    "net": (
        "Check the networks, and list open ports.",
        {
            "check": ("net:check", "Check whether all nodes and containers reach each other"),
            "exposed": ("net:exposed", "List the ports that are open to the network"),
        },
    ),
    "image": (
        "Manage the images of this node. Other nodes fetch them from here when they need them.",
        {
            "build": ("build:build", "Build an image from a Dockerfile"),
            **_IMAGES,
            "bundle": (
                "bundle:bundle",
                "Create or load a file with all images that a site needs",
            ),
            "sbom": ("scan:sbom", "List the packages of an image (SPDX, CycloneDX)"),
            "scan": ("scan:scan", "Look up known vulnerabilities of an image's packages"),
            "diff": ("scan:diff", "Compare two images"),
            "prune": (f"{_PRUNE}:prune_images", "Remove unused images"),
        },
    ),
    "manifest": (
        "Show images as their registry has them, and make lists for several platforms.",
        {
            "inspect": ("registry:inspect", "Show the manifest of an image at its registry"),
            "create": ("registry:create", "Make a list of images for several platforms"),
            "annotate": ("registry:annotate", "Say what an image of a list is for"),
            "push": ("registry:push", "Upload a list"),
            "rm": ("registry:rm", "Remove lists that are not needed any more"),
        },
    ),
    "builder": (
        "Manage the build cache.",
        {
            "build": ("build:build", "Build an image from a Dockerfile"),
            "prune": (f"{_PRUNE}:prune_builds", "Remove build cache"),
        },
    ),
    "volume": (
        "Manage volumes: directories that outlive containers. Managers reach those of any node.",
        {
            "create": ("volume:create", "Create a volume"),
            "ls": ("volume:ls", "List volumes"),
            "inspect": ("volume:inspect", "Show details of volumes"),
            "backup": ("volume:backup", "Save the files of a volume to a tar archive"),
            "restore": ("volume:restore", "Create a volume from such an archive"),
            "move": ("volume_move:move", "Move a volume and its replicas to another node"),
            "update": ("volume_update:update", "Change the copies or the size of a volume"),
            "adopt": ("volume_update:adopt", "Take over a copy that an earlier swarm has left"),
            "promote": ("volume_update:promote", "Use another copy of a volume, even a stale one"),
            "rm": ("volume:rm", "Remove volumes"),
            "prune": (f"{_PRUNE}:prune_volumes", "Remove unused volumes"),
        },
    ),
    "backup": (
        "Back up the swarm and its volumes. `swarmlet backup -o FILE` is short for `backup save`.",
        {
            "save": (f"{_BACKUP}:backup", "Save the swarm to a file"),
            "schedule": ("backup_schedule:schedule", "Back up the swarm and its volumes regularly"),
            "status": ("backup_schedule:status", "Show the schedule and its last result"),
            "now": ("backup_schedule:now", "Make a scheduled backup now"),
            "include": ("backup_schedule:include", "Add directories or volumes to the schedule"),
            "exclude": ("backup_schedule:exclude", "Leave directories or volumes out of it"),
            "unschedule": ("backup_schedule:unschedule", "Remove the schedule"),
            "ls": ("backup_contents:ls", "List the backups in a repository, or their files"),
            "verify": (
                "backup_contents:verify",
                "Read a whole backup, to see that it would restore",
            ),
            "rm": ("backup_contents:rm", "Remove backups"),
            "restore-volume": (
                "backup_contents:restore_volume",
                "Restore a volume, directory or file",
            ),
            "restore-site": ("backup_site:restore_site", "Restore the swarm and its volumes"),
            "end-rehearsal": ("backup_site:end_rehearsal", "Remove a rehearsal of a restore"),
        },
    ),
    "secret": (
        "Manage secrets: content that only the containers it is for can read.",
        _payloads("secret"),
    ),
    "config": ("Manage configs: files that the swarm keeps for containers.", _payloads("config")),
    "user": (
        "Manage the users of the dashboard and of remote clients.",
        {
            "add": ("user:add", "Add a user"),
            "ls": ("user:ls", "List users"),
            "update": ("user:update", "Change the role of a user"),
            "passwd": ("user:passwd", "Change the password of a user"),
            "token": ("user:token", "Create, list or revoke API tokens"),
            "rm": ("user:rm", "Remove users"),
        },
    ),
    "token": (
        "Manage the tokens with which nodes join the swarm.",
        {
            "worker": (f"{_TOKEN}:worker", "Show the command with which workers join"),
            "manager": (f"{_TOKEN}:manager", "Show the command with which managers join"),
            "create": (f"{_TOKEN}:create", "Create a token for a limited time and number of nodes"),
            "ls": (f"{_TOKEN}:ls", "List the tokens of `token create`"),
            "rm": (f"{_TOKEN}:rm", "Revoke tokens of `token create`"),
        },
    ),
}
#: Where every command is, one for each.
PLACES = sorted(
    {
        place
        for rows in (COMMANDS, SHORT, *(rows for _, rows in GROUPS.values()))
        for places, _ in rows.values()
        for place in places.split("|")
        if place
    }
)
#: Commands that act on this machine itself, and refuse the daemon of another.
LOCAL = {
    "adopt:adopt": "adopt",
    "audit:audit": "audit",
    "daemon:daemon": "daemon",
    "function:serve": "function serve",
    "ingress:serve": "ingress serve",
    "install:install": "install",
    "install:uninstall": "uninstall",
    "servers:cri": "cri",
}
#: Those that systemd and dpkg run. The context that root happens to have must not stop them.
UNATTENDED = ("daemon", "install", "uninstall")
#: Docker's other names of verbs.
ALIASES = {"list": "ls", "remove": "rm", "up": "deploy", "down": "rm"}


def find(words: Sequence[str]) -> tuple[str, str, int]:
    """The command that *words* begin with: its name in whole, where it is, how many words it took.

    Where it is may be "": of a group, and of what is not there.
    """
    if not words:
        return "", "", 0
    name = words[0]
    if name not in GROUPS:
        return name, (COMMANDS.get(name) or SHORT.get(name) or ("", ""))[0], 1
    if len(words) == 1:
        return name, "", 1
    _, below = GROUPS[name]
    if implied := implied_command(name, words[1]):
        return name, below[implied][0], 1
    return f"{name} {words[1]}", below.get(own_name(name, words[1]), ("", ""))[0], 2


def implied_command(group: str, word: str) -> str:
    """The command that is meant if the option *word* directly follows *group*; mostly none."""
    is_option = word.startswith("-") and word not in ("-h", "--help")
    return "save" if group == "backup" and is_option else ""


def own_name(group: str, name: str) -> str:
    """`container ls` is `ps`, `image list` is `ls`."""
    _, below = GROUPS[group]
    if name in below:
        return name
    name = ALIASES.get(name, name)
    return "ps" if group == "container" and name == "ls" else name


def load(place: str) -> list[Command]:
    """Import what *place* names: one command, or two that share a name."""
    found = []
    for one in place.split("|"):
        module, _, name = one.partition(":")
        found.append(getattr(__import__(f"swarmlet.cli.{module}", fromlist=[name]), name))
        if one in LOCAL:
            found[-1].check = _local_check(LOCAL[one])
    return found


def _local_check(name: str) -> Callable[[App], None]:
    def check(app: App) -> None:
        if name not in UNATTENDED or app.has_flags:
            app.require_local(f"`swarmlet {name}`")

    return check
