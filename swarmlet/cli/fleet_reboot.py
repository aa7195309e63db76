"""`swarmlet fleet reboot`: has sites reboot their hosts, in waves."""

from __future__ import annotations

from functools import partial
from typing import Any

from swarmlet.cli.app import App, emit
from swarmlet.cli.declare import command, pass_app
from swarmlet.cli.fleet import PATH
from swarmlet.cli.fleet_rollout import (
    read_selector,
    rollout_body,
    selected_sites,
    show_waves,
    watch,
    wave_options,
)
from swarmlet.cli.node_reboot import reboot_options
from swarmlet.model.fleet import REBOOT


@command()
@reboot_options
@partial(wave_options, fetches=False)
@pass_app
def reboot(
    app: App, to: tuple[tuple[str, str], ...], plan: bool, detach: bool, **options: Any
) -> None:
    """Reboot the hosts of sites, in waves. Exit with 1 if the rollout halts.

    Each site does as `node reboot --all` does. `fleet rollout` steers it under the name
    swarmlet-reboot.

    swarmlet fleet reboot --required --to region=north
    """
    selector = read_selector(to)
    selected_sites(app, selector)
    body = rollout_body(selector, options)
    if plan:
        show_waves(app.client.post(f"{PATH}/reboot/plan", body))
        return
    number = app.client.post(f"{PATH}/reboot", body)["Revision"]
    emit(f"The sites are rebooting. See `swarmlet fleet rollout status {REBOOT}`.")
    if not detach:
        watch(app, REBOOT, number)
