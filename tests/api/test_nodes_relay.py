"""Calls that a named node answers: a connection to its API, a shell, and a report."""

from __future__ import annotations

import base64
import io
import json
import tarfile
from dataclasses import replace

import pytest

from swarmlet.api.nodes import report
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.docker.multiplexing import FrameReader
from swarmlet.http.exchange import Body
from swarmlet.http.upstream import Upstream
from tests.api.fake import H1, H2, H3
from tests.api.serving import Api
from tests.api.signedin import Gated
from tests.api.test_roles import SECRET, SPEC


async def upgraded(api, target, document=None, *, node=H2, headers=()):
    upstream, body = Upstream(api.connect(node)), Body.of(json.dumps(document or {}).encode())
    head = await upstream.request("POST", target, headers=headers, body=body, upgrade=True)
    return upstream.raw() if head.is_upgraded else head.status


async def through(api, name, method, target, **options):
    """One call over a connection to *node*."""
    stream, inner = (
        await upgraded(api, f"/swarmlet/nodes/{name}/connect", **options),
        Api(None, None),
    )
    inner.connect = lambda *_: stream
    return await inner.call(method, target)


async def shell(api, node, line):
    stream = await upgraded(api, f"/swarmlet/nodes/{node}/shell", {"Command": line})
    if isinstance(stream, int):
        return stream
    async with stream:
        return dict(FrameReader().feed(b"".join([piece async for piece in stream])))


@pytest.mark.parametrize("name", ["h1", "h2", "h3"])
async def test_a_manager_connects_to_each_node(api, name):
    assert (await through(api, name, "GET", "/info")).json["Name"] == name


async def test_a_worker_reaches_only_itself(api):
    assert (await through(api, "h3", "GET", "/info", node=H3)).json["Name"] == "h3"
    assert await upgraded(api, "/swarmlet/nodes/h1/connect", node=H3) == 503
    assert await upgraded(api, "/swarmlet/nodes/h9/connect") == 404


async def test_the_node_applies_the_role_of_the_user(api):
    await api.call("POST", "/services/create", SPEC)
    site = Gated(api)
    viewer = (("Authorization", f"Bearer {await site.add('vera', 'viewer')}"),)
    assert SECRET.encode() in (await through(api, "h1", "GET", "/services")).text
    shown = await through(site, "h1", "GET", "/services", headers=viewer)
    assert (shown.json[0]["Spec"]["Name"], SECRET.encode() in shown.text) == ("web", False)
    for method, path in ("POST", "/swarm/leave"), ("GET", "/swarmlet/nodes/self/logs"):
        assert (await through(site, "h3", method, path, headers=viewer)).status == 403
    assert (await through(site, "h1", "GET", "/swarmlet/users/vera", headers=viewer)).status == 400


async def test_a_shell_is_in_the_history_and_can_be_forbidden(api):
    async def allow(is_allowed):
        swarm = (await api.call("GET", "/swarm")).json
        swarm["Spec"]["Swarmlet"]["NodeShell"] = is_allowed
        target = f"/swarm/update?version={swarm['Version']['Index']}"
        assert (await api.call("POST", target, swarm["Spec"])).status == 200

    assert await shell(api, "h3", "true") == 400  # older managers could not forbid it
    draft = Draft(api.fake.cluster.state)
    draft.put(replace(draft.state.cluster, level=SCHEMA))
    api.fake.cluster.commit(draft)
    assert await shell(api, "h3", "echo a; echo b >&2; exit 3") == {1: b"a\n", 2: b"b\n", 0: b"3"}
    await allow(False)
    assert await shell(api, "h3", "true") == await shell(api, "self", "true") == 403
    await allow(True)
    assert await shell(api, "self", "kill -9 $$") == {0: b"137"}
    entries = (await api.call("GET", "/swarmlet/history", node=H1)).json
    assert [one["Name"] for one in entries if one["Action"] == "shell"] == ["h2", "h3"]


async def test_a_report_has_each_node_and_no_secret(api, monkeypatch):
    monkeypatch.setattr(report, "OF_NODE", {"info.json": "/info", "lost.log": "/no/such"})
    await api.call("POST", "/services/create", SPEC | {"Labels": {"auth": SECRET}})
    data = base64.b64encode(b"named-like-a-secret\n").decode()
    await api.call("POST", "/secrets/create", {"Name": "key", "Data": data})
    await api.call("POST", "/networks/create", {"Name": "named-like-a-secret", "Driver": "overlay"})
    with tarfile.open(fileobj=io.BytesIO((await api.call("GET", "/swarmlet/report")).text)) as tar:
        files = {one.name.partition("/")[2]: tar.extractfile(one).read().decode() for one in tar}
    assert json.loads(files["services.json"])[0]["Spec"]["Name"] == "web"
    assert json.loads(files["nodes/h3/info.json"])["Name"] == "h3"
    assert "not found" in files["nodes/h1/lost.log.error"]
    assert "********" in [one["Name"] for one in json.loads(files["networks.json"])]
    assert [name for name, text in files.items() if SECRET in text or "-a-secret" in text] == []


@pytest.mark.parametrize(
    "line",
    [
        "join --token SWL1-hunter2hunter2hunter2-x",
        "key SWLKEY-1-hunter2hunter2hunter2",
        "Bearer SWU1-hunter2hunter2hunter2",
        "pull https://anna:hunter2@registry/x",
        "mount -o Password=hunter2,ro",
        'last log line: no login with hunter2\\"x',
    ],
)
def test_logs_lose_what_looks_like_a_secret(line):
    packed = report.pack({"daemon.log": f"before {line}\nafter\n"}, ['hunter2"x', "e"])
    with tarfile.open(fileobj=io.BytesIO(packed)) as tar:
        text = tar.extractfile("swarmlet-report/daemon.log").read().decode()
    assert "hunter2" not in text
    assert (text.split()[0], text.split()[-1]) == ("before", "after")
