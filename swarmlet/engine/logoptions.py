"""The log of a container in Docker's words, `--log-driver` and `--log-opt`, as the runtime has it.

Pure. Each driver takes the options that Docker's of that name takes. Those without effect here are
read all the same, so that a wrong value is refused: a container never waits for its log (`mode`).
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Literal

from swarmlet.docker.regexps import BadExpression, matching
from swarmlet.docker.times import timestamp
from swarmlet.docker.units import NO, YES, parse_size
from swarmlet.engine.templates import TAG_FUNCTIONS, expand
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.validation import LOG_BYTES_MIN, ROTATED_MAX
from swarmlet.util.numerals import is_number
from swarmlet.util.unusable import UnusableTemplate

#: Docker's defaults of the driver local: bytes of a file, files.
LOCAL_FILE_BYTES, LOCAL_FILES = 20 << 20, 5
ROTATION = ("max-size", "max-file", "compress")
ATTRIBUTES = ("tag", "labels", "labels-regex", "env", "env-regex")
#: Of the copy that `logs` reads where a driver sends the log elsewhere; every driver takes them.
CACHE = tuple(f"cache-{name}" for name in ("disabled", *ROTATION))
DELIVERY = ("mode", "max-buffer-size", *CACHE)
#: A container never waits for its server, which is asked again each second.
FLUENTD_TIMEOUT = tuple(
    f"fluentd-{name}"
    for name in (
        "async",
        "async-connect",
        "async-reconnect-interval",
        "buffer-limit",
        "retry-wait",
        "max-retries",
        "read-timeout",
        "write-timeout",
    )
)
#: What they are to the runtime (runtime/logs/tls.py).
SYSLOG_TLS: Mapping[str, str] = {
    "syslog-tls-ca-cert": "ca",
    "syslog-tls-cert": "certificate",
    "syslog-tls-key": "key",
    "syslog-tls-skip-verify": "unverified",
}
#: Log driver -> its options.
LOG_OPTIONS: Mapping[str, tuple[str, ...]] = {
    "json-file": (*ROTATION, *ATTRIBUTES, *DELIVERY),
    "local": (*ROTATION, *DELIVERY),
    "journald": (*ATTRIBUTES, *DELIVERY),
    "syslog": (
        "syslog-address",
        "syslog-facility",
        "syslog-format",
        *SYSLOG_TLS,
        *ATTRIBUTES,
        *DELIVERY,
    ),
    "gelf": (
        "gelf-address",
        "gelf-compression-type",  # what is sent is so short that it is not compressed
        "gelf-compression-level",
        "gelf-tcp-max-reconnect",  # a server that is away is asked again each second
        "gelf-tcp-reconnect-delay",
        *ATTRIBUTES,
        *DELIVERY,
    ),
    "fluentd": (
        "fluentd-address",
        "fluentd-sub-second-precision",
        "fluentd-request-ack",
        *FLUENTD_TIMEOUT,
        *ATTRIBUTES,
        *DELIVERY,
    ),
    "none": (),
}
#: Of syslog(3), in the order of their numbers; from 16 on local0 to local7.
_FACILITIES = "kern user mail daemon auth syslog lpr news uucp cron authpriv ftp"
FACILITIES = _FACILITIES.split()
#: Docker's syslog-format -> what the runtime calls it
SYSLOG_FORMATS: Mapping[str, Literal["unix", "rfc3164", "rfc5424", "rfc5424micro"]] = {
    "": "unix",
    "rfc3164": "rfc3164",
    "rfc5424": "rfc5424",
    "rfc5424micro": "rfc5424micro",
}
SYSLOG_SOCKET = "/dev/log"
#: Option -> the schemes of its address
SCHEMES = {
    "syslog-address": ("udp", "tcp", "tcp+tls"),
    "gelf-address": ("udp", "tcp"),
    "fluentd-address": ("tcp", "tls"),
}
#: Those that are TCP with TLS.
SECURE = ("tcp+tls", "tls")
MODES = ("blocking", "non-blocking")
#: Characters of the command in each GELF message: it may be a whole script.
COMMAND_LENGTH_MAX = 1024

_HOST_PORT = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\])(?::(\d{1,5}))?", re.ASCII)


def tag_words(
    *,
    id_: str,
    name: str,
    image: str,
    image_id: str,
    host: str,
    argv: Sequence[str] = (),
    created_at: float = 0.0,
) -> dict[str, str]:
    """What the placeholders of a tag mean for one container."""
    digest = image_id.removeprefix("sha256:")
    return {
        "ID": id_[:12],
        "FullID": id_,
        "Name": name,
        "ImageName": image,
        "ImageID": digest[:12],
        "ImageFullID": image_id,
        "DaemonName": "docker",  # rules of syslog servers look for this word
        # Docker's manual leaves these out, but a tag has all of its logger.Info.
        "Hostname": host,
        "Command": " ".join(argv),
        "ContainerCreated": timestamp(created_at) if created_at else "",  # not known of a task
        "ContainerID": id_,
        "ContainerName": f"/{name}",
        "ContainerImageID": image_id,
        "ContainerImageName": image,
    }


def log_config(
    driver: str,
    given: Mapping[str, str],
    words: Mapping[str, str] = {},
    *,
    labels: Mapping[str, str] = {},
    env: Sequence[str] = (),
) -> runtime.LogConfig:
    """Return the log of a container; *words* are what a tag may name, *labels* and *env* what the
    options of these names choose from. Raises UnusableTemplate."""
    driver, words = driver or "json-file", words or defaultdict(str)
    if driver not in LOG_OPTIONS:
        raise UnusableTemplate(
            f"log driver {driver!r} is not supported; there are {', '.join(LOG_OPTIONS)}"
        )
    if driver == "none":  # with any options, as with Docker: files keep those of the driver before
        return runtime.LogConfig(driver="none")
    known = LOG_OPTIONS[driver]
    if unknown := set(given) - set(known):
        text = f"log driver {driver} has {', '.join(known)}"
        raise UnusableTemplate(f"log option {min(unknown)!r} is not known; {text}")
    attributes = {**_chosen(given, "labels", labels), **_chosen(given, "env", _named_env(env))}
    more = {
        "ContainerLabels": dict(labels),
        "ContainerEnv": list(env),
        "ExtraAttributes": lambda _: attributes,
    }
    tag = expand(
        given.get("tag", ""),
        {**words, **more},
        "log option tag",
        functions=TAG_FUNCTIONS,
        is_secret=True,
    )
    _check_delivery(given)
    match driver:
        case "journald":
            return runtime.LogConfig(driver="journald", tag=tag, attributes=attributes)
        case "local" | "syslog" | "gelf" | "fluentd":
            made = runtime.LogConfig(
                driver="local",
                file_bytes_max=LOCAL_FILE_BYTES,
                files_max=LOCAL_FILES,
                attributes=attributes,
                server=_server(driver, given, tag or words["ID"], words, attributes),
            )
        case _:
            attributes |= {"tag": tag} if tag else {}
            made = runtime.LogConfig(attributes=attributes)
    prefix = "" if made.server is None else "cache-"
    given = {option: text for option, text in given.items() if text or option not in CACHE}
    made = replace(
        made,
        file_bytes_max=_file_bytes(given, f"{prefix}max-size") or made.file_bytes_max,
        files_max=_file_count(given, f"{prefix}max-file") or made.files_max,
        compress=_is_true(given, f"{prefix}compress", True),
    )
    if made.server is not None:
        made = replace(made, server=_with_timeout(made.server, given))
    if made.server is not None and _is_true(given, "cache-disabled", False):
        return replace(made, driver="none")
    return made


def _server(
    driver: str,
    given: Mapping[str, str],
    tag: str,
    words: Mapping[str, str],
    attributes: Mapping[str, str],
) -> runtime.LogServer | None:
    """The server that gets a copy of the log. Raises UnusableTemplate."""
    host = words["Hostname"]
    facts = {
        "container_id": words["FullID"],
        "container_name": words["Name"],
        "image_id": words["ImageFullID"],
        "image_name": words["ImageName"],
        "command": words["Command"][:COMMAND_LENGTH_MAX],
        "tag": tag,
    }
    if created := words["ContainerCreated"]:
        facts["created"] = created
    match driver:
        case "syslog":
            form = given.get("syslog-format", "")
            if form not in SYSLOG_FORMATS:
                known = ", ".join(filter(None, SYSLOG_FORMATS))
                raise UnusableTemplate(f"log option syslog-format: is not {known}")
            address = given.get("syslog-address") or SYSLOG_SOCKET
            return runtime.LogServer(
                address=_address(address, "syslog-address", 514),
                tls=_tls(given, address),
                form=SYSLOG_FORMATS[form],
                facility=_facility(given.get("syslog-facility") or "daemon"),
                host=host,
                tag=tag,
            )
        case "gelf":
            return runtime.LogServer(
                address=_address(given.get("gelf-address", ""), "gelf-address", 12201),
                form="gelf",
                host=host,
                fields={**facts, **attributes},
            )
        case "fluentd":
            precise = _is_true(given, "fluentd-sub-second-precision", False)
            own = {"container_id": words["FullID"], "container_name": f"/{words['Name']}"}
            address = given.get("fluentd-address") or "localhost"
            return runtime.LogServer(
                address=_address(address, "fluentd-address", 24224),
                tls=_tls(given, address),
                form="fluentd-nanoseconds" if precise else "fluentd",
                tag=tag,
                fields={**own, **attributes},
                confirms=_is_true(given, "fluentd-request-ack", False),
            )
    return None


def _with_timeout(server: runtime.LogServer, given: Mapping[str, str]) -> runtime.LogServer:
    asked = given.get("max-buffer-size")
    return replace(
        server,
        is_optional=any(given.get(f"fluentd-{name}") in YES for name in ("async", "async-connect")),
        waiting_bytes=_bytes(asked, "max-buffer-size") if asked else 0,
    )


def _tls(given: Mapping[str, str], address: str) -> dict[str, str]:
    """How the connection to *address* is secured; {} if it is not. Raises UnusableTemplate."""
    scheme, _, rest = address.partition("://")
    place = _place(rest)
    if scheme not in SECURE or place is None:
        return {}
    found = {name: given[option] for option, name in SYSLOG_TLS.items() if given.get(option)}
    if not _is_true(given, "syslog-tls-skip-verify", False):
        found.pop("unverified", None)
    return {"name": place[1].strip("[]"), **found}


def _address(text: str, option: str, usual: int) -> str:
    """`udp://HOST[:PORT]` with its port, or the path of a socket. Raises UnusableTemplate."""
    if text == SYSLOG_SOCKET:
        return text
    scheme, separator, rest = text.rpartition("://")
    if scheme in ("unix", "unixgram") and rest.startswith("/") and option != "gelf-address":
        return rest
    schemes = SCHEMES[option]
    if not separator and option == "fluentd-address":
        scheme = "tcp"
    found = _place(rest)
    if scheme not in schemes or found is None or int(found[2] or 1) not in range(1, 65536):
        forms = " or ".join(f"{scheme}://HOST:{usual}" for scheme in schemes)
        raise UnusableTemplate(f"log option {option}: this address is not supported; write {forms}")
    return f"{'tcp' if scheme in SECURE else scheme}://{found[1]}:{found[2] or usual}"


def _place(text: str) -> re.Match[str] | None:
    """The host and the port of `HOST[:PORT]`. A port alone is of this host, as in Go."""
    return _HOST_PORT.fullmatch(f"localhost{text}" if text.startswith(":") else text)


def _facility(text: str) -> int:
    """The number of one of syslog's facilities, by name or number. Raises UnusableTemplate."""
    named = {name: number for number, name in enumerate(FACILITIES)}
    named |= {f"local{number}": 16 + number for number in range(8)}
    known = {**named, **{str(number): number for number in range(24)}}
    if text not in known:
        raise UnusableTemplate("log option syslog-facility: is not known")
    return known[text]


def _is_true(given: Mapping[str, str], option: str, usual: bool) -> bool:
    text = given.get(option, str(usual))
    if text not in (*YES, *NO):
        raise UnusableTemplate(f"log option {option}: is not true or false")
    return text in YES


def _named_env(env: Iterable[str]) -> dict[str, str]:
    return {name: value for name, _, value in (entry.partition("=") for entry in env)}


def _chosen(given: Mapping[str, str], option: str, there: Mapping[str, str]) -> dict[str, str]:
    """What `--log-opt labels=a,b` and `labels-regex` name of *there*. Raises UnusableTemplate."""
    names = set(given.get(option, "").split(","))
    if pattern := given.get(f"{option}-regex", ""):
        try:
            names |= matching(pattern, there)
        except BadExpression as exc:
            raise UnusableTemplate(f"log option {option}-regex: it {exc}") from None
    return {name: value for name, value in there.items() if name in names}


def _check_delivery(given: Mapping[str, str]) -> None:
    mode = given.get("mode", "")
    if mode not in ("", *MODES):
        raise UnusableTemplate(f"log option mode: is not {' or '.join(MODES)}")
    if size := given.get("max-buffer-size", ""):
        if mode != "non-blocking":
            raise UnusableTemplate("log option max-buffer-size: goes with mode=non-blocking only")
        _bytes(size, "max-buffer-size")


def _bytes(text: str, option: str) -> int:
    try:
        return parse_size(text)
    except ValueError as refused:
        raise UnusableTemplate(f"log option {option}: {refused}") from None


def _file_bytes(given: Mapping[str, str], option: str) -> int:
    """0 if nothing was said."""
    if not (text := given.get(option)):
        return 0
    size = _bytes(text, option)
    if size <= 0:
        raise UnusableTemplate(f"log option {option}: {text!r} is too little; the least is 4k")
    return max(size, LOG_BYTES_MIN)  # Docker takes any size


def _file_count(given: Mapping[str, str], option: str) -> int:
    """0 if nothing was said."""
    text = given.get(option, "")
    if text and not (is_number(text) and 1 <= int(text) <= ROTATED_MAX):
        reason = f"is not a number from 1 to {ROTATED_MAX}"
        raise UnusableTemplate(f"log option {option}: {text[:40]!r} {reason}")
    return int(text or 0)
