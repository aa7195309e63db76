"""The flags of `service update` on specs as a daemon shows them, not as they were typed."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarmlet.api.convert.limits import LIFTED, read_limits
from swarmlet.cli.container_options import create_body
from swarmlet.cli.entry import read_plain
from swarmlet.cli.flags import find, without_host
from swarmlet.cli.run import run
from swarmlet.cli.service_options import CONFIGS, CONTAINER, LISTED, PORTS, SECRETS
from swarmlet.client.sync import Client
from swarmlet.fields.reader import Fields
from tests.cli.world import Shell, open_shell

#: For each list: an entry as it is added, and other words by which it is removed.
ENTRIES = {
    "--config": ("source=look,target=/etc/look", "look"),
    "--constraint": ("'Node.Role == worker'", "'NODE.role==Worker '"),
    "--container-label": ("a=1", "a"),
    "--device": ("/dev/null", "/dev/null:/dev/nil"),
    "--dns": ("10.0.0.1", "10.0.0.1"),
    "--dns-option": ("ndots:2", "ndots:2"),
    "--dns-search": ("plant", "plant"),
    "--env": ("A=1", "A"),
    "--generic-resource": ("ssd=2", "ssd"),
    "--group": ("5", "5"),
    "--host": ("db:10.0.0.9", "db"),
    "--label": ("a=1", "a"),
    "--log-opt": ("max-size=1m", "max-size"),
    "--mount": ("type=tmpfs,target=/data/", "/data"),
    "--network": ("shop", "shop"),
    "--placement-pref": ("spread=node.labels.zone", "spread=node.labels.zone"),
    "--publish": ("80-81:90-91/udp", "90-91/udp"),
    "--route": ("shop.example.com:80", "shop.example.com"),
    "--secret": ("token", "{token}"),
    "--sysctl": ("net.core.somaxconn=9", "net.core.somaxconn"),
    "--ulimit": ("nofile=10:20", "nofile"),
}


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    with open_shell(tmp_path, monkeypatch) as opened:
        (tmp_path / "file").write_text("x")
        yield opened


def say(shell: Shell, words: str) -> str:
    code, out, err = shell.type(f"swarmlet {words}")
    assert (code, err) == (0, ""), words
    return out.strip()


def stored(shell: Shell) -> Any:
    return json.loads(say(shell, "service inspect web"))[0]["Spec"]


def create(shell: Shell, flags: str = "") -> Any:
    say(shell, f"service create -d --name web {flags} busybox")
    return stored(shell)


def update(shell: Shell, flags: str) -> Any:
    say(shell, f"service update -d {flags} web")
    return stored(shell)


def test_every_list_loses_what_is_named_and_says_when_that_is_not_there(shell: Shell) -> None:
    token = say(shell, "secret create token file")
    say(shell, "config create look file")
    say(shell, "network create -d overlay shop")
    spec = create(shell, " ".join(f"{one.flag} {ENTRIES[one.flag][0]}" for one in LISTED))
    assert [one.flag for one in LISTED if not find(spec, one.path)] == ["--route"]
    assert "shop.example.com" in spec["Labels"]["swarmlet.routes"]  # routes are stored as a label
    removal = " ".join(f"{flag}-rm {key}" for flag, (_, key) in ENTRIES.items()).format(token=token)
    spec = update(shell, removal)
    assert [one.flag for one in LISTED if find(spec, one.path)] == []
    code, _, err = shell.type(f"swarmlet service update -d {removal} web")
    assert (code, err.count("removed nothing")) == (0, len(LISTED))
    assert "--network-rm shop removed nothing" in err, "as it was typed"
    code, _, err = shell.type("swarmlet service update -d --network-rm shpo web")
    assert (code, "--network-rm shpo removed nothing" in err) == (0, True)


def test_adding_what_is_there_changes_nothing(shell: Shell) -> None:
    first = "--env{0} A=1 --dns{0} 10.0.0.1 --placement-pref{0} spread=node.labels.zone"
    second = "--env B=2 --dns 10.0.0.2 --placement-pref spread=node.labels.rack"
    before = create(shell, f"{first.format('')} {second}")
    assert update(shell, first.format("-add")) == before


def test_a_flag_that_asks_for_what_holds_anyway_changes_nothing(shell: Shell) -> None:
    before = create(shell, "--log-driver local --log-opt max-file=2")
    assert update(shell, "--no-schedule-suspended --limit-pids -1 --log-driver ''") == before


def test_a_variable_that_is_not_set_here_is_not_set_in_the_tasks(shell: Shell) -> None:
    create(shell, "-e NOT_HERE=1 -e NOR_THIS")
    assert find(update(shell, "--env-add NOT_HERE"), CONTAINER)["Env"] == ["NOT_HERE", "NOR_THIS"]


def test_a_switch_of_security_is_said_in_any_of_dockers_ways(shell: Shell) -> None:
    path = f"{CONTAINER}.Privileges.NoNewPrivileges"
    assert find(create(shell, "--security-opt no-new-privileges=0"), path) is False
    assert find(update(shell, "--security-opt no-new-privileges:True"), path) is None, "the default"


def test_of_two_values_for_one_name_the_last_counts(shell: Shell) -> None:
    limits, last = (
        "--ulimit nofile=30 --ulimit nofile=40",
        [{"Name": "nofile", "Soft": 40, "Hard": 40}],
    )
    container = find(create(shell, f"-e A=1 -e A=2 {limits}"), CONTAINER)
    assert (container["Env"], container["Ulimits"]) == (["A=2"], last)
    options = read_plain([*limits.split(), "busybox"], run)
    assert options is not None
    assert create_body(options, "busybox", ())["HostConfig"]["Ulimits"] == last


def test_a_file_at_another_place_is_one_more(shell: Shell) -> None:
    say(shell, "secret create token file")
    say(shell, "config create look file")
    create(shell, "--secret token --config look")
    again = "source=token,target=/run/secrets/token,mode=0400"
    spec = update(shell, f"--secret-add {again} --config-add source=look,target=/etc/look")
    assert [one["File"]["Mode"] for one in find(spec, SECRETS)] == [0o400]
    assert [one["File"]["Name"] for one in find(spec, CONFIGS)] == ["look", "/etc/look"]


def test_only_what_is_named_goes(shell: Shell) -> None:
    ports = "-p 80:80 -p published=81,target=80,mode=host -p 10.0.0.1:82:82 -p 10.0.0.1:83:83"
    others = "--device gpu=0:0 --device gpu=0:1 --host db:10.0.0.8 --host db:10.0.0.9"
    create(shell, f"{ports} {others}")
    ports = "--publish-rm target=80,mode=host --publish-rm 82 --publish-add 82:82"
    spec = update(shell, f"{ports} --device-rm gpu=0:1 --host-rm db=10.0.0.9")
    assert [port["PublishedPort"] for port in find(spec, PORTS)] == [80, 83, 82]
    assert [port["Published"] for port in find(spec, "Swarmlet.Ports")] == [83]
    assert find(spec, "Swarmlet.Devices") == ["gpu=0:0"]
    assert find(spec, f"{CONTAINER}.Hosts") == ["10.0.0.8 db"]
    assert update(shell, "--publish-add 83:83") == spec, "it keeps its address"
    moved = update(shell, "--publish-add published=83,target=83,ip=10.0.0.7")
    assert [port["IP"] for port in find(moved, "Swarmlet.Ports")] == ["10.0.0.7"]
    again = "--publish-rm 83 --publish-add 83:83 --device-rm gpu=0:0"
    assert "Swarmlet" not in update(shell, again)
    assert without_host(["10.0.0.9 db store"], "db") == ["10.0.0.9 store"]


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ("--rollback --replicas 0", "leave out --replicas"),
        ("--rollback --no-tty", "leave out --tty"),
        ("--schedule-suspended", "need --schedule"),
        ("--autoscale-cpu 0.5", "need --autoscale-max"),
    ],
)
def test_a_flag_that_would_have_no_effect_is_refused(shell: Shell, flags: str, said: str) -> None:
    create(shell)
    update(shell, "--force")
    code, _, err = shell.type(f"swarmlet service update -d {flags} web")
    assert (code, said in err) == (2, True)


def test_a_setting_of_the_health_check_turns_it_on_again(shell: Shell) -> None:
    create(shell, "--no-healthcheck")
    assert find(update(shell, "--force"), f"{CONTAINER}.Healthcheck") == {"Test": ["NONE"]}
    assert find(update(shell, "--health-retries 2"), f"{CONTAINER}.Healthcheck") == {"Retries": 2}


def test_update_of_a_container_lifts_a_rate_with_0_and_shows_warnings(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent = []

    def post(client: Client, path: str, body: Any) -> Any:
        sent.append(body)
        return {"Warnings": ["Weight discarded"]}

    monkeypatch.setattr(Client, "post", post)
    answer = shell.type("swarmlet container update --limit-network-in 0 --blkio-weight 10 web")
    assert answer == (0, "web\n", "WARNING: Weight discarded\n")
    assert read_limits(Fields(sent[0])).network_in == LIFTED


def test_pretty_shows_init_ulimits_and_the_endpoint_mode(shell: Shell) -> None:
    create(shell, "--init --ulimit core=0:9 --endpoint-mode dnsrr")
    shown = " ".join(shell.type("swarmlet service inspect --pretty web")[1].split())
    for row in ("Init: yes", "Ulimits: core=0:9", "Endpoint mode: dnsrr"):
        assert row in shown


def test_a_drain_names_the_replicas_that_will_stop(shell):
    share = "volume-opt=type=cifs,volume-opt=device=//nas/a"
    for name, mount in (("db", "src=a"), ("reads", "src=a,ro"), ("shares", f"src=b,{share}")):
        say(shell, f"service create -d --replicas 3 --name {name} --mount {mount},dst=/a busybox")
    code, _, said = shell.type("swarmlet node update -d --availability drain h3")
    assert code == 0
    assert said == (
        "warning: 1 task of db cannot run until h3 is active again: its data is on this node: a\n"
    )
