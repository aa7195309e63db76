"""HostConfig.SecurityOpt: how a container is confined beyond what all are. Pure."""

from __future__ import annotations

import json
from dataclasses import replace

from swarmlet.docker.switches import NO, YES
from swarmlet.engine.records import ContainerConfig
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model.validation import check_landlock
from swarmlet.runtime.defaults import APPARMOR_PROFILE
from swarmlet.runtime.seccompprofile import read_profile

UNCONFINED = "unconfined"
#: Docker's name for its own, and ours.
DEFAULT_PROFILES = ("", "docker-default", APPARMOR_PROFILE)
#: What a label of SELinux may begin with.
LABELS = ("disable", "nested", "user", "role", "type", "level", "filetype")


def read_security(config: ContainerConfig, host: Fields) -> ContainerConfig:
    if texts := host.texts("SecurityOpt"):
        config = replace(config, as_written={**config.as_written, "SecurityOpt": json.dumps(texts)})
    for index, text in enumerate(texts):
        path = f"{host.at('SecurityOpt')}[{index}]"
        name, separator, value = text.partition("=")
        if not separator:
            name, _, value = text.partition(":")
        match name, value:
            case "no-new-privileges", _ if value in ("", *YES, *NO):
                config = replace(config, no_new_privileges=value not in NO)
            case "writable-cgroups", _ if value in ("", *YES, *NO):
                config = replace(config, writable_cgroups=value not in NO)
            case "seccomp", _:
                config = replace(config, seccomp=_seccomp(value, path, config.privileged))
            case "apparmor", _:
                config = replace(config, apparmor=_apparmor(value, config.privileged))
            case "landlock", _:
                config = replace(config, landlock=_landlock(value, path))
            case "label", _ if value.partition(":")[0] in LABELS:
                pass  # as with a dockerd that was started without --selinux-enabled
            case "disable", "":
                pass  # short for label=disable
            case "systempaths", "unconfined":
                config = replace(config, masked_paths=(), readonly_paths=())
            case _:
                raise SpecError(
                    path,
                    f"{text[:60]!r} is not supported; there are no-new-privileges, "
                    "seccomp=PROFILE, apparmor=PROFILE, landlock=RULES, writable-cgroups and "
                    "systempaths=unconfined",
                )
    return config


def _apparmor(value: str, privileged: bool) -> str:
    """The usual profile is noted only for a privileged container, which else has none."""
    if value in DEFAULT_PROFILES:
        return APPARMOR_PROFILE if value and privileged else ""
    return value


def _seccomp(value: str, path: str, privileged: bool) -> str:
    """As _apparmor()."""
    if value in ("", "builtin", "default"):
        return "default" if value and privileged else ""
    return value if value == UNCONFINED else read_seccomp(value, path)


def read_seccomp(profile: str, path: str) -> str:
    """Return *profile* if the runtime can make a filter of it. Raises SpecError."""
    try:
        read_profile(profile, path)
    except SpecError as refused:
        where, _, reason = str(refused).partition(": ")
        raise SpecError(where, reason) from None
    return profile


def _landlock(value: str, path: str) -> tuple[str, ...]:
    """`ro:/usr,ro:/etc,rw:/tmp`: nothing else can be opened."""
    rules = tuple(value.split(","))
    for rule in rules:
        check_landlock(rule, path)
    return rules
