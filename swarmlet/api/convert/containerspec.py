"""ContainerSpec and SecurityOpt: Docker's JSON to a ContainerTemplate and back.

Pure. What reads and what writes stand side by side, field by field in the same order.
"""

from __future__ import annotations

import base64
import json
from dataclasses import replace
from typing import Any

from swarmlet.agent.taskconfig import point_of
from swarmlet.api.convert.mounts import read_point, write_mount
from swarmlet.api.convert.options import read_options, write_options
from swarmlet.docker.times import nanoseconds
from swarmlet.docker.units import NO, YES
from swarmlet.engine.records import ContainerConfig, MountKind
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields, without_empty
from swarmlet.model import (
    ContainerTemplate,
    FileReference,
    Healthcheck,
    Mount,
    MountType,
)
from swarmlet.model.validation import check_landlock
from swarmlet.runtime.defaults import APPARMOR_PROFILE
from swarmlet.runtime.seccompprofile import read_profile
from swarmlet.runtime.validation import ID_MAX
from swarmlet.util.numerals import is_number

# HostConfig.SecurityOpt: how a container is confined beyond what all are.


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


#: Docker's default for StopGracePeriod, which its client leaves out.
STOP_GRACE_DEFAULT = 10.0
#: Docker's least for each duration of a health check.
HEALTH_SECONDS_MIN = 0.001
PULL_POLICIES = ("", "always", "missing", "never")


def read_container(fields: Fields) -> ContainerTemplate:
    container = ContainerTemplate(
        image=fields.text("Image"),
        command=fields.texts("Command"),
        args=fields.texts("Args"),
        env=fields.texts("Env"),
        **read_options(fields, "service"),
        mounts=tuple(_read_mount(mount) for mount in fields.children("Mounts")),
        stop_grace=fields.seconds("StopGracePeriod", STOP_GRACE_DEFAULT),
        healthcheck=read_healthcheck(fields.child("Healthcheck")),
        hosts=fields.texts("Hosts"),
        **_read_dns(fields.child("DNSConfig")),
        **_read_privileges(fields.child("Privileges")),
        secrets=tuple(_read_reference(f, "Secret") for f in fields.children("Secrets")),
        configs=tuple(_read_reference(f, "Config") for f in fields.children("Configs")),
    )
    isolation = fields.text("Isolation")
    if isolation.lower() not in ("", "default"):
        raise SpecError(fields.at("Isolation"), f"{isolation!r} exists on Windows only")
    return container


def write_container(container: ContainerTemplate) -> dict[str, Any]:
    dns = {
        "Nameservers": list(container.dns_servers),
        **write_options(container, "service", "DNSConfig"),
    }
    shown = {
        "Image": container.image,
        **write_options(container, "service"),
        "Command": list(container.command),
        "Args": list(container.args),
        "Env": list(container.env),
        "Mounts": [write_mount(point_of(mount)) for mount in container.mounts],
        "Hosts": list(container.hosts),
        "DNSConfig": without_empty(dns),
        "Secrets": [_write_reference(reference, "Secret") for reference in container.secrets],
        "Configs": [_write_reference(reference, "Config") for reference in container.configs],
    }
    # Docker's client always gives the last two, and shows them.
    always = {"Image": container.image, "Init": container.init, "DNSConfig": shown["DNSConfig"]}
    document = without_empty(shown) | always
    document["StopGracePeriod"] = nanoseconds(container.stop_grace)
    if container.healthcheck is not None:
        document["Healthcheck"] = write_healthcheck(container.healthcheck)
    privileges: dict[str, Any] = {}
    if container.seccomp:
        privileges["Seccomp"] = _write_seccomp(container.seccomp)
    if container.apparmor == UNCONFINED:
        privileges["AppArmor"] = {"Mode": "disabled"}
    if privileges or not container.no_new_privileges:
        # Always said: Docker's client writes false where it was shown nothing.
        privileges["NoNewPrivileges"] = container.no_new_privileges
        document["Privileges"] = privileges
    document["Isolation"] = "default"
    return document


def _read_reference(fields: Fields, kind: str) -> FileReference:
    fields.refuse("Runtime", "a config is a file here; give File")
    file = fields.child("File")
    id_, name = fields.text(f"{kind}ID"), fields.text(f"{kind}Name")
    if file is None or not id_:
        raise SpecError(fields.path, f"needs {kind}ID and File")
    reference = FileReference(
        id=id_,
        name=name or id_,
        target=file.text("Name") or name,
        uid=_number(file, "UID"),
        gid=_number(file, "GID"),
        mode=file.integer("Mode", 0o444, least=0),
    )
    return reference


def _number(fields: Fields, name: str) -> int:
    """A user or group, which the API writes as text."""
    text = fields.text(name) or "0"
    if not is_number(text) or int(text) > ID_MAX:
        raise SpecError(fields.at(name), f"{text[:40]!r} is not the number of a user or group")
    return int(text)


def _write_reference(reference: FileReference, kind: str) -> dict[str, Any]:
    return {
        "File": {
            "Name": reference.target,
            "UID": str(reference.uid),
            "GID": str(reference.gid),
            "Mode": reference.mode,
        },
        f"{kind}ID": reference.id,
        f"{kind}Name": reference.name,
    }


def _read_mount(fields: Fields) -> Mount:
    point = read_point(fields, MountType.BIND)
    if point.kind is MountKind.IMAGE:
        reason = "is not supported for services; there are bind, volume and tmpfs"
        raise SpecError(fields.at("Type"), f"{point.kind.value!r} {reason}")
    return Mount(
        type=MountType(point.kind),
        target=point.target,
        source=point.source,
        read_only=point.read_only,
        propagation=point.propagation,
        tmpfs_bytes=point.size_bytes,
        tmpfs_mode=point.mode,
        no_copy=point.no_copy,
        labels=point.labels,
        driver=point.driver,
        driver_options=point.volume_options,
        subpath=point.subpath,
        options=point.options,
        recursive=point.recursive,
        writable_below=point.writable_below,
        make_source=point.make_source,
    )


def read_healthcheck(fields: Fields | None) -> Healthcheck | None:
    if fields is None:
        return None
    healthcheck = Healthcheck(
        test=fields.texts("Test"),
        interval=_health_seconds(fields, "Interval"),
        timeout=_health_seconds(fields, "Timeout"),
        retries=fields.integer("Retries", least=0),
        start_period=_health_seconds(fields, "StartPeriod"),
        start_interval=_health_seconds(fields, "StartInterval"),
    )
    return healthcheck


def _health_seconds(fields: Fields, name: str) -> float:
    """0: as the image says, or the default."""
    seconds = fields.seconds(name)
    if 0 < seconds < HEALTH_SECONDS_MIN:
        raise SpecError(fields.at(name), "cannot be less than 1ms")
    return seconds


def write_healthcheck(check: Healthcheck) -> dict[str, Any]:
    return without_empty(
        {
            "Test": list(check.test),
            "Interval": nanoseconds(check.interval),
            "Timeout": nanoseconds(check.timeout),
            "Retries": check.retries,
            "StartPeriod": nanoseconds(check.start_period),
            "StartInterval": nanoseconds(check.start_interval),
        }
    )


def _read_dns(fields: Fields | None) -> dict[str, Any]:
    if fields is None:
        return {}
    return {
        "dns_servers": fields.texts("Nameservers"),
        **read_options(fields, "service", "DNSConfig"),
    }


def _read_privileges(fields: Fields | None) -> dict[str, Any]:
    """Return what a ContainerTemplate has of it."""
    if fields is None:
        return {}
    profile = ""
    fields.refuse("CredentialSpec", "exists on Windows only")
    fields.ignore("SELinuxContext")  # as a dockerd that was started without --selinux-enabled
    no_new_privileges = fields.flag("NoNewPrivileges", True)
    if (apparmor := fields.child("AppArmor")) is not None:
        mode = apparmor.text("Mode", "default")
        if mode not in ("default", "disabled"):
            raise SpecError(apparmor.at("Mode"), f"{mode!r} is neither default nor disabled")
        profile = UNCONFINED if mode == "disabled" else ""
    seccomp = fields.child("Seccomp")
    return {
        "apparmor": profile,
        "seccomp": "" if seccomp is None else _read_seccomp(seccomp),
        "no_new_privileges": no_new_privileges,
    }


def _read_seccomp(fields: Fields) -> str:
    mode = fields.text("Mode", "default")
    profile = fields.blob("Profile")
    if mode == "custom":
        if not profile:
            raise SpecError(fields.at("Profile"), "is missing: the mode custom needs one")
        return read_seccomp(profile.decode(errors="replace"), fields.at("Profile"))
    if profile:
        raise SpecError(fields.at("Profile"), "goes with the mode custom only")
    if mode not in ("default", UNCONFINED):
        raise SpecError(fields.at("Mode"), f"{mode!r} is not default, unconfined or custom")
    return UNCONFINED if mode == UNCONFINED else ""


def _write_seccomp(seccomp: str) -> dict[str, str]:
    if seccomp == UNCONFINED:
        return {"Mode": UNCONFINED}
    return {"Mode": "custom", "Profile": base64.b64encode(seccomp.encode()).decode()}


def read_pull_policy(fields: Fields) -> str:
    """Of Spec.Swarmlet, for Docker has none."""
    policy = fields.text("PullPolicy")
    if policy not in PULL_POLICIES:
        known = ", ".join(filter(None, PULL_POLICIES))
        raise SpecError(fields.at("PullPolicy"), f"{policy[:40]!r} is not one of {known}")
    return policy


def write_profile(container: ContainerTemplate) -> str:
    """A profile by its name; that there is to be none Docker can say itself."""
    return "" if container.apparmor == UNCONFINED else container.apparmor
