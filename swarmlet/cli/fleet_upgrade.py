"""`swarmlet fleet upgrade`: rolls a release of swarmlet out to sites."""

from __future__ import annotations

from typing import Any

from swarmlet.cli.app import App, Failure, emit
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.fleet import DURATION, PATH
from swarmlet.cli.fleet_rollout import (
    read_selector,
    rollout_body,
    selected_sites,
    show_waves,
    watch,
    wave_options,
)
from swarmlet.cli.upgrade import describe_package, upload_package
from swarmlet.model.fleet import UPGRADE


@command()
@option("--timeout", type=DURATION, help="Time for a node to become healthy (default: 5m).")
@option("--monitor", type=DURATION, help="Time for which it must stay healthy (default: 10s).")
@wave_options
@argument("files", metavar="PACKAGE-FILE...", nargs=-1, required=True)
@pass_app
def upgrade(
    app: App,
    files: tuple[str, ...],
    to: tuple[tuple[str, str], ...],
    plan: bool,
    detach: bool,
    **options: Any,
) -> None:
    """Upgrade swarmlet on sites, in waves. Exit with 1 if the rollout halts.

    Give a .deb or an archive for each architecture. `fleet rollout` steers it under the name
    swarmlet. The hub itself is upgraded with `swarmlet upgrade`.

    swarmlet fleet upgrade swarmlet_1.0.1_amd64.deb --to region=north --soak 1h
    """
    selector = read_selector(to)
    packages = {file: describe_package(file) for file in files}
    sites, release = selected_sites(app, selector), packages[files[0]]["Version"]
    body = rollout_body(selector, options) | {"Packages": list(packages.values())}
    planned = app.client.post(f"{PATH}/upgrade/plan", body)  # it refuses before a long upload
    if set(sites) <= set(planned["Ahead"]):
        raise Failure(f"these sites run a newer version than {release}, and none is downgraded")
    if plan:
        emit(f"Version: {release}")
        show_waves(planned)
        return
    for file, package in packages.items():
        upload_package(app, f"{PATH}/upgrade", file, package)
    number = app.client.post(f"{PATH}/upgrade", body)["Revision"]
    emit(f"Version {release} is being rolled out. See `swarmlet fleet rollout status {UPGRADE}`.")
    if not detach:
        watch(app, UPGRADE, number)
