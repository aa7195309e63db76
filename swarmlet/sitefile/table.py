"""Each setting of a site, for its flag and for its key in the site file. Pure.

Commands load this at their start, so it imports little.
"""

from __future__ import annotations

from swarmlet.docker.units import parse_size
from swarmlet.util.numerals import parse_duration

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from typing import Any

#: The forms of values. A SWITCH is off unless its flag is given, and a BOOLEAN's flag says which.
#: The flag of a FILE names a file, and its key has the text. PAIRS are a map, or NAME=VALUE.
TEXT, LIST, SWITCH, BOOLEAN, NUMBER = "text", "list", "switch", "boolean", "number"
DURATION, SIZE, RULES, PAIRS, FILE = "duration", "size", "rules", "pairs", "file"
KEEP = "last=24,daily=7,weekly=4"
KEEP_HELP = "Backups to keep, by last, hourly, daily, weekly, monthly, yearly"


def parse_keep(text: str) -> dict[str, int]:
    if text == "all":
        return {}
    rules = (word.rpartition("=") for word in text.split(","))
    try:
        return {rule.strip() or "last": int(count) for rule, _, count in rules}
    except ValueError:
        raise ValueError(f"{text!r} is not a number, `all`, or a list such as {KEEP}") from None


PARSERS: Mapping[str, Callable[[str], Any]] = {
    DURATION: parse_duration,
    SIZE: parse_size,
    RULES: parse_keep,
}


class Setting:
    """*field* is its path in the API's document. *default* is written as a user would."""

    def __init__(
        self,
        key: str,
        field: str,
        form: str,
        text: str,
        *,
        flag: str = "",
        default: str | None = None,
        metavar: str = "",
        choices: tuple[str, ...] = (),
        bounds: tuple[int, int | None] = (0, None),
        is_secret: bool = False,
    ) -> None:
        self.key, self.field, self.form, self.help = key, field, form, text
        self.flag = flag or f"--{key.replace('_', '-')}"
        self.default, self.metavar, self.is_secret = default, metavar, is_secret
        self.choices, self.bounds = choices, bounds

    @property
    def usual(self) -> Any:
        """Its value in a section that leaves it out; None if there is none."""
        if self.default is not None:
            return PARSERS.get(self.form, str)(self.default)
        return {TEXT: "", FILE: "", LIST: [], SWITCH: False, PAIRS: {}}.get(self.form)


SWARM = (
    Setting(
        "cert_expiry",
        "CAConfig.NodeCertExpiry",
        DURATION,
        "How long a node's certificate is valid, such as 2160h.",
    ),
    Setting(
        "dispatcher_heartbeat",
        "Dispatcher.HeartbeatPeriod",
        DURATION,
        "Time between two heartbeats of a node, such as 2s.",
    ),
    Setting(
        "task_history_limit",
        "Orchestration.TaskHistoryRetentionLimit",
        NUMBER,
        "Number of ended tasks to keep in the history of each slot.",
        bounds=(-1, None),
    ),
    Setting(
        "daemon_grace",
        "Swarmlet.DaemonGrace",
        DURATION,
        "How long a node keeps its tasks while only its daemon is down (default 30s), as in a "
        "restart or an upgrade.",
    ),
    Setting(
        "image_copies",
        "Swarmlet.ImageCopies",
        NUMBER,
        "Number of nodes on which to keep an image that a service needs, at least (default 2).",
        bounds=(1, None),
    ),
    Setting(
        "encrypt_networks",
        "Swarmlet.EncryptNetworks",
        BOOLEAN,
        "Encrypt the overlay networks that have no option `encrypted` of their own, and the "
        "ingress network (default in a new swarm: true).",
    ),
    # Stored and shown for Docker's scripts; managers decide themselves when to take a snapshot.
    Setting("max_snapshots", "Raft.KeepOldSnapshots", NUMBER, ""),
    Setting("snapshot_interval", "Raft.SnapshotInterval", NUMBER, ""),
)
GOSSIP = (
    Setting(
        "gossip_preset",
        "Swarmlet.GossipPreset",
        TEXT,
        "Timings of gossip: how often nodes probe each other, and how patient they are. auto: lan, "
        "or wan if round trips are long.",
        choices=("auto", "lan", "fast", "wan", "edge"),
    ),
    Setting(
        "gossip_set",
        "Swarmlet.GossipKnobs",
        PAIRS,
        "Change one setting of the preset, such as probe_period=2s; NAME= resets it.",
    ),
    Setting(
        "gossip_key_life",
        "Swarmlet.GossipKeyLife",
        DURATION,
        "Time between two changes of the gossip key.",
    ),
)
VOLUMES = (
    Setting(
        "copies",
        "Swarmlet.VolumeCopies",
        NUMBER,
        "Replicate new named volumes of single replicas with so many copies; 0 turns that off.",
        flag="--volume-copies",
        bounds=(0, 3),
    ),
    Setting(
        "size",
        "Swarmlet.VolumeSize",
        SIZE,
        "Size of those volumes, such as 10g.",
        flag="--volume-size",
    ),
)
NODE_LABEL = Setting(
    "node_label",
    "NodeLabel",
    TEXT,
    "Run it only on the nodes with this label.",
    metavar="KEY[=VALUE]",
)
DOMAINS = Setting(
    "domains",
    "Domains",
    LIST,
    "Let the swarm's CA sign all names in this domain. A later one needs a new root on every "
    "device.",
    flag="--domain",
    metavar="DOMAIN",
)
TRUSTED_PROXIES = Setting(
    "trusted_proxies",
    "TrustedProxies",
    LIST,
    "Address or subnet of a proxy whose X-Forwarded-For is passed on.",
    flag="--trusted-proxy",
    metavar="ADDRESS",
)
ACCESS_LOG = Setting("access_log", "AccessLog", SWITCH, "Log each request as a line of JSON.")
INGRESS = (
    NODE_LABEL,
    Setting("listen", "Listen", TEXT, "Address and port for HTTP; '' for none.", default=":80"),
    Setting(
        "listen_tls", "ListenTLS", TEXT, "Address and port for HTTPS; '' for none.", default=":443"
    ),
    Setting(
        "acme",
        "ACMEEmail",
        TEXT,
        "Get certificates from Let's Encrypt with this contact, and agree to its terms.",
        metavar="EMAIL",
    ),
    Setting("acme_directory", "ACMEDirectory", TEXT, "Use another ACME CA.", metavar="URL"),
    Setting(
        "acme_ca", "ACMERoots", TEXT, "Root that signs that CA's own HTTPS, PEM.", metavar="PATH"
    ),
    Setting(
        "acme_dns",
        "ACMEDNS",
        TEXT,
        "Validate by DNS-01, also wildcards, with the DNS provider's settings in this secret.",
        metavar="SECRET",
    ),
    Setting("acme_dns_hub", "ACMEDNSHub", SWITCH, "Validate by DNS-01 through the fleet's hub."),
    Setting(
        "acme_eab",
        "ACMEEAB",
        TEXT,
        "A secret with kid= and hmac_key= for the CA's external account binding.",
        metavar="SECRET",
    ),
    Setting(
        "swarm_ca",
        "SwarmCA",
        SWITCH,
        "Sign certificates with the swarm's own CA; with --acme, where that gives none.",
    ),
    DOMAINS,
    TRUSTED_PROXIES,
    ACCESS_LOG,
)
DASHBOARD = (
    Setting("listen", "Listen", TEXT, "Address and port for HTTPS.", default=":9443"),
    Setting(
        "names",
        "Hosts",
        LIST,
        "A further host name or address for its certificate.",
        flag="--name",
        metavar="HOST",
    ),
    DOMAINS,
    Setting(
        "certificate",
        "Certificate",
        TEXT,
        "A secret with your own certificate chain and its key, PEM.",
        metavar="SECRET",
    ),
)
ALERT = (
    Setting(
        "to",
        "URL",
        TEXT,
        "An http(s) URL, which gets JSON, or a URL of Apprise.",
        metavar="URL",
        is_secret=True,
    ),
    Setting(
        "after", "After", DURATION, "How long a problem must last (default: 1m).", default="1m"
    ),
    Setting(
        "heartbeat",
        "Heartbeat",
        DURATION,
        "Also send a sign of life at this interval.",
        default="0",
    ),
    Setting(
        "severity",
        "Severity",
        TEXT,
        "The least severity to report (default: warning).",
        default="warning",
        choices=("warning", "critical"),
    ),
)
#: What opens a repository. model/backups.py makes restic's variables of those without a field.
REPOSITORY = (
    Setting(
        "to",
        "Repository",
        TEXT,
        "Repository of restic's: a directory, or an address such as s3:… or sftp:….",
        metavar="REPOSITORY",
    ),
    Setting(
        "password",
        "Password",
        FILE,
        "File with the repository's password; - is standard input.",
        flag="--password-file",
        is_secret=True,
    ),
    Setting(
        "env",
        "",
        PAIRS,
        "File with credentials, in lines such as AWS_ACCESS_KEY_ID=….",
        flag="--env-file",
        is_secret=True,
    ),
    Setting("cacert", "", FILE, "Certificate of the private CA that has signed the server's."),
    Setting(
        "proxy",
        "",
        TEXT,
        "HTTP proxy through which the server is reached.",
        metavar="URL",
        is_secret=True,
    ),
    Setting("ssh_key", "", FILE, "Private key without a passphrase, for sftp:….", is_secret=True),
    Setting(
        "known_hosts",
        "",
        FILE,
        "File with the SFTP server's host key (default: ~/.ssh/known_hosts).",
    ),
    Setting(
        "options",
        "",
        LIST,
        "Extended option of restic's, such as s3.bucket-lookup=dns.",
        flag="--option",
        metavar="KEY=VALUE",
    ),
)
SCHEDULE = (
    Setting("every", "Every", DURATION, "Time between two backups (default: 1h).", default="1h"),
    Setting("keep", "Keep", RULES, f"{KEEP_HELP}; or all (default: {KEEP}).", default=KEEP),
    Setting(
        "include",
        "Include",
        LIST,
        "Save this directory, also if no service mounts it yet.",
        metavar="DIRECTORY",
    ),
    Setting(
        "exclude",
        "Exclude",
        LIST,
        "Leave this volume or directory out.",
        metavar="VOLUME|DIRECTORY",
    ),
    Setting(
        "read_limit",
        "ReadLimit",
        SIZE,
        "Read at most so much back from the repository in a day, on average, to check it.",
    ),
    Setting(
        "share_with_hub", "", SWITCH, "Have the fleet's hub keep all that opens the repository."
    ),
    Setting("allow_root_disk", "", SWITCH, "Allow a new directory on the root file system."),
)
MAINTENANCE = (
    Setting("window", "", TEXT, "The times of day between which rollouts start: 02:00-04:00."),
    Setting("time_zone", "", TEXT, "Of the window, such as Europe/Berlin (default: the leader's)."),
    Setting("reboot", "", SWITCH, "Within it, reboot the nodes that have /run/reboot-required."),
    Setting("rebalance", "", SWITCH, "Within it, spread the tasks of services evenly again."),
)
#: The sections of the file. `alerts` has such settings under each name, and `floating_ips` none.
SECTIONS: Mapping[str, tuple[Setting, ...]] = {
    "swarm": (*SWARM, *GOSSIP),
    "volumes": VOLUMES,
    "floating_ips": (),
    "ingress": INGRESS,
    "dashboard": DASHBOARD,
    "alerts": ALERT,
    "backups": (*REPOSITORY, *SCHEDULE),
    "maintenance": MAINTENANCE,
}
#: In these, a key that is left out stays as it is. The other sections are off if they are false.
PARTIAL = "swarm", "volumes"


def write_document(settings: Iterable[Setting], values: Mapping[str, Any]) -> dict[str, Any]:
    """The API's document for *values*, which are by key.

    It leaves out None and empty lists, since a leader of 1.0.0 refuses fields that it lacks.
    """
    document: dict[str, Any] = {}
    for one in settings:
        if one.field and (value := values.get(one.key)) not in (None, (), []):
            outer, _, name = one.field.rpartition(".")
            inner = document.setdefault(outer, {}) if outer else document
            inner[name] = list(value) if one.form == LIST else value
    return document


def read_document(settings: Iterable[Setting], document: Mapping[str, Any]) -> dict[str, Any]:
    """The values by key that the API's *document* has; the usual ones for those that it lacks."""
    values = {}
    for one in settings:
        outer, _, name = one.field.rpartition(".")
        values[one.key] = (document.get(outer, {}) if outer else document).get(name, one.usual)
    return values
