"""`--sites` and `fleet ca`, against a small hub whose sites all lead to one fake cluster."""

import io
import json
import os
import sys
from functools import partial

import pytest
import trio

from swarmlet.cli import manysites
from swarmlet.docker.multiplexing import STDOUT, encode_frame
from swarmlet.http.exchange import Streamed, Upgraded, error_response, json_response
from swarmlet.http.listeners import serve_unix
from swarmlet.http.serving import serve_stream
from tests.api.fake import H1
from tests.cli.world import open_shell

ROOT = "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n"


class Hub:
    def __init__(self, shell):
        self.regions = {"s10": "south", "s2": "north", "s1": "north"}
        self.silent, self.changes, self.answers = set(), [], {}
        self.open = self.most_open = 0
        self._router, path = shell.fake.router(H1), shell.folder / "hub.sock"
        shell.type("swarmlet service create --detach --name web nginx")
        start = partial(shell.fake.nursery.start, serve_unix, path, self._respond)
        trio.from_thread.run(start, trio_token=shell.loop)
        self.type = lambda line: shell.type(f"swarmlet -H unix://{path} {line}")

    async def _respond(self, request):
        if request.path.endswith("/connect"):
            respond = partial(self._at_site, request.path.split("/")[-2])
            return Upgraded(lambda stream: serve_stream(stream, respond))
        return json_response(
            [
                {
                    "Name": name,
                    "Labels": {"region": region},
                    "Verdict": "silent" if name in self.silent else "well",
                }
                for name, region in self.regions.items()
            ]
        )

    async def _at_site(self, site, request):
        self.open += 1
        self.most_open = max(self.open, self.most_open)
        await trio.sleep(0.01)
        self.open -= 1
        if request.method != "GET":
            self.changes.append((site, await request.body.read()))
            return json_response({"ID": "new"})
        return self.answers.get((site, request.path)) or await self._router.respond(request)


@pytest.fixture
def hub(tmp_path_factory, monkeypatch):
    with open_shell(tmp_path_factory.mktemp("hub"), monkeypatch) as shell:
        yield Hub(shell)


def give_input(monkeypatch, text, *, is_terminal):
    stream = io.TextIOWrapper(io.BytesIO(text.encode()))
    stream.isatty = lambda: is_terminal
    monkeypatch.setattr(sys, "stdin", stream)


def test_tables_get_a_column_json_a_field_and_other_lines_a_prefix(hub):
    def lines(line):
        code, out, err = hub.type(f"--sites {line}")
        assert (code, err) == (0, "")
        return out.splitlines()

    table = [line.split()[:3:2] for line in lines("all service ls")]
    assert table == [["SITE", "NAME"], ["s1", "web"], ["s2", "web"], ["s10", "web"]]
    assert lines("s1 service ls --format 'table {{.Name}}'") == ["SITE   NAME", "s1     web"]
    assert lines("s1,s2 service ls --format '{{.Site}}:{{.Name}}'") == ["s1:web", "s2:web"]
    assert lines("s10,s1 service ls --format '{{.Name}}'") == ["s1  | web", "s10 | web"]
    for command in "service ls", "members", "version":
        found = lines(f"region=north {command} --format json")
        assert {json.loads(line)["Site"] for line in found} == {"s1", "s2"}
    whole = json.loads("".join(lines("region=north service inspect web")))
    assert [(one["Site"], one["Spec"]["Name"]) for one in whole] == [("s1", "web"), ("s2", "web")]


def test_failed_and_silent_sites_are_named_and_the_others_go_on(hub):
    hub.silent = {"s10"}
    assert hub.type("--sites all service ls")[::2] == (
        1,
        "swarmlet: silent, and left out (1 of 3): s10\n",
    )
    for answer in error_response(500, "its disk is full"), json_response([{}]):
        hub.answers["s1", "/services"] = answer
        code, out, err = hub.type("--sites region=north service ls")
        assert (code, [line.split()[0] for line in out.splitlines()]) == (1, ["SITE", "s2"])
        assert err.startswith("s1 | ")
        assert err.endswith("swarmlet: exit code 1 (1 of 2): s1\n")
    assert hub.type("--sites s10 service ls")[:2] == (1, "")


@pytest.mark.parametrize(
    ("answer", "is_terminal", "flag", "is_done"),
    [
        ("y\n", True, "", True),
        ("\n", True, "", False),
        ("y\n", False, "", False),
        ("", False, "-y", True),
    ],
)
def test_a_change_needs_the_users_agreement(hub, monkeypatch, answer, is_terminal, flag, is_done):
    give_input(monkeypatch, answer, is_terminal=is_terminal)
    code, _, err = hub.type(f"--sites all {flag} secret rm key")
    assert (code, len(hub.changes)) == ((0, 3) if is_done else (1, 0))
    assert err.count("may change these sites: s1, s2, s10\n") == (not flag)
    assert ("--yes" in err) != is_done


def test_each_site_gets_all_of_standard_input(hub, monkeypatch):
    give_input(monkeypatch, "hunter2", is_terminal=False)
    assert hub.type("--sites all --yes secret create key -")[0] == 0
    assert [json.loads(body)["Data"] for _, body in hub.changes] == ["aHVudGVyMg=="] * 3


def test_only_a_few_sites_are_asked_at_a_time(hub, monkeypatch):
    monkeypatch.setattr(manysites, "AT_ONCE", 3)
    hub.regions = {f"s{number}": "north" for number in range(20)}
    assert len(hub.type("--sites all network ls -q")[1].splitlines()) % 20 == 0
    assert 1 < hub.most_open <= 3


@pytest.mark.parametrize("command", ["logs -f x", "service logs -f --raw web"])
def test_all_sites_are_followed_at_once(hub, monkeypatch, command):
    monkeypatch.setattr(manysites, "AT_ONCE", 1)
    following = []

    async def produce(send):
        following.append(send)
        with trio.fail_after(60):
            while len(following) < 3:  # noqa: ASYNC110
                await trio.sleep(0.01)
        await send(encode_frame(STDOUT, b"2027-01-01T00:00:00.000000000Z a=b hello\n"))

    service = json.loads(hub.type("--sites s1 service inspect web")[1])[0]["ID"]
    for site in hub.regions:
        hub.answers[site, "/containers/x/json"] = json_response(
            {"Id": "x", "Config": {"Tty": False}}
        )
        for path in "/containers/x/logs", f"/services/{service}/logs":
            hub.answers[site, path] = Streamed(200, produce)
    code, out, _ = hub.type(f"--sites all {command}")
    shown = sorted((line.split()[0], line.split()[-1]) for line in out.splitlines())
    assert (code, shown) == (0, [("s1", "hello"), ("s10", "hello"), ("s2", "hello")])


@pytest.mark.parametrize(
    ("line", "code", "said"),
    [
        ("--sites '' service ls", 2, "write `all`"),
        ("--sites s1,s3 service ls", 1, "there is no site s3"),
        ("--sites region=west service ls", 1, "no site matches"),
        ("--sites all --site s1 service ls", 2, "exclude each other"),
        ("--yes service rm web", 2, "goes with --sites"),
        ("--sites all service ls --wrong", 2, "No such option"),
        ("--sites all audit", 1, "works only on the daemon's machine"),
        ("--sites all -y backup save -o file", 2, "one site at a time"),
        ("--sites all -y create --cidfile file nginx", 2, "the same file"),
        ("--sites all -y secret create key pipe", 2, "only once"),
    ],
)
def test_a_mistake_is_said_once_and_changes_nothing(hub, line, code, said):
    os.mkfifo("pipe")
    found, out, err = hub.type(line)
    assert (found, out, len(err.splitlines()), said in err, hub.changes) == (code, "", 1, True, [])


def test_the_bundle_has_each_root_and_says_which_are_missing(hub):
    path = "/swarmlet/ingress/ca"
    for site, text in ("s1", "AAAA"), ("s2", "BBBB"):
        hub.answers[site, path] = json_response({"Certificate": ROOT.format(text)})
    hub.answers["s10", path] = error_response(404, "none")
    first, second = f"# s1\n{ROOT.format('AAAA')}", f"# s2\n{ROOT.format('BBBB')}"
    assert hub.type("fleet ca") == (0, first + second, "swarmlet: without a CA (1 of 3): s10\n")
    assert hub.type("fleet ca --sites s10")[:2] == (1, "")
    hub.answers["s2", path] = json_response({"Certificate": ROOT.format("BBBB") * 2})
    assert hub.type("fleet ca --sites region=north")[:2] == (1, first)
    hub.silent = {"s2"}
    assert hub.type("fleet ca --sites region=north")[:2] == (1, first)
