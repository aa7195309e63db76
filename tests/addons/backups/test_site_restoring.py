"""What a site's restore reports as missing, which replicas it frees, and the take-over's mark."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import Mock

import pytest

from swarmlet.addons.backups import restoring
from swarmlet.addons.backups.catalog import Manifest, Snapshot, Volume
from swarmlet.addons.backups.restic import BackupError
from swarmlet.addons.backups.takeover import check_mark


def client_with(answers: dict[str, Any]) -> Mock:
    return Mock(get=lambda path, **_: answers[path])


def mark(cluster: str, number: int) -> Snapshot:
    return Snapshot("id", 0.0, (f"taken-over={cluster}", f"takeover={number}"))


@pytest.mark.parametrize(("own", "saves"), [(7, 0), (8, 1)])
def test_a_take_over_is_marked_once(own: int, saves: int) -> None:
    restic = Mock(snapshots=lambda: [mark("c", 5), mark("c", 7), mark("other", 9)])
    check_mark(client_with({"/swarm": {"ID": "c"}, restoring.PATH: {"Takeover": own}}), restic)
    assert restic.save.call_count == saves


@pytest.mark.parametrize("own", [0, 5])
def test_a_swarm_that_was_taken_over_makes_no_backup(own: int) -> None:
    client = client_with({"/swarm": {"ID": "c"}, restoring.PATH: {"Takeover": own}})
    with pytest.raises(BackupError, match="has taken this swarm over"):
        check_mark(client, Mock(snapshots=lambda: [mark("c", 5), mark("c", 7)]))


def saved(name: str, snapshot: str = "s", **options: str) -> Volume:
    return Volume(
        name=name,
        node="b",
        hostname="h2",
        is_used=True,
        run="r",
        snapshot=snapshot,
        options=options,
    )


def test_only_replicas_with_all_their_data_are_freed(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "restore_volume", "restore_directory", "takeover":
        monkeypatch.setattr(restoring, name, Mock())
    volumes = (
        saved("data"),
        saved("cache", ""),
        saved("share", "", type="nfs", device=":/export"),
        saved("disk", "", o="bind", device="/mnt/disk"),
    )
    directories = saved("/srv/shop"), saved("/srv/shop2", "")
    manifest = Manifest(run="r", node="a", state="s", volumes=volumes, directories=directories)
    needs = {
        "whole": (["data", "cache"], ["/srv/shop/uploads"]),
        "directory": ([], ["/srv/shop"]),
        "no-directory": (["data"], ["/srv/shop2"]),
        "no-disk": (["disk"], []),
    }
    bindings = [
        {"Service": name, "Slot": 1, "NodeID": "b", "Hostname": "h2"}
        | {"Volumes": need[0], "Directories": need[1]}
        for name, need in needs.items()
    ]
    client = client_with(
        {
            "/info": {"Swarm": {"LocalNodeState": "inactive"}},
            "/volumes": {"Volumes": []},
            "/nodes": [{"ID": "a"}, {"ID": "b"}],
            "/swarmlet/bindings": bindings,
        }
    )
    client.stream.return_value = [json.dumps({"Excluded": ["cache"]}).encode()]
    restic = Mock(password="secret", snapshots=lambda: [Snapshot("s", 0.0, ("run=r", "cluster=c"))])
    said: list[str] = []
    site = restoring.SiteRestore(client, restic, manifest, {"mode": "take-over"}, said.append)
    site.check()
    site.run(replace_nodes=True)

    assert [line.split()[2] for line in said if line.startswith("Restored")] == [
        "data",
        "/srv/shop",
    ]
    assert [line.split()[1] for line in site.missing] == ["disk", "/srv/shop2"]
    freed = [call.args[0].split("/")[3] for call in client.post.call_args_list]
    assert freed == ["whole", "directory"]


def test_services_that_do_not_run_are_named_with_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restoring, "STEADY_SECONDS", 0.0)
    well = {"RunningTasks": 2, "DesiredTasks": 2, "State": "running", "Reason": ""}
    down = well | {"RunningTasks": 0, "State": "down", "Reason": "no such image"}
    rows = ("web", "Replicated", well), ("db", "Global", down), ("job", "ReplicatedJob", down)
    services = [
        {"Spec": {"Name": name, "Mode": {mode: {}}}, "ServiceStatus": status}
        for name, mode, status in rows
    ]
    client = client_with({"/services": services})
    found = restoring.wait_for_services(client, 0.0)
    assert found == {"db": "runs 0 of 2 replicas: no such image", "web": ""}
