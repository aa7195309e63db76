"""Translates the `build` sections of a Compose file to options of `swarmlet build`, in order.

Pure but for the files that the project's sources read.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmlet.stack.compose.contents import content_of, with_values
from swarmlet.stack.compose.environment import Sources
from swarmlet.stack.compose.loader import Project
from swarmlet.stack.compose.order import in_order
from swarmlet.stack.compose.services import asks_for_the_usual
from swarmlet.stack.document import Spot, names_text, text_of
from swarmlet.stack.labels import is_external, scoped, tagged
from swarmlet.stack.sidecars import SERVICE

Document = dict[str, Any]
IMAGE_CONTEXT = "docker-image://"


def write_builds(stack: str, project: Project, root: Spot) -> dict[str, Document]:
    """The builds by the names of their services, each after those whose images it may start from.

    These are the services that it has as `service:NAME` in `additional_contexts`, even if they are
    of another profile, and those in its `depends_on`.
    """
    services = root.at("services")
    spots = dict(Spot(project.inactive, root.findings, services.path, services.place).entries())
    spots |= services.entries()

    def image_of(name: str) -> str:
        return tagged(spots[name].at("image").text() or scoped(stack, name))

    builds: dict[str, Document] = {}
    bases: dict[str, list[str]] = {name: [] for name in services.value or ()}
    queue = list(bases)
    for name in queue:  # it grows
        if not spots[name].at("build"):
            continue
        contexts = {}
        for key, one in spots[name].at("build", "additional_contexts").entries():
            contexts[key] = one.text()
            if not one.text().startswith(SERVICE):
                continue
            if (base := one.text().removeprefix(SERVICE)) not in spots:
                one.refuse(f"there is no service {base!r}; there are {names_text(spots)}")
                continue
            contexts[key] = IMAGE_CONTEXT + image_of(base)
            bases[name].append(base)
            if base not in bases:
                bases[base] = []
                queue.append(base)
        builds[name] = _build(spots[name], image_of(name), contexts, project.sources, root)
        if any(spots[base].at("build") for base in bases[name]) and builds[name]["pull"]:
            builds[name]["pull"] = False
            text = (
                "is left out: it would replace the image of the service that this one starts from"
            )
            spots[name].at("build", "pull").remark(text)
    return {scoped(stack, name): builds[name] for name in _ordered(bases, spots) if name in builds}


def _ordered(bases: Mapping[str, list[str]], spots: Mapping[str, Spot]) -> list[str]:
    both = {
        name: [*own, *(one for one in spots[name].at("depends_on").value or () if one in bases)]
        for name, own in bases.items()
    }
    with suppress(ValueError):  # a service may well wait for one that is built from its image
        return in_order(both)
    try:
        return in_order(bases)
    except ValueError as exc:
        contexts = spots[str(exc)].at("build", "additional_contexts")
        contexts.refuse("names services that are built from each other in a circle")
        return list(bases)


def _build(
    spot: Spot, image: str, contexts: Mapping[str, str], sources: Sources, root: Spot
) -> Document:
    """The options of `swarmlet build`."""
    build = spot.at("build")
    advice = {
        "isolation": "exists on Windows only",
        "privileged": "write RUN --security=insecure for the step that needs it",
        "entitlements": "write `swarmlet build --allow` yourself for such an image",
    }
    for key, text in advice.items():
        asked = build.at(key)
        if asked and asked.value is not False and not asks_for_the_usual(key, asked.value):
            asked.refuse(text)
    arguments = with_values(build.at("args"), sources)
    context, dockerfile = build.at("context").text(), build.at("dockerfile").text()
    if dockerfile and context.startswith("/"):  # of a URL it is a path in the repository
        dockerfile = posixpath.join(context, dockerfile)
    return {
        "context": context,
        "dockerfile": dockerfile,
        "inline": build.at("dockerfile_inline").text(),
        "names": [image, *build.at("tags").texts()],
        "target": build.at("target").text(),
        "arguments": [f"{key}={value}" for key, value in arguments.items() if value is not None],
        "labels": [f"{key}={value}" for key, value in build.at("labels").pairs().items()],
        "hosts": build.at("extra_hosts").texts(),
        "network": build.at("network").text(),
        "shm_size": build.at("shm_size").text(),
        "no_cache": build.at("no_cache").flag(),
        "stages": build.at("no_cache_filter").texts(),
        "pull": build.at("pull").flag(),
        "platforms": build.at("platforms").texts(),
        "contexts": [f"{k}={v}" for k, v in contexts.items()],
        "caches": build.at("cache_from").texts(),
        "targets": build.at("cache_to").texts(),
        "stack_secrets": dict(_build_secret(s, root, sources) for s in build.at("secrets").each()),
        "agents": [text_of(one) for one in build.at("ssh").texts()],
    }


def _build_secret(one: Spot, root: Spot, sources: Sources) -> tuple[str, str]:
    """Its id in the Dockerfile, and its content in base 64."""
    source = one.at("source").text()
    defined, content = root.at("secrets").at(source), ""
    if not defined.is_given:
        one.refuse(f"the secret {source} is not defined below `secrets:`")
    elif is_external(defined):
        one.refuse(f"a build cannot read the swarm's secret {source}; give it a file or variable")
    else:
        content = content_of(defined, sources)
    return one.at("target").text(source), content
