"""What the filters of lists and prunes choose, and how nothing is written: as by Docker."""

from __future__ import annotations

import dataclasses
import json
import re
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.api.containers.queries import _Ancestors
from swarmlet.api.host.prunefilters import parse_until
from swarmlet.api.http.filters import with_pattern
from swarmlet.cli.common import moment
from swarmlet.cluster.state import Draft
from swarmlet.docker.regexps import matching
from swarmlet.docker.times import parse_timestamp
from swarmlet.engine.monitor import Monitor
from swarmlet.http.exchange import ApiError
from tests.api.fake import H1, H2, H3
from tests.api.serving import Api
from tests.api.test_node_calls import rootfs
from tests.api.test_services import SPEC

#: Labels by name, in the order in which they are made.
THINGS = {"old": {"shop": "one"}, "mid": {"shop": "two", "keep": ""}, "new": {}}
MIDNIGHT = 1_767_312_000  # 2026-01-02 in UTC


@pytest.fixture(autouse=True)
def containers_at_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    """No container is started here, so the engine need not run to follow them."""
    monkeypatch.setattr(Monitor, "follow", lambda *_: None)


def with_filters(path: str, filters: object) -> str:
    return f"{path}{'&' if '?' in path else '?'}filters={quote(json.dumps(filters))}"


async def ask(api: Api, method: str, path: str, filters: object = None, body: object = None) -> Any:
    reply = await api.call(method, with_filters(path, filters), body)
    assert reply.status < 300, reply.text
    return reply.json


async def add_image(api: Api, name: str) -> None:
    labels = THINGS.get(name, {})
    changes = "".join(f"&changes=LABEL+{key}=%22{value}%22" for key, value in labels.items())
    path = f"/images/create?fromSrc=-&repo={name}&message={name}{changes}"
    assert (await api.call("POST", path, body=rootfs())).status == 200


async def add(api: Api, kind: str, name: str, **more: object) -> Any:
    body = {"Name": name, "Labels": THINGS.get(name, {}), **more}
    if kind == "containers":
        body |= {"Image": "box", "Cmd": ["true"]}
    return await ask(api, "POST", f"/{kind}/create?name={name}", body=body)


async def names(api: Api, path: str, filters: object = None) -> str:
    """Those of the list at *path*, sorted."""
    found = await ask(api, "GET", path, filters)
    if path.startswith("/containers"):
        listed = [row["Names"][0][1:].partition(".")[0] for row in found]
    elif path.startswith("/images"):
        listed = [row["RepoTags"][0].removesuffix(":latest") for row in found]
    elif path == "/nodes":
        listed = [row["Description"]["Hostname"] for row in found]
    else:
        rows = found["Volumes"] if path == "/volumes" else found
        listed = [row.get("Spec", row)["Name"] for row in rows]
    return " ".join(sorted(listed))


async def check(api: Api, path: str, *cases: tuple[dict[str, list[str]], str]) -> None:
    assert [(filters, await names(api, path, filters)) for filters, _ in cases] == list(cases)


@pytest.mark.parametrize("kind", ["containers", "images", "networks", "volumes"])
async def test_a_prune_takes_only_what_its_filters_name(api: Api, kind: str) -> None:
    path = {"containers": "/containers/json?all=1", "images": "/images/json"}.get(kind, f"/{kind}")
    named_too = {"images": {"dangling": ["false"]}, "volumes": {"all": ["true"]}}.get(kind, {})
    if kind == "containers":
        await add_image(api, "box")
    before: dict[str, str] = {}  # a time just before each was made
    there: set[str] = set()
    for filters, left in (
        ({"until": ["1h"]}, "old mid new"),
        ({"until": ["mid"]}, "mid new"),
        ({"until": ["new"], "label": ["keep"]}, "old new"),
        ({"label": ["shop"]}, "new"),
        ({"label": ["shop=one"]}, "mid new"),
        ({"label": ["shop", "keep"]}, "old new"),
        ({"label": {"keep": False}}, "old new"),
        ({"label": ["shop"], "label!": ["shop=two"]}, "mid new"),
        ({"label!": ["keep"]}, "mid"),
        ({}, ""),
    ):
        for name in THINGS:
            if name not in there:
                before[name] = str(time.time())
                await (add_image(api, name) if kind == "images" else add(api, kind, name))
        asked: dict[str, Any] = {**filters, **named_too}
        if "until" in asked:
            if kind == "volumes":  # Docker has no such filter of volumes
                assert (await api.call("POST", with_filters("/volumes/prune", asked))).status == 400
                continue
            asked["until"] = [before.get(text, text) for text in asked["until"]]
        await ask(api, "POST", f"/{kind}/prune", asked)
        there = THINGS.keys() & (await names(api, path)).split()
        assert there == set(left.split()), filters


async def test_a_wrong_filter_is_refused_though_there_is_no_volume(api: Api) -> None:
    assert (await api.call("GET", with_filters("/volumes", {"dangling": ["odd"]}))).status == 400


@pytest.mark.parametrize("kind", ["containers", "networks", "volumes"])
async def test_an_expression_does_not_hold_the_daemon(api: Api, kind: str) -> None:
    await add_image(api, "box")
    path = "/containers/json?all=1" if kind == "containers" else f"/{kind}"
    name = "line" * 15
    body = {"Name": name, "Image": "box", "Cmd": ["true"]}
    assert (await api.call("POST", f"/{kind}/create?name={name}", body)).status == 201
    for expression, reason in (
        (r"^(\w+-?)+\.1$", "takes too long"),
        ("(" * 2000, "is not a regular expression"),
        ("a{99999999999}", "is not a regular expression"),
    ):
        reply = await api.call("GET", with_filters(path, {"name": [expression]}))
        assert (reply.status, reason in reply.message) == (400, True)


async def test_a_prune_of_the_swarms_networks_has_the_same_filters(api: Api) -> None:
    for name in THINGS:
        await add(api, "networks", name, Driver="overlay")
    (row,) = await ask(api, "GET", "/networks", {"name": ["old"]})
    made = parse_timestamp(row["Created"], "Created")
    for filters, deleted in (
        ({"until": [str(made - 1)]}, None),
        ({"label": ["shop=one"]}, ["old"]),
        ({"until": [str(made + 1)], "label!": ["keep"]}, ["new"]),
    ):
        assert await ask(api, "POST", "/networks/prune", filters) == {"NetworksDeleted": deleted}


@pytest.fixture
def two_hours_east() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "EAST-2")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("two_hours_east")
@pytest.mark.parametrize(
    ("text", "hours"),
    [
        ("1h30m", -1.5),
        (".5h", -0.5),
        (str(MIDNIGHT), 0),
        ("2026-01-02T03:00:00Z", 3),
        ("2026-01-02T03:00:00", 1),
        ("2026-01-02T3:30", 1.5),
        ("2026-01-02T3Z", 3),
        ("2026-01-02", -2),
        ("2026-01-02Z", 0),
        ("2026-01-02+05:00", -5),
        ("2026-01-02-05:00", 5),
        ("-1h30m", 1.5),
    ],
)
def test_until_is_read_in_its_own_zone_or_the_daemons(text: str, hours: float) -> None:
    assert parse_until(text, MIDNIGHT) == MIDNIGHT + hours * 3600
    if text.startswith("2026"):  # and so are --since and --until of logs and events
        assert parse_timestamp(moment(text) or "", "since") == MIDNIGHT + hours * 3600


@pytest.mark.parametrize("text", ["", "1d", "nan", "0001-01-01"])
def test_what_is_no_time_is_refused(text: str) -> None:
    with pytest.raises(ApiError, match="is not a time"):
        parse_until(text, MIDNIGHT)


async def test_one_capability_needs_no_list(api: Api) -> None:
    await add_image(api, "box")
    await add(api, "containers", "new", HostConfig={"CapAdd": "NET_ADMIN", "CapDrop": "ALL"})
    host = (await ask(api, "GET", "/containers/new/json"))["HostConfig"]
    assert (host["CapAdd"], host["CapDrop"]) == (["NET_ADMIN"], ["ALL"])


async def test_a_config_has_what_typed_clients_require(api: Api) -> None:
    await add_image(api, "box")
    await add(api, "containers", "new")
    for path in ("/images/box/json", "/containers/new/json"):
        config = (await ask(api, "GET", path))["Config"]
        assert (config["ExposedPorts"], config["Tty"], config["Domainname"]) == ({}, False, "")


async def test_filters_of_containers(api: Api) -> None:
    await api.call("POST", "/services/create", SPEC)
    api.fake.run_containers()
    supervisor = api.fake.nodes[H1].supervisor
    supervisor.end(*supervisor.containers, 3)
    await add_image(api, "box")
    ids = {}
    for name in THINGS:
        host = {"Binds": [f"of-{name}:/at-{name}"]}
        port = {"old": "80/tcp", "mid": "80/udp"}.get(name, "1/sctp")
        made = await add(api, "containers", name, HostConfig=host, ExposedPorts={port: {}})
        ids[name] = made["Id"]
    await check(
        api,
        "/containers/json?all=1",
        ({"before": ["mid"]}, "old web"),
        ({"since": [ids["old"]]}, "mid new"),
        ({"since": ["old"], "before": ["new"]}, "mid"),
        ({"exited": ["3", "4"]}, "web"),
        ({"exited": ["0"]}, ""),  # what never ran has not exited
        ({"volume": ["of-old", "/at-new"]}, "new old"),
        ({"volume": ["of"]}, ""),
        ({"id": [ids["mid"][:12]]}, "mid"),
        ({"id": [ids["mid"][1:]]}, ""),
        ({"id": [""]}, ""),
        ({"id": ["", ids["mid"]]}, "mid"),
        ({"expose": ["1-65535"]}, "old"),
        ({"expose": ["81-65535", "1-80/udp"]}, "mid"),
        ({"name": []}, "mid new old web"),
        ({"name": ["^[[:alpha:]][[:digit:]l]d$"]}, "old"),
        ({"name": ["^[^[:space:]]+[[:punct:]]1"]}, "web"),
    )
    await check(
        api, "/containers/json", ({"status": ["exited"]}, "web"), ({"exited": ["3"]}, "web")
    )


async def test_filters_of_networks(api: Api) -> None:
    local = (await add(api, "networks", "old"))["Id"]
    overlay = (await add(api, "networks", "mid", Driver="overlay"))["Id"]
    await check(
        api,
        "/networks",
        ({"driver": ["bridge"]}, "bridge old"),
        ({"driver": ["overlay", "null"]}, "ingress mid none"),
        ({"scope": ["local"]}, "bridge host none old"),
        ({"scope": ["swarm"]}, "ingress mid"),
        ({"type": ["builtin"]}, "bridge host none"),
        ({"type": ["custom"]}, "ingress mid old"),
        ({"id": [local[3:20]]}, "old"),
        ({"id": [f"^{overlay}$"]}, "mid"),
        ({"label": ["shop"]}, "mid old"),
        ({"label": ["shop=two"]}, "mid"),
    )


async def test_filters_of_volumes(api: Api) -> None:
    await add(api, "volumes", "old")
    await check(api, "/volumes", ({"driver": ["local"]}, "old"), ({"driver": ["nfs"]}, ""))


async def test_filters_of_nodes(api: Api) -> None:
    cluster = api.fake.cluster
    draft, second, third = Draft(cluster.state), cluster.state.nodes[H2], cluster.state.nodes[H3]
    facts = dataclasses.replace(second.facts, engine_labels={"disk": "ssd"})
    draft.put(dataclasses.replace(second, facts=facts))
    spec = dataclasses.replace(third.spec, labels={"disk": "ssd"})
    draft.put(dataclasses.replace(third, spec=spec))
    cluster.commit(draft)
    await check(
        api,
        "/nodes",
        ({"id": [H2[:5]]}, "h2"),
        ({"name": ["h1", "h3"]}, "h1 h3"),
        ({"label": ["disk=ssd"]}, "h2"),
        ({"node.label": ["disk"]}, "h3"),
        ({"node.label": ["disk=tape"]}, ""),
        ({"membership": ["accepted"]}, "h1 h2 h3"),
        ({"membership": ["pending"]}, ""),
    )


@pytest.mark.parametrize("kind", ["secrets", "configs"])
async def test_filters_of_secrets_and_configs(api: Api, kind: str) -> None:
    ids = [(await add(api, kind, name, Data="eA=="))["ID"] for name in ("old", "older", "gold")]
    await check(
        api,
        f"/{kind}",
        ({"id": [ids[1][:5]]}, "older"),
        ({"label": ["shop=one"]}, "old"),
        ({"name": ["old"]}, "old older"),
        ({"names": ["old", "gol"]}, "old"),
    )


async def test_nothing_is_an_empty_list_or_null(api: Api) -> None:
    for call, answer in (
        ("GET /containers/json", []),
        ("GET /images/json", []),
        ("GET /networks", []),
        ("GET /volumes", {"Volumes": [], "Warnings": None}),
        ("GET /plugins", []),
        ("GET /nodes", []),
        ("GET /services", []),
        ("GET /tasks", []),
        ("GET /secrets", []),
        ("GET /configs", []),
        ("POST /containers/prune", {"ContainersDeleted": None, "SpaceReclaimed": 0}),
        ("POST /images/prune", {"ImagesDeleted": None, "SpaceReclaimed": 0}),
        ("POST /networks/prune", {"NetworksDeleted": None}),
        ("POST /volumes/prune", {"VolumesDeleted": [], "SpaceReclaimed": 0}),
    ):
        method, path = call.split()
        assert await ask(api, method, path, {"label": ["nosuch"]}) == answer, call


def test_an_image_that_adds_no_layer_has_its_base_as_an_ancestor() -> None:
    def image(*steps: str) -> Any:
        config = SimpleNamespace(history=steps)
        return SimpleNamespace(id=steps, chain=("layer",), config=config, variants=())

    images = {"base": image("ADD"), "child": image("ADD", "ENV"), "other": image("ADD", "CMD")}
    node: Any = SimpleNamespace(images=SimpleNamespace(resolve=images.get))

    def of(ancestor: str) -> list[str]:
        wanted = _Ancestors(node, {"ancestor": (ancestor,)})
        found: Any = {name: SimpleNamespace(record=SimpleNamespace(image=name)) for name in images}
        return [name for name in images if wanted.include(found[name])]

    assert of("base") == ["base", "child", "other"]
    assert of("child") == ["child"]


@pytest.mark.parametrize("kind", ["secrets", "configs", "services"])
async def test_a_label_without_a_value_finds_any_in_a_swarm_but_no_stack(
    api: Api, kind: str
) -> None:
    stack = "com.docker.stack.namespace"
    for name, labels in THINGS.items():
        body = {**SPEC, "EndpointSpec": None, "Data": "YQ=="}
        body |= {"Name": name, "Labels": {**labels, stack: "shop"}}
        await ask(api, "POST", f"/{kind}/create", body=body)
    await check(
        api,
        f"/{kind}",
        ({"label": ["shop="]}, "mid old"),
        ({"label": ["shop=one="]}, ""),
        ({"label": [stack]}, "mid new old"),
        ({"label": [f"{stack}="]}, ""),
    )


@pytest.mark.parametrize("kind", ["secrets", "configs"])
async def test_ids_and_names_of_secrets_and_configs_are_alternatives(api: Api, kind: str) -> None:
    ids = {name: (await add(api, kind, name, Data="YQ=="))["ID"] for name in THINGS}
    await check(
        api,
        f"/{kind}",
        ({"id": [ids["old"]], "name": ["m"]}, "mid old"),
        ({"names": ["new", "o"], "name": ["m"]}, "mid new"),
        ({"id": [ids["old"]], "name": ["m"], "label": ["keep"]}, "mid"),
    )


async def test_two_prunes_at_once_share_the_networks(api: Api) -> None:
    names, removed = ["a", "b", "c"], []
    for name in names:
        await api.call("POST", "/networks/create", {"Name": name, "Driver": "bridge"})

    async def prune():
        reply = await api.call("POST", "/networks/prune")
        assert reply.status == 200, reply.text
        removed.extend(reply.json["NetworksDeleted"] or ())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(prune)
        nursery.start_soon(prune)
    assert sorted(removed) == names


@given(st.from_regex(r"\^?[ab/.-]{0,3}\$?", fullmatch=True), st.sets(st.text("ab/-", max_size=4)))
def test_a_plain_word_finds_what_its_expression_would(expression, texts):
    assert matching(expression, texts) == {text for text in texts if re.search(expression, text)}


def test_a_very_long_name_does_not_use_up_the_time_of_the_others():
    assert matching(r"\w*+!", ["a" * 130_000, "a!"]) == {"a!"}


def test_many_expressions_share_a_limit_of_time(monkeypatch):
    monkeypatch.setattr("swarmlet.api.http.filters.PATTERNS_SECONDS_MAX", 0.01)
    slow = tuple(f"^(a+)+{number}" for number in range(1000))  # each is well within its own
    with pytest.raises(ApiError, match="so many expressions take too long"):
        with_pattern({"name": slow}, "name", ["a" * 14], lambda name: (name,))
