"""Lines of Docker's manual and of scripts do the same here as with Docker's client."""

from __future__ import annotations

import io
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarmlet.api.convert.build import read_build
from swarmlet.api.convert.service import read_service_spec
from swarmlet.build.request import BuildRequest
from swarmlet.cli.app import Failure
from swarmlet.engine.spec import limits_of
from swarmlet.images.manifest import Platform
from swarmlet.model.validation import check_service
from tests.cli.world import Shell, open_shell


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    with open_shell(tmp_path, monkeypatch) as opened:
        yield opened


def out(shell: Shell, words: str) -> str:
    code, said, complaint = shell.type(f"swarmlet {words}")
    assert code == 0, complaint
    return said


def test_lists(shell: Shell) -> None:
    header = out(shell, r"volume ls --format 'table{{.Name}}\t{{.Mountpoint}}'")
    assert header.split() == ["VOLUME", "NAME", "MOUNTPOINT"]
    Path("file").write_text("some text")
    for name in ("x10", "x9"):
        out(shell, f"volume create {name}")
        out(shell, f"config create {name} file")
        out(shell, f"network create {name}")
    for kind in ("volume", "config", "network"):
        assert out(shell, f"{kind} ls -q -f name=x --format '{{{{.Name}}}}'") == "x9\nx10\n"
    assert out(shell, "ps -q --format '{{.Nothing}}'") == ""
    volumes = json.loads(out(shell, "system df -v --format json"))["Volumes"]
    assert [(one["Name"], one["Links"]) for one in volumes] == [("x9", "0"), ("x10", "0")]


def test_an_empty_variable_of_a_script_says_nothing(shell: Shell) -> None:
    out(shell, "volume create data")
    assert out(shell, "volume ls -q -f ''") == "data\n"
    for words in ("--name plain", "--name odd --tty=false"):  # the second line is click's to read
        out(shell, f"service create -d --userns '' {words} busybox")
    # It would remove all.
    assert shell.type("swarmlet volume prune -af --filter ''")[0] == 2
    assert shell.type("swarmlet volume prune -af --filter ' =x'")[0] == 2


def test_a_service_may_reserve_more_than_its_limit(shell: Shell) -> None:
    limits = "--limit-memory 10m --reserve-memory 20m --limit-cpu 0.1 --reserve-cpu 0.2"
    out(shell, f"service create -d --name web {limits} busybox")
    spec = read_service_spec(json.loads(out(shell, "service inspect -f '{{json .Spec}}' web")))
    check_service(spec)
    assert spec.task.reservations.memory_bytes == 20 << 20
    assert limits_of(spec.task).memory_reservation_bytes == 10 << 20


def test_a_history_without_a_limit_is_a_long_one(shell: Shell) -> None:
    out(shell, "swarm update --task-history-limit -1")
    template = "{{.Swarm.Cluster.Spec.Orchestration.TaskHistoryRetentionLimit}}"
    assert out(shell, f"info -f '{template}'") == "1000\n"


def test_generic_resources_are_devices(shell: Shell) -> None:
    def reserved() -> str:
        each = "{{.DiscreteResourceSpec.Kind}}={{.DiscreteResourceSpec.Value}} "
        path = ".Spec.TaskTemplate.Resources.Reservations.GenericResources"
        return out(shell, f"service inspect -f '{{{{range {path}}}}}{each}{{{{end}}}}' web")

    usual = "--isolation Default --limit-memory 9m --memory-swappiness 0"
    out(shell, f"service create -d --name web {usual} --generic-resource gpu=2 busybox")
    assert reserved() == "gpu=2 \n"
    assert '"SwapBytes": 0' in out(shell, "service inspect web")
    out(shell, "service update -d --generic-resource-add gpu=1 --generic-resource-add ssd=3 web")
    assert reserved() == "gpu=1 ssd=3 \n"
    out(shell, "service update -d --generic-resource-rm gpu web")
    assert reserved() == "ssd=3 \n"


def test_settings_of_snapshots_are_stored(shell: Shell) -> None:
    out(shell, "swarm update --max-snapshots 2")
    out(shell, "swarm update --snapshot-interval 50")
    template = "{{with .Swarm.Cluster.Spec.Raft}}{{.KeepOldSnapshots}} {{.SnapshotInterval}}{{end}}"
    assert out(shell, f"info -f '{template}'") == "2 50\n"


def test_templates_may_ask_for_what_a_swarms_object_lacks(shell: Shell) -> None:
    out(shell, "service create -d --name web --mode global busybox")
    template = (
        "{{if or .UpdateStatus .Spec.Mode.Replicated .Spec.TaskTemplate.Networks}}?{{end}}"
        "{{.Endpoint.Ports}}{{.Spec.TaskTemplate.ContainerSpec.Env}}"
        "{{with .Spec.TaskTemplate}}{{.Resources.Limits.NanoCPUs}} {{.ContainerSpec.TTY}}{{end}}"
    )
    assert out(shell, f"service inspect -f '{template}' web") == "[][]0 false\n"
    template = "{{.Spec.Name}}{{if .ManagerStatus}}{{.ManagerStatus.Leader}}{{else}}worker{{end}}"
    assert out(shell, f"node inspect -f '{template}' h1 h2 h3") == "true\nfalse\nworker\n"
    assert shell.type("swarmlet service inspect -f '{{.Env}}' web")[0] == 1


def test_templates(shell: Shell) -> None:
    Path("file").write_text("some text")
    out(shell, "config create site file")
    template = '{{printf "%s" .Spec.Data}} {{json .Spec.Data}}'
    assert out(shell, f"config inspect -f '{template}' site") == 'some text "c29tZSB0ZXh0"\n'
    assert out(shell, "config inspect -f pretty site").endswith("Data:\nsome text\n")
    out(shell, "network create --subnet 10.7.0.0/24 yard")
    template = "{{range .IPAM.Config}}{{.Subnet}} {{.IPRange}}.{{end}}"
    assert out(shell, f"network inspect -f '{template}' yard") == "10.7.0.0/24 .\n"
    out(shell, "volume create data")
    assert out(shell, "volume inspect -f '{{.Status}}' data") == "map[]\n"
    assert out(shell, "version -f '{{.Client.Os}}'") == "linux\n"


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ("network inspect ''", 1, "is empty"),
        ("inspect ''", 1, "is empty"),
        ("top ''", 1, "is a name or an id empty?"),
        ("service update ''", 1, "is a name or an id empty?"),
        ("volume create --name one other", 2, "named twice"),
        ("volume prune -af --filter all=false", 2, "exclude each other"),
        ("network create --ingress --attachable door", 1, "cannot be attachable"),
        ("network create --ipam-driver dhcp yard", 1, "'dhcp' is not known"),
        ("build --sbom=true .", 2, "attestations are not supported"),
        ("rmi nothing", 1, "No such image"),
        ("rmi --force --no-prune nothing", 0, "No such image"),
    ],
)
def test_complaints(shell: Shell, words: str, code: int, said: str) -> None:
    ended, _, complaint = shell.type(f"swarmlet {words}")
    assert (ended, said in complaint) == (code, True), complaint


def test_images_count_their_containers(shell: Shell) -> None:
    tarfile.open("root.tar", "w").close()
    out(shell, "import root.tar box")
    assert out(shell, "images -q --format '{{.Repository}} {{.Containers}}' box") == "box 0\n"


def test_load_says_which_image_loses_its_name(shell: Shell) -> None:
    tarfile.open("root.tar", "w").close()
    out(shell, "import root.tar box")
    out(shell, "save -o box.tar box")
    assert out(shell, "load box.tar") == "Loaded image: box:latest\n"
    other = out(shell, "import -m other root.tar box").strip()
    _, said, remark = shell.type("swarmlet load box.tar")
    assert (said, f"{other}, loses the name" in remark) == ("Loaded image: box:latest\n", True)


def test_flags_of_networks(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[Any] = []

    def post(_: object, path: str, document: Any) -> Any:
        sent.append(document)
        return {"Id": path}

    monkeypatch.setattr("swarmlet.client.sync.Client.post", post)
    out(shell, "network create --subnet 10.7.0.0/24,fd00::/64 --gateway fd00::9,10.7.0.9 yard")
    assert [one["Gateway"] for one in sent[-1]["IPAM"]["Config"]] == ["10.7.0.9", "fd00::9"]
    out(shell, "network create --ipam-driver default --ipam-opt a=b yard")
    assert (sent[-1]["Driver"], sent[-1]["IPAM"]["Options"]) == ("overlay", {"a": "b"})
    for flag in ("--scope local", "-o com.docker.network.bridge.enable_icc=false"):
        out(shell, f"network create {flag} yard")
        assert sent[-1]["Driver"] == "bridge"
    out(shell, "network connect --alias a,b --link-local-ip 169.254.0.1,169.254.0.2 yard web")
    endpoint = sent[-1]["EndpointConfig"]
    assert (endpoint["Aliases"], len(endpoint["IPAMConfig"]["LinkLocalIPs"])) == (["a", "b"], 2)
    out(shell, """network connect --driver-opt 'a=b,"c=d,e"' --driver-opt x.sysctls=f,g yard web""")
    assert sent[-1]["EndpointConfig"]["DriverOpts"] == {"a": "b", "c": "d,e", "x.sysctls": "f,g"}


def test_flags_of_builds(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[BuildRequest] = []

    def take(_: object, body: Iterator[bytes], **__: object) -> None:
        asked.append(read_build(json.loads(next(body)), Platform("linux", "amd64")))
        raise Failure("")

    def build(words: str) -> BuildRequest:
        complaint = shell.type(f"swarmlet build {words}")[2]
        assert asked, complaint
        return asked.pop()

    monkeypatch.setattr("swarmlet.cli.build._events", take)
    monkeypatch.setenv("TOKEN", "not for the image")
    Path("Dockerfile").write_text("FROM scratch\n")
    assert build("--label TOKEN --label bare .").labels == {"TOKEN": "", "bare": ""}
    assert len(build("--platform amd64 --platform arm64 .").platforms) == 2
    lists = build("--no-cache-filter a,b --allow device,network.host --add-host a:::1,b:::2 .")
    assert [len(one) for one in (lists.no_cache_of, lists.allowed, lists.hosts)] == [2, 2, 2]
    assert build("--rm --force-rm --provenance=false --sbom false .") == build(".")
    limits = ("-c 5", "--cpu-quota 5000", "--cpu-period 5000", "--cpuset-cpus 0", "--cpuset-mems 0")
    for flag in (*limits, "--memory-swap 128m", "--memory-swap -1"):
        assert build(f"-m 64m {flag} .").limits != build("-m 64m .").limits, flag
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"FROM a\n")))
    assert build("-f - http://localhost/shop.git").text == b"FROM a\n"
