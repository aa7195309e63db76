"""What is asked of a build: `POST /build` in Docker's query, `POST /swarmlet/build` in a document.

Pure. Docker's query becomes our document, so each thing is read in one place.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
from collections.abc import Mapping
from typing import Any

from swarmlet.api.convert.create import check_ulimits, read_extra_hosts, read_group
from swarmlet.api.convert.limits import read_first_limits
from swarmlet.api.convert.options import ULIMITS
from swarmlet.build.errors import DOCKERFILE, BuildError
from swarmlet.build.request import BuildRequest, CachePlace, read_cache_place
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import ApiError, Query
from swarmlet.images.catalog import read_new_name
from swarmlet.images.errors import BadReference
from swarmlet.images.manifest import Platform, read_platforms
from swarmlet.images.reference import Reference

#: The numbers in Docker's query, and their names in a HostConfig.
NUMBERS = {
    "memory": "Memory",
    "memswap": "MemorySwap",
    "cpushares": "CpuShares",
    "cpuperiod": "CpuPeriod",
    "cpuquota": "CpuQuota",
    "shmsize": "ShmSize",
}
#: What Docker's builder has and ours has not, and what to do.
REFUSED = {
    "squash": "layers are not squashed; use a last stage with FROM scratch",
    "securityopt": "not supported; steps are confined as the containers of `run`",
}
NOT_CLASSIC = {"outputs": "the classic builder makes images alone; use `swarmlet build --output`"}
#: The remotes by which BuildKit's clients say that the context comes over their session, or in a
#: request of its own.
IN_SESSION, IN_UPLOAD = "client-session", "upload-request"
#: What docker's client puts a Dockerfile into the context as that is not from there.
STRAY = re.compile(r"\.dockerfile\.[0-9a-f]{20}")
#: Secrets of one build.
SECRET_BYTES_MAX = 500 * 1024


def read_build(document: Any, host: Platform) -> BuildRequest:
    """Return what *document* asks for on the *host*. Raises SpecError."""
    fields = Fields(document)
    try:
        platforms = read_platforms(fields.text("Platform"), host)
    except ValueError as error:
        raise SpecError("Platform", str(error)) from None
    text = fields.blob("Text") if fields.has("Text") else None
    secrets = fields.child("Secrets") or Fields({}, "Secrets")
    request = BuildRequest(
        dockerfile=fields.text("Dockerfile") or DOCKERFILE,
        text=text,
        shown_as=fields.text("ShownAs"),
        names=tuple(_read_name(name, fields.at("Names")) for name in fields.texts("Names")),
        staged=fields.text("Context"),
        remote=fields.text("Remote"),
        question=fields.text("Question"),
        target=fields.text("Target"),
        arguments=fields.text_map("BuildArgs"),
        labels=fields.text_map("Labels"),
        no_cache=fields.flag("NoCache"),
        no_cache_of=fields.texts("NoCacheFilter"),
        pull=fields.flag("Pull"),
        platforms=platforms,
        contexts=fields.text_map("Contexts"),
        cache_from=_read_caches(fields, "CacheFrom", writes=False),
        cache_to=_read_caches(fields, "CacheTo", writes=True),
        network=fields.text("NetworkMode") or "default",
        hosts=read_extra_hosts(fields),
        shm_bytes=fields.integer("ShmSize", least=0),
        ulimits=ULIMITS.read(fields, "Ulimits"),
        limits=read_first_limits(fields),
        cgroup_parent=read_group(fields),
        secrets={name: secrets.blob(name) for name in secrets.names()},
        agents=fields.text_map("SSH"),
        allowed=fields.texts("Allow"),
        logins=fields.text_map("Logins"),
    )
    check_ulimits(request.ulimits, fields.at("Ulimits"))
    for name, content in request.secrets.items():
        if len(content) > SECRET_BYTES_MAX:
            raise SpecError(f"Secrets.{name}", f"is longer than {SECRET_BYTES_MAX >> 10} KiB")
    fields.done()
    return request


def _read_caches(fields: Fields, name: str, *, writes: bool) -> tuple[CachePlace, ...]:
    places = []
    for item in fields.children(name):
        options = {key: item.text(key) for key in item.names()}
        try:
            places.append(read_cache_place(options, writes=writes))
        except BuildError as error:
            raise SpecError(fields.at(name), str(error)) from None
    return tuple(places)


def _read_name(text: str, path: str) -> Reference:
    try:
        return read_new_name(text)
    except BadReference as error:
        raise SpecError(path, str(error)) from None


def from_query(query: Query, logins: Mapping[str, str]) -> dict[str, Any]:
    """Return the document of what Docker's *query* asks for. Raises ApiError."""
    for name, reason in (REFUSED | ({} if is_for_buildkit(query) else NOT_CLASSIC)).items():
        if query.flag(name) and query.text(name) not in ("null", "[]"):
            raise ApiError(400, f"{name}: {reason}")
    name, remote = query.text("dockerfile"), query.text("remote")
    document: dict[str, Any] = {
        "Dockerfile": name,
        "ShownAs": DOCKERFILE if STRAY.fullmatch(name) else "",
        "Names": [name for name in query.all("t") if name],
        "Remote": "" if is_for_buildkit(query) and remote in (IN_SESSION, IN_UPLOAD) else remote,
        "Target": query.text("target"),
        "BuildArgs": {k: v for k, v in _json(query, "buildargs", {}).items() if v is not None},
        "Labels": _json(query, "labels", {}),
        "NoCache": query.flag("nocache"),
        "Pull": query.flag("pull"),
        "CacheFrom": [{"ref": name} for name in _json(query, "cachefrom", []) if name],
        "NetworkMode": query.text("networkmode"),
        "ExtraHosts": [host for host in query.all("extrahosts") if host],
        "Ulimits": _json(query, "ulimits", []),
        "CgroupParent": query.text("cgroupparent"),
        "CpusetCpus": query.text("cpusetcpus"),
        "CpusetMems": query.text("cpusetmems"),
        "Platform": query.text("platform"),
        "Logins": dict(logins),
    }
    return document | {name: query.number(key, 0) for key, name in NUMBERS.items()}


def is_for_buildkit(query: Query) -> bool:
    return query.text("version") == "2"


def read_outputs(query: Query) -> list[tuple[str, dict[str, str]]]:
    """Return the type and the attributes of each of BuildKit's outputs. Raises SpecError."""
    asked = Fields({"outputs": _json(query, "outputs", [])}).children("outputs")
    outputs = [(one.text("Type"), dict(one.text_map("Attrs"))) for one in asked]
    tags = {"name": ",".join(names)} if (names := list(filter(None, query.all("t")))) else {}
    return [
        ("" if kind == "cacheonly" else kind, attributes | tags)
        for kind, attributes in outputs or [("moby", {})]
    ]


def _json(query: Query, name: str, empty: Any) -> Any:
    try:
        value = parse_json(query.text(name) or "null") or empty
    except ValueError:
        raise ApiError(400, f"{name}: is not JSON") from None
    if not isinstance(value, type(empty)):
        raise ApiError(400, f"{name}: must be {'a list' if empty == [] else 'an object'}")
    return value


def read_logins(header: str) -> dict[str, str]:
    """Return what X-Registry-Config holds: each registry's login as in X-Registry-Auth."""
    if header == "null":
        return {}
    try:
        found = parse_json(base64.urlsafe_b64decode(header + "=" * (-len(header) % 4)) or b"{}")
        return {
            str(address): base64.urlsafe_b64encode(json.dumps(login).encode()).decode()
            for address, login in (found or {}).items()
        }
    except binascii.Error, ValueError, AttributeError, RecursionError:
        raise ApiError(400, "X-Registry-Config cannot be read") from None
