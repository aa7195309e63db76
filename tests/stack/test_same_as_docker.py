"""The same Compose file through `docker stack deploy` and `swarmlet stack deploy`.

What the API shows of the two has to be equal: Docker's client is the judge of the reader.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import textwrap
from pathlib import Path
from typing import Any

import pytest

from swarmlet.client.sync import Client
from swarmlet.stack.plan import differences
from tests.api.fake import H1
from tests.cli.world import Shell, open_shell

pytestmark = pytest.mark.skipif(shutil.which("docker") is None, reason="no docker client here")
CASES = sorted((Path(__file__).parent / "same").glob("*.yaml"))
KINDS = ("networks", "secrets", "configs", "services")


def shown(path: Path) -> dict[str, dict[str, Any]]:
    """Everything that has a spec, by its name, with names in place of ids."""
    client = Client(f"unix://{path}")
    rows = {kind: client.get(f"/{kind}") for kind in KINDS}
    ids = {row["Id"]: row["Name"] for row in rows["networks"]}
    found: dict[str, dict[str, Any]] = {}
    for kind in KINDS[1:]:
        found[kind] = {row["Spec"]["Name"]: row["Spec"] for row in rows[kind]}
        ids |= {row["ID"]: row["Spec"]["Name"] for row in rows[kind]}
    for network in rows["networks"]:
        for key in ("Id", "Created", "IPAM"):
            del network[key]
        network["Options"].pop("com.docker.network.driver.overlay.vxlanid_list", None)
    found["networks"] = {row["Name"]: row for row in rows["networks"]}
    client.close()
    return {kind: _named(value, ids) for kind, value in found.items()}


def _named(value: Any, ids: dict[str, str]) -> Any:
    if isinstance(value, dict):
        return {key: _named(one, ids) for key, one in value.items()}
    if isinstance(value, list):
        return [_named(one, ids) for one in value]
    return ids.get(value, value) if isinstance(value, str) else value


def lay_out(folder: Path, text: str) -> Path:
    """The file and what it refers to."""
    (folder / "token").write_text("s3cret")
    (folder / "page").write_text("hello")
    (folder / "web.env").write_text("LEVEL=3\nCOLOUR=green\n")
    (folder / "compose.yaml").write_text(text)
    return folder / "compose.yaml"


def make_external(shell: Shell, text: str) -> None:
    for name in re.findall(r"^# external network (\S+)", text, re.MULTILINE):
        assert shell.type(f"swarmlet network create {name}")[0] == 0


def docker(shell: Shell, *words: str) -> None:
    environment = {
        **os.environ,
        "HOME": str(shell.folder),
        "DOCKER_HOST": f"unix://{shell.paths[H1]}",
    }
    subprocess.run(["docker", *words], env=environment, check=True, timeout=60)


@pytest.mark.parametrize("case", CASES, ids=lambda path: path.stem)
def test_the_services_are_those_of_docker(
    case: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLOUR", "blue")
    text = case.read_text()
    found = []
    for name in ("docker", "swarmlet"):
        folder = tmp_path / name
        folder.mkdir()
        with open_shell(folder, monkeypatch) as shell:
            path = lay_out(tmp_path, text)
            make_external(shell, text)
            if name == "docker":
                docker(shell, "stack", "deploy", "--detach=true", "-c", str(path), "shop")
            else:
                code, _, error = shell.type(f"swarmlet stack deploy -d -c {path} shop")
                assert code == 0, error
            found.append(shown(shell.paths[H1]))
    theirs, ours = found
    assert theirs["services"], "there is something to compare"
    assert "\n".join(differences(theirs, ours)) == ""
    assert ours == theirs


@pytest.mark.parametrize("case", CASES, ids=lambda path: path.stem)
def test_what_runs_can_be_exported_and_deployed_again(
    case: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_shell(tmp_path, monkeypatch) as shell:
        path = lay_out(tmp_path, case.read_text())
        make_external(shell, case.read_text())
        assert shell.type(f"swarmlet stack deploy -d -c {path} shop")[0] == 0
        code, _, error = shell.type("swarmlet export --as compose -o out.yaml shop")
        assert (code, error) == (0, "")
        assert shell.type("swarmlet stack diff --prune -c out.yaml") == (
            0,
            "Nothing would change.\n",
            "",
        )


def test_dockers_client_deploys_an_export(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its schema takes a published port and a file's mode as numbers only."""
    text = """
        services:
          web: {image: "busybox:1", ports: ["8080:80"], secrets: [{source: token, mode: 0440}]}
        secrets: {token: {file: token}}
        """
    with open_shell(tmp_path, monkeypatch) as shell:
        path = lay_out(tmp_path, textwrap.dedent(text))
        assert shell.type(f"swarmlet stack deploy -d -c {path} shop")[0] == 0
        before = shown(shell.paths[H1])["services"]
        exported = shell.type("swarmlet export --as compose shop")[1]
        assert "mode: 0440\n" in exported
        path.write_text(exported.removeprefix("name: shop\n"))
        assert shell.type("swarmlet service rm -d shop_web")[0] == 0
        options = "--detach=true", "--resolve-image=never"
        docker(shell, "stack", "deploy", *options, "-c", str(path), "shop")
        (old,), (new,) = before.values(), shown(shell.paths[H1])["services"].values()
        assert new["EndpointSpec"] == old["EndpointSpec"]
        assert new["TaskTemplate"]["ContainerSpec"]["Secrets"][0]["File"]["Mode"] == 0o440
