"""Generated pairs and triples of Compose files merge to what `docker compose config` prints.

Each service of the files is one sample, so a single run of Compose judges dozens of them.
SWARMLET_COMPOSE names another Compose program than the one that scripts/test unpacks.
"""

from __future__ import annotations

import os
import random
import subprocess
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from swarmlet.stack.plan import differences
from tests.seeds import IS_LONG, fresh
from tests.stack.reading import read
from tests.stack.test_same_as_compose import COMPOSE, compared

PROGRAM = Path(os.environ.get("SWARMLET_COMPOSE") or COMPOSE)
pytestmark = pytest.mark.skipif(not PROGRAM.exists(), reason="scripts/test unpacks Compose")
SERVICES = 25

#: For each key, the values that it may have. `#` is a digit, so that some entries collide. The keys
#: of a dictionary are chosen and tagged as those of a service are.
FIELDS: dict[str, Any] = {
    "user": ["u#", "'#'"],
    "read_only": ["true", "false"],
    "command": ["run #", "[run, '#']", "[]", "null"],
    "entrypoint": ["start #", "[start, '#']", "[]", "''", "null"],
    "environment": ["[A#=#, B#=#]", "[A#, C=#]", "{A#: #, B#: null}", "{C: '', command: #}"],
    "labels": ["[a#=#, b#]", "{a#: '#', b#: null}"],
    "sysctls": ["[net.a#=#]", "{net.a#: #}"],
    "env_file": ["#.env", "[#.env]", "[0.env, {path: 1.env}]"],
    "dns": ["10.0.0.#", "[10.0.0.#, 10.0.1.#]"],
    "dns_search": ["d#.test", "[d#.test]"],
    "cap_add": ["[CHOWN]", "[NET_ADMIN, CHOWN]", "[]"],
    "extra_hosts": ["['h#=10.0.0.1']", "{h#: 10.0.0.1}"],
    "ports": ["['8#:80']", "['8#:80/udp', '9#:9#']", "[{target: 80, published: '8#'}]", "[]"],
    "volumes": [
        "['/s#:/t#']",
        "['/s#:/t#/:ro']",
        "['/x############:/t#', '/y############:/t#']",
        "['v#:/t#']",
        "[{type: tmpfs, target: /t#}]",
    ],
    "tmpfs": ["'/m#:size=1#m'", "['/m#:size=1#m']"],
    "devices": ["['/dev/s#:/dev/t#']", "['/dev/s#:/dev/t#:r']", "[/dev/t#]"],
    "secrets": ["[s#]", "[{source: s#, target: /run/secrets/s#}]"],
    "configs": ["[{source: c#, target: /c#}]"],
    "networks": ["[n#]", "{n#: {aliases: [a#]}}", "{n0: null, n1: {aliases: [a#, b#]}}"],
    "depends_on": ["[db#]", "{db#: {condition: service_healthy}}"],
    "ulimits": [{"nofile": ["1#", "{soft: 1#, hard: 2#}"], "nproc": ["1#"]}],
    "logging": ["{driver: d#}", "{driver: d#, options: {o#: '#'}}", "{options: {o#: '#'}}"],
    "healthcheck": [
        {"test": ["check #", "[CMD, 'check#']"], "retries": ["1#"], "disable": ["true", "false"]}
    ],
    "build": ["/b#", {"target": ["t#"], "args": ["[A#=#]", "{A#: #}"], "tags": ["['t:#']"]}],
    "deploy": [
        {
            "replicas": ["#"],
            "labels": ["[a#=#]", "{a#: '#'}"],
            "resources": [{"limits": [{"memory": ["1#m"], "cpus": ["'0.1#'"]}]}],
        }
    ],
}
TAGS = ["", "", "", "", "!reset ", "!override "]
#: Compose fails if these are null in a later file.
NEVER_NULL = {"logging", "build", "depends_on", "networks"}
#: Compose prints only what some service uses.
DB = (
    "{image: db, networks: [n0, n1, n2], volumes: ['v0:/0', 'v1:/1', 'v2:/2'],"
    " secrets: [s0, s1, s2], configs: [c0, c1, c2]}"
)
COMMON = """
networks: {n0: , n1: , n2: }
volumes: {v0: , v1: , v2: }
secrets: {s0: {file: 0.env}, s1: {file: 1.env}, s2: {file: 2.env}}
configs: {c0: {file: 0.env}, c1: {file: 1.env}, c2: {file: 2.env}}
"""


def run_compose(files: dict[str, str], paths: list[str]) -> subprocess.CompletedProcess[str]:
    with TemporaryDirectory() as directory:
        for name, text in files.items():
            Path(directory, name).write_text(text)
        words = [word for path in paths for word in ("-f", path)]
        done = subprocess.run(
            [PROGRAM, "-p", "shop", *words, "config"],
            cwd=directory,
            env={"HOME": directory},
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )
    done.stdout = done.stdout.replace(f"{directory}/", "/").replace(directory, "/")
    return done


@cache
def merges_includes() -> bool:
    """Compose has let a file change an included service since November 2025."""
    files = {"a": "{include: [b], services: {a: {user: a}}}", "b": "services: {a: {image: a}}"}
    return run_compose(files, ["a"]).returncode == 0


def entries(rng: random.Random, fields: dict[str, Any], tags: list[str]) -> dict[str, str]:
    """Some of *fields*, each with a value and one of *tags*."""
    made = {}
    for key in rng.sample(list(fields), rng.randint(1, len(fields))):
        form, tag = rng.choice(fields[key]), rng.choice(tags)
        if isinstance(form, dict):  # Compose overlooks a tag within a value that has one
            value = flow(entries(rng, form, [""] if tag else tags))
        else:
            value = "".join(str(rng.randrange(3)) if sign == "#" else sign for sign in form)
        # Compose takes `!override null` for the word "null".
        made[key] = value if (tag, value) == ("!override ", "null") else tag + value
    return made


def flow(pairs: dict[str, str]) -> str:
    return "{" + ", ".join(f"{key}: {value}" for key, value in pairs.items()) + "}"


def generate(seed: int) -> tuple[dict[str, str], list[str]]:
    """Files, and those of them that are named on the command line."""
    rng = random.Random(seed)
    fields = [dict(rng.sample(sorted(FIELDS.items()), 8)) for _ in range(SERVICES)]
    files = {f"{n}.env": f"FILE={n}\nF{n}=1\n" for n in range(3)}
    bases = {f"s{n}": entries(rng, own, [""]) for n, own in enumerate(fields)}
    files["base.yaml"] = f"services: {flow({name: flow(one) for name, one in bases.items()})}\n"
    given: list[set[str]] = [set() for _ in fields]
    documents = []
    for layer in range(rng.choice([2, 3])):
        services = {} if layer else {f"db{n}": DB for n in range(3)}
        for n, own in enumerate(fields):
            service = entries(rng, own, TAGS)
            service |= {key: "null" for key in sorted(given[n] - NEVER_NULL) if rng.random() < 0.1}
            given[n] = {key for key, value in service.items() if not value.startswith(("!", "n"))}
            service["image"] = f"image{layer}"
            if rng.random() < 0.3:
                # Compose 5 loses an entry that equals an earlier file's if the base has a third.
                both = bases[f"s{n}"].keys() & service.keys() if layer else ()
                service = {k: v for k, v in service.items() if k not in both or v.startswith("!")}
                given[n].intersection_update(service)
                service["extends"] = f"{{file: base.yaml, service: s{n}}}"
            services[f"s{n}"] = flow(service)
        lines = "".join(f"  {name}: {service}\n" for name, service in services.items())
        documents.append(f"services:\n{lines}{'' if layer else COMMON}")
    way = rng.choice(["files", "documents", "include"])
    if way == "include" and merges_includes():
        files["included.yaml"] = documents.pop(0)
        documents[0] += "include: [included.yaml]\n"
    elif way == "documents":
        documents[:2] = ["---\n".join(documents[:2])]
    named = {f"{n}.yaml": text for n, text in enumerate(documents)}
    return files | named, list(named)


def meaning(files: dict[str, str], paths: list[str]) -> dict[str, Any]:
    stack, said = read(files, *paths)
    assert [line for line in said if "the image's command runs" not in line] == []
    for spec in stack.services.values():  # Compose sorts some lists whose order means nothing
        container = spec["TaskTemplate"]["ContainerSpec"]
        container.get("Hosts", []).sort()
        for mount in container.get("Mounts", ()):
            mount["Target"] = mount["Target"].rstrip("/")
    builds = {
        name: {key: sorted(build[key]) for key in ("arguments", "names")}
        | {key: build[key] for key in ("context", "target")}
        for name, build in stack.builds.items()
    }
    return {**vars(compared(stack)), "builds": builds}


@pytest.mark.parametrize("seed", fresh("compose merging", 100 if IS_LONG else 3))
def test_files_merge_as_with_docker_compose(seed: int) -> None:
    files, paths = generate(seed)
    shown = run_compose(files, paths)
    assert shown.returncode == 0, shown.stderr
    theirs = meaning({**files, "shown": shown.stdout}, ["shown"])
    assert "\n".join(differences(theirs, meaning(files, paths))) == ""
