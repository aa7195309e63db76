"""Logs: of containers here, and of services across nodes, merged, bounded and explained."""

from __future__ import annotations

import dataclasses
import time

import pytest
import trio
import trio.testing

from swarmlet.api.containers import logsearch
from swarmlet.api.containers.logoptions import (
    LogOptions,
    read_runs,
    write_details,
    write_runs,
)
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.docker.multiplexing import (
    STDERR,
    STDOUT,
    FrameReader,
    read_details,
    source_name,
    write_places,
)
from swarmlet.docker.times import timestamp
from swarmlet.engine.taskids import sidecar_id
from swarmlet.http.exchange import Peer
from swarmlet.http.upstream import Upstream
from swarmlet.model import (
    NAMESPACE,
    NodeId,
    Outcome,
    Replicated,
    Role,
    TaskId,
    TaskState,
)
from tests.api.fake import H1, H2, H3, NOW
from tests.api.serving import Api
from tests.api.test_services import SPEC

ALL = "stdout=1&stderr=1"


def frames(text: bytes) -> list[tuple[int, str]]:
    return [(stream, data.decode()) for stream, data in FrameReader().feed(text)]


def lines(text: bytes) -> list[str]:
    return [data.rstrip("\n") for _, data in frames(text)]


@pytest.fixture
async def web(api: Api) -> Api:
    """A service of three tasks, one on each node, with a container each."""
    await api.call("POST", "/services/create", {**SPEC, "Mode": {"Replicated": {"Replicas": 3}}})
    api.fake.run_containers()
    return api


def write(api: Api, node: NodeId, line: str, *, at: float, stream: str = "stdout") -> None:
    supervisor = api.fake.nodes[node].supervisor
    (id_,) = supervisor.containers
    supervisor.write(id_, line, at=at, stream=stream)


async def test_service_logs_are_merged_by_time_from_every_node(web: Api) -> None:
    write(web, H1, "first", at=NOW)
    write(web, H3, "second", at=NOW + 1, stream="stderr")
    write(web, H2, "third", at=NOW + 2)
    write(web, H1, "fourth", at=NOW + 3)
    reply = await web.call("GET", f"/services/web/logs?{ALL}")
    assert frames(reply.text) == [
        (STDOUT, "first\n"),
        (STDERR, "second\n"),
        (STDOUT, "third\n"),
        (STDOUT, "fourth\n"),
    ]
    assert reply.headers["content-type"] == "application/vnd.docker.multiplexed-stream"
    reply = await web.call("GET", f"/v1.41/services/web/logs?{ALL}&tail=1&timestamps=1")
    assert reply.headers["content-type"] == "application/vnd.docker.raw-stream"
    assert lines(reply.text) == [
        "2023-11-14T22:13:21.000000000Z second",
        "2023-11-14T22:13:22.000000000Z third",
        "2023-11-14T22:13:23.000000000Z fourth",
    ]


async def test_details_name_node_service_and_task(web: Api) -> None:
    write(web, H2, "hello", at=NOW)
    reply = await web.call("GET", f"/services/web/logs?{ALL}&details=1")
    service = next(iter(web.fake.cluster.state.services))
    task = next(t for t in web.fake.cluster.state.tasks.values() if t.node == H2)
    assert lines(reply.text) == [
        f"com.docker.swarm.node.id={H2},com.docker.swarm.service.id={service},"
        f"com.docker.swarm.task.id={task.id} hello"
    ]


@pytest.mark.parametrize("details", [False, True])
def test_the_leader_reads_the_lines_that_a_node_has_joined_into_runs(details: bool) -> None:
    options, said = LogOptions(timestamps=True, details=details), {"tag": "a b,c"}
    written = [
        ("stdout", "1", [b"one two\n", b"\n", b"three\rfour\n"]),
        ("stderr", "2", [b"cut", b" off\n"]),
    ]
    in_runs = FrameReader().feed(write_runs(options, written, said))
    assert len(in_runs) == 3
    told, runs = read_runs(options, in_runs)
    found = [(at, line) for _, at, some in runs for line in some]
    assert found == [(at, line) for _, at, some in written for line in some]
    assert read_details(told) == (said if details else {})


def test_details_are_quoted_so_that_the_client_can_split_them() -> None:
    head = write_details({"team": "a, b=c", "path": "/x y"})
    assert head == b"path=%2Fx+y,team=a%2C+b%3Dc "


async def test_node_that_is_away_is_named_and_holds_nothing_up(web: Api) -> None:
    write(web, H1, "here", at=NOW)
    web.fake.unreachable.add(H2)
    reply = await web.call("GET", f"/services/web/logs?{ALL}")
    assert lines(reply.text) == [
        "here",
        "warning: the log on h2 (10.0.0.2) is not whole: node h2 cannot be reached",
    ]


async def test_log_on_a_node_that_was_removed_says_so(web: Api) -> None:
    write(web, H1, "here", at=NOW)
    web.fake.unreachable.add(H2)
    await web.fake.cluster.remove_node(H2, force=True)
    reply = await web.call("GET", f"/services/web/logs?{ALL}")
    assert lines(reply.text) == [
        "here",
        f"warning: the log on {H2} is not whole: the node was removed from the swarm",
    ]


async def test_node_that_never_answers_is_given_up(
    web: Api, autojump_clock: trio.testing.MockClock
) -> None:
    # Both others, so that the jumping clock has no node to cut off that would have answered.
    web.fake.silent |= {H2, H3}
    write(web, H1, "here", at=NOW)
    reply = await web.call("GET", f"/services/web/logs?{ALL}")
    here, *warnings = lines(reply.text)
    assert here == "here"
    assert sorted(warnings) == [
        f"warning: the log on {node} is not whole: it did not answer within 5 seconds"
        for node in ("h2 (10.0.0.2)", "h3 (10.0.0.3)")
    ]


async def test_node_has_more_time_for_more_tasks(
    api: Api, autojump_clock: trio.testing.MockClock
) -> None:
    await api.call("POST", "/services/create", {**SPEC, "Mode": {"Replicated": {"Replicas": 33}}})
    api.fake.silent |= {H2, H3}
    began = trio.current_time()
    reply = await api.call("GET", f"/services/web/logs?{ALL}")
    assert trio.current_time() - began == pytest.approx(6)
    assert lines(reply.text)[0].endswith("it did not answer within 6 seconds")


async def test_lost_container_is_spoken_for_by_its_tasks_outcome(web: Api) -> None:
    task = next(t for t in web.fake.cluster.state.tasks.values() if t.node == H3)
    web.fake.nodes[H3].supervisor.containers.clear()
    outcome = Outcome(
        state=TaskState.FAILED,
        at=NOW,
        error="task: non-zero exit (3)",
        exit_code=3,
        log_tail=("opening /data", "no such file"),
    )
    web.fake.cluster.end_task(task.id, outcome)
    expected = [
        "opening /data",
        "no such file",
        "note: the container is gone; these were its last lines. It ended with exit "
        "code 3: task: non-zero exit (3)",
    ]
    assert lines((await web.call("GET", f"/services/web/logs?{ALL}")).text) == expected
    assert lines((await web.call("GET", f"/tasks/{task.id}/logs?{ALL}")).text) == expected
    web.fake.unreachable.add(H3)
    text = lines((await web.call("GET", f"/services/web/logs?{ALL}")).text)
    assert text[:3] == expected


async def test_following_shows_what_comes_and_tasks_that_are_new(web: Api) -> None:
    write(web, H1, "old", at=NOW)
    upstream = Upstream(web.connect())
    head = await upstream.request("GET", f"/services/web/logs?{ALL}&follow=1")
    assert head.status == 200
    reader = FrameReader()

    async def next_line() -> str:
        with trio.fail_after(60):
            while True:
                if found := reader.feed(await upstream.receive()):
                    ((_, data),) = found
                    return data.decode()

    assert await next_line() == "old\n"
    write(web, H2, "new", at=NOW + 1)
    assert await next_line() == "new\n"
    service = next(iter(web.fake.cluster.state.services.values()))
    await web.fake.cluster.update_service(
        service.id, dataclasses.replace(service.spec, mode=Replicated(4)), version=service.version
    )
    latest = max(web.fake.cluster.state.tasks.values(), key=lambda task: task.version)
    supervisor = web.fake.nodes[latest.node].supervisor
    # It is followed from before its container exists.
    state = supervisor.add(latest.id, "web.4")
    supervisor.write(state.id, "late", at=NOW + 2)
    assert await next_line() == "late\n"
    await upstream.aclose()


async def follow(api: Api, query: str, node: NodeId = H1) -> Upstream:
    upstream = Upstream(api.connect(node))
    await upstream.request("GET", f"/services/web/logs?{ALL}&follow=1&{query}")
    return upstream


async def lines_until(upstream: Upstream, last: str) -> list[str]:
    text = b""
    with trio.fail_after(20):
        while not any(last in line for line in lines(text)):
            text += await upstream.receive()
    return lines(text)


@pytest.fixture
def eager(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmlet.api.cluster.logs.NEW_TASKS_SECONDS", 0.01)
    monkeypatch.setattr("swarmlet.api.cluster.logs.ORDER_SECONDS", 0.01)


@pytest.mark.usefixtures("eager")
async def test_tail_cuts_nothing_of_a_container_that_comes_later(web: Api) -> None:
    write(web, H1, "old", at=NOW)
    waiting = web.fake.nodes[H2].supervisor
    _, state = waiting.containers.popitem()
    upstream = await follow(web, "tail=1")
    await lines_until(upstream, "old")
    service = next(iter(web.fake.cluster.state.services.values()))
    await web.fake.cluster.update_service(
        service.id, dataclasses.replace(service.spec, mode=Replicated(4)), version=service.version
    )
    latest = max(web.fake.cluster.state.tasks.values(), key=lambda task: task.version)
    supervisor = web.fake.nodes[latest.node].supervisor
    new = supervisor.add(latest.id, "web.4")
    for one, late in ((supervisor, new), (waiting, state)):
        one.containers[late.id] = late
        one.write(late.id, "first", at=NOW + 1)
        one.write(late.id, "second", at=NOW + 2)
        assert await lines_until(upstream, "second") == ["first", "second"]
    await upstream.aclose()


@pytest.mark.usefixtures("eager")
@pytest.mark.parametrize(("tail", "old"), [(0, []), (1, []), (3, ["old"])])
async def test_a_follower_hears_once_of_a_node_that_is_away_and_misses_nothing(
    web: Api, tail: int, old: list[str]
) -> None:
    write(web, H2, "older", at=NOW)
    write(web, H2, "old", at=NOW + 1)
    web.fake.unreachable.add(H2)
    upstream = await follow(web, f"tail={tail}")
    assert await lines_until(upstream, "warning") == [
        "warning: waiting for the log on h2 (10.0.0.2): node h2 cannot be reached"
    ]
    await trio.sleep(0.05)  # some more tries
    write(web, H2, "first", at=time.time())
    write(web, H2, "second", at=time.time())
    web.fake.unreachable.clear()
    assert await lines_until(upstream, "second") == [*old, "first", "second"]
    await upstream.aclose()


@pytest.mark.usefixtures("eager")
async def test_the_warning_of_a_follower_is_older_than_the_lines_that_it_waits_for(
    web: Api,
) -> None:
    """Else a client that asks again, since the latest time that it saw, would miss them."""
    write(web, H2, "one", at=NOW)
    upstream = await follow(web, "timestamps=1")
    await lines_until(upstream, "one")
    web.fake.unreachable.add(H2)
    for stream in list(web.fake.dialled):
        await stream.aclose()
    write(web, H2, "two", at=NOW + 1)
    *_, warning = await lines_until(upstream, "warning")
    assert warning < timestamp(NOW + 1)
    await upstream.aclose()


async def test_last_words_are_not_shown_for_lines_that_were_not_asked_for(web: Api) -> None:
    task = next(t for t in web.fake.cluster.state.tasks.values() if t.node == H3)
    write(web, H3, "oops", at=NOW - 3600, stream="stderr")
    outcome = Outcome(state=TaskState.FAILED, at=NOW, exit_code=3, log_tail=("oops",))
    web.fake.cluster.end_task(task.id, outcome)
    early = f"{ALL}&until={NOW - 9000}"
    for query in (f"{ALL}&since={NOW - 60}", "stdout=1", f"{ALL}&tail=0", early):
        assert lines((await web.call("GET", f"/services/web/logs?{query}")).text) == [], query
    web.fake.nodes[H3].supervisor.containers.clear()
    assert lines((await web.call("GET", f"/services/web/logs?{early}")).text) == []


async def test_each_log_goes_on_from_the_place_that_a_follower_names(web: Api) -> None:
    tasks = {task.node: task.id for task in web.fake.cluster.state.tasks.values()}
    for node, name in ((H1, "here"), (H2, "there")):
        for second in range(3):
            write(web, node, f"{name} {second}", at=NOW + 10 * second)
    web.fake.nodes[H3].supervisor.containers.clear()
    outcome = Outcome(state=TaskState.FAILED, at=NOW + 15, log_tail=("oops",))
    web.fake.cluster.end_task(tasks[H3], outcome)

    async def read(seconds: dict[NodeId, int]) -> list[str]:
        places = write_places({source_name(tasks[n], ""): int(NOW) + s for n, s in seconds.items()})
        query = f"stdout=1&since={NOW + 10}&places={places}"
        return lines((await web.call("GET", f"/services/web/logs?{query}")).text)

    assert sorted(await read({H1: 20})) == ["here 2", "oops", "there 1", "there 2"]
    assert "oops" not in await read({H1: 20, H3: 0}), "it was followed to its end"
    assert "oops" in await read({H1: 10, H3: 0}), "it ended while the follower was away"
    assert "there 0" in await read({H2: 0, H1: 10**30})
    for odd in ("x", "x.", "x.1e9", "x." + "9" * 5000):
        assert (await web.call("GET", f"/services/web/logs?{ALL}&places={odd}")).status == 400


async def test_frames_go_by_the_spec_that_clients_see(api: Api) -> None:
    template = {"ContainerSpec": {"Image": "busybox", "TTY": True}}
    await api.call("POST", "/services/create", {"Name": "web", "TaskTemplate": template})
    api.fake.run_containers()
    (task,) = api.fake.cluster.state.tasks.values()
    write(api, task.node, "hello", at=NOW)
    assert (await api.call("GET", f"/services/web/logs?{ALL}")).text == b"hello\n"
    found = (await api.call("GET", "/services/web")).json
    found["Spec"]["TaskTemplate"]["ContainerSpec"]["TTY"] = False
    version = found["Version"]["Index"]
    await api.call("POST", f"/services/web/update?version={version}", found["Spec"])
    assert lines((await api.call("GET", f"/services/web/logs?{ALL}")).text) == ["hello"]
    assert (await api.call("GET", f"/tasks/{task.id}/logs?{ALL}")).text == b"hello\n"


async def test_following_goes_on_after_many_replacements(
    web: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmlet.api.cluster.logs.SOURCES_MAX", 3)
    upstream = Upstream(web.connect())
    await upstream.request("GET", f"/services/web/logs?{ALL}&follow=1")
    cluster = web.fake.cluster
    (ended,) = web.fake.nodes[H1].supervisor.containers
    web.fake.nodes[H1].supervisor.end(ended, 1)
    cluster.end_task(TaskId(ended.partition(".")[0]), Outcome(state=TaskState.FAILED, at=NOW))
    service = next(iter(cluster.state.services.values()))
    await cluster.update_service(
        service.id, dataclasses.replace(service.spec, mode=Replicated(4)), version=service.version
    )
    latest = max(cluster.state.tasks.values(), key=lambda task: task.version)
    supervisor = web.fake.nodes[latest.node].supervisor
    supervisor.write(supervisor.add(latest.id, "web.4").id, "late", at=NOW + 2)
    with trio.fail_after(60):
        assert FrameReader().feed(await upstream.receive()) == [(1, b"late\n")]
    await upstream.aclose()


async def test_following_goes_on_with_a_task_that_is_started_again(web: Api) -> None:
    """Its first container is gone, and so is the log that was read."""
    write(web, H3, "one", at=NOW)
    write(web, H3, "two", at=NOW)
    upstream = Upstream(web.connect())
    await upstream.request("GET", f"/services/web/logs?{ALL}&follow=1")
    reader = FrameReader()
    told: list[tuple[int, bytes]] = []
    with trio.fail_after(60):
        while len(told) < 2:
            told += reader.feed(await upstream.receive())
        supervisor = web.fake.nodes[H3].supervisor
        (id_,) = supervisor.containers
        supervisor.write(id_, "three", at=NOW)
        supervisor.end(id_, 1)
        supervisor.write(id_, "four", at=NOW + 1)
        while len(told) < 4:
            told += reader.feed(await upstream.receive())
    assert [data for _, data in told] == [b"one\n", b"two\n", b"three\n", b"four\n"]
    await upstream.aclose()


async def test_any_manager_reads_logs_and_a_worker_does_not(web: Api) -> None:
    write(web, H3, "hello", at=NOW)
    reply = await web.call("GET", f"/services/web/logs?{ALL}", node=H2)
    assert lines(reply.text) == ["hello"]
    reply = await web.call("GET", f"/services/web/logs?{ALL}", node=H3)
    assert (reply.status, "Run this on a manager" in reply.json["message"]) == (503, True)


async def test_logs_of_a_node_are_for_managers_only(web: Api) -> None:
    reply = await web.call("GET", "/swarmlet/logs", node=H3, peer=Peer(H1, Role.WORKER))
    assert reply.status == 403


async def test_container_logs_by_name_id_and_beginning(web: Api) -> None:
    write(web, H1, "hello", at=NOW)
    (state,) = web.fake.nodes[H1].supervisor.containers.values()
    name = state.spec.annotations["com.docker.swarm.task.name"]
    for reference in (state.id, name, state.id[:4], f"%2F{name}"):
        reply = await web.call("GET", f"/containers/{reference}/logs?{ALL}")
        assert lines(reply.text) == ["hello"]
    reply = await web.call("GET", f"/containers/{state.id}/logs")
    assert (reply.status, reply.message) == (
        400,
        "Bad parameters: you must choose at least one stream",
    )
    reply = await web.call("GET", f"/containers/nope/logs?{ALL}")
    assert (reply.status, reply.message) == (404, "No such container: nope")
    for query in ("since=yesterday", "until=nan"):
        reply = await web.call("GET", f"/containers/{state.id}/logs?{ALL}&{query}")
        assert reply.status == 400


async def test_container_of_a_follower_ends_the_stream(web: Api) -> None:
    supervisor = web.fake.nodes[H1].supervisor
    (id_,) = supervisor.containers
    supervisor.end(id_, 0)
    write(web, H1, "bye", at=NOW)
    reply = await web.call("GET", f"/containers/{id_}/logs?{ALL}&follow=1")
    assert lines(reply.text) == ["bye"]


async def test_task_that_was_just_started_again_shows_its_last_words(web: Api) -> None:
    task = next(t for t in web.fake.cluster.state.tasks.values() if t.node == H2)
    seen = web.fake.cluster.observations[task.id]
    web.fake.cluster.observations[task.id] = dataclasses.replace(
        seen, attempt=1, exit_code=3, error="task: non-zero exit (3)", log_tail=("oops",)
    )
    reply = await web.call("GET", f"/services/web/logs?{ALL}")
    assert lines(reply.text) == [
        "oops",
        "note: the container is gone; these were its last lines. It ended with exit code 3: "
        "task: non-zero exit (3)",
    ]
    reply = await web.call("GET", f"/services/web/logs?{ALL}&tail=0&since={NOW + 1}")
    assert lines(reply.text) == []


@pytest.mark.parametrize("path", ["/containers/{}", "/services/web"])
async def test_lines_that_are_there_are_sent_together(web: Api, path: str) -> None:
    """And the last of them at once, also when the next is not wanted."""
    for number in range(300):
        write(web, H1, f"line {number}", at=NOW)
    write(web, H1, "unwanted", at=NOW, stream="stderr")
    (id_,) = web.fake.nodes[H1].supervisor.containers
    upstream = Upstream(web.connect(H1))
    own = (("User-Agent", "swarmlet"),)  # for which a chunk is all that was sent at once
    await upstream.request("GET", f"{path.format(id_)}/logs?stdout=1&follow=1", headers=own)
    text, received = b"", 0
    with trio.fail_after(60):
        while len(frames(text)) < 300:
            text += await upstream.receive()
            received += 1
    assert lines(text) == [f"line {number}" for number in range(300)]
    assert received < 30
    await upstream.aclose()


async def test_lines_of_side_cars_have_their_name_and_can_be_chosen(api: Api) -> None:
    sides = [{"Name": "proxy", "ContainerSpec": {"Image": "proxy:1"}}]
    spec = {**SPEC, "Mode": {"Global": {}}, "Swarmlet": {"Containers": sides}}
    await api.call("POST", "/services/create", spec)
    api.fake.run_containers()
    for task in api.fake.cluster.state.tasks.values():
        supervisor = api.fake.nodes[task.node].supervisor
        (own,) = supervisor.containers
        side = supervisor.add(task.id, "web", id_=sidecar_id(own, "proxy", 0)).id
        at = NOW + 10 * [H1, H2, H3].index(task.node)
        supervisor.write(own, "served", at=at)
        supervisor.write(side, "passed on", at=at + 1)

    async def read(query: str) -> list[str]:
        return lines((await api.call("GET", f"/services/web/logs?{ALL}&{query}")).text)

    assert await read("") == ["served", "proxy | passed on"] * 3, "as Docker's client reads them"
    assert await read("container=") == ["served", "passed on"] * 3
    assert await read("container=proxy") == ["passed on"] * 3
    assert await read("container=web") == ["served"] * 3
    assert "swarmlet.container=proxy" in (await read("container=proxy&details=1"))[0]
    reply = await api.call("GET", f"/services/web/logs?{ALL}&container=prox")
    assert "no container is called 'prox'; there are proxy, web" in reply.text.decode()
    first = next(iter(api.fake.cluster.state.tasks))
    reply = await api.call("GET", f"/tasks/{first}/logs?{ALL}&container=proxy")
    assert lines(reply.text) == ["passed on"]


async def test_a_search_runs_on_the_nodes_and_its_tail_counts_what_is_found(web: Api) -> None:
    for number in range(600):
        node, text = (H1, H2, H3)[number % 3], "\x1b[31mGRÜSSE\x1b[0m to" if number < 9 else "no"
        write(web, node, f"{text} {number}", at=NOW + number)

    async def found(query: str) -> list[int]:
        reply = await web.call("GET", f"/services/web/logs?{ALL}&{query}")
        return [int(line.split()[-1]) for line in lines(reply.text)]

    assert await found("grep=+to") == list(range(9)), "the manager searches for nodes of 1.0.0"
    draft = Draft(web.fake.cluster.state)
    for row in draft.state.nodes.values():
        draft.put(dataclasses.replace(row, facts=dataclasses.replace(row.facts, schema=SCHEMA)))
    web.fake.cluster.commit(draft)
    assert await found("grep=gr%C3%BC%C3%9Fe+to") == list(range(9))
    assert await found("grep=+to&tail=1") == [6, 7, 8]
    assert await found(f"grep=+to&since={NOW + 2}&until={NOW + 4}") == [2, 3, 4]
    assert await found(f"grep=&until={NOW + 299}&tail=2") == list(range(294, 300))
    assert await found("grep=nothing") == []
    web.fake.unreachable.add(H2)
    reply = await web.call("GET", f"/services/web/logs?{ALL}&grep=nothing")
    assert "the log on h2 (10.0.0.2) is not whole" in reply.text.decode(errors="replace")
    assert (await web.call("GET", f"/services/web/logs?{ALL}&grep=a%0Ab")).status == 400


@pytest.mark.parametrize("bytes_max", [1, 1000, 1 << 20])
async def test_a_search_follows_without_a_gap_or_a_line_twice(monkeypatch, bytes_max: int) -> None:
    monkeypatch.setattr(logsearch, "TAIL_BYTES_MAX", bytes_max)
    log = [("stdout", timestamp(NOW + n // 4), [b"hit %d\n" % n, b"miss\n"]) for n in range(30)]

    async def read(options: LogOptions):
        for entries in log if options.follow else log[:22]:
            if entries[1] >= timestamp(options.since):
                yield [entries]

    async def open_logs(options: LogOptions):
        return [read(options)]

    pieces = logsearch.search(open_logs, LogOptions(grep="HIT", tail=12, follow=True))
    found = [line async for piece in pieces for _, _, some in piece for line in some]
    assert found == [b"hit %d\n" % n for n in range(10, 30)]


def test_a_text_is_found_where_the_log_has_split_a_long_line() -> None:
    matcher = logsearch.Matcher("needle")
    assert matcher.matching([("stdout", "1", [b"a nee"])]) == []
    rest = [("stderr", "2", [b"dle\n"]), ("stdout", "2", [b"dle\n", b"dle\n"])]
    assert matcher.matching(rest) == [("stdout", "2", [b"dle\n"])]


async def test_a_stack_has_the_logs_of_its_services_only(api: Api) -> None:
    for name, stack in ("shop_web", "shop"), ("shop_db", "shop"), ("till_web", "till"):
        spec = {"Name": name, "Labels": {NAMESPACE: stack}, "TaskTemplate": SPEC["TaskTemplate"]}
        await api.call("POST", "/services/create", spec)
    api.fake.run_containers()
    state = api.fake.cluster.state
    for task in state.tasks.values():
        name, supervisor = (
            state.services[task.service].spec.name,
            api.fake.nodes[task.node].supervisor,
        )
        (id_,) = (one for one in supervisor.containers if task.id in one)
        supervisor.write(id_, name, at=NOW + len(name))
    reply = await api.call("GET", f"/swarmlet/stacks/shop/logs?{ALL}")
    assert lines(reply.text) == ["shop_db", "shop_web"]
    assert (await api.call("GET", f"/swarmlet/stacks/none/logs?{ALL}")).status == 404
