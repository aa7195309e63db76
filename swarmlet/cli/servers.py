"""`swarmlet cri`: starts the optional server for a kubelet."""

from __future__ import annotations

from swarmlet.cli.app import App, Failure
from swarmlet.cli.declare import command, option, pass_app

DEFAULT = "unix:///run/swarmlet/cri.sock"


@command()
@option("--listen", default=DEFAULT, help=f"Socket to listen on ({DEFAULT}).")
@pass_app
def cri(app: App, listen: str) -> None:
    """Serve Kubernetes' container runtime interface, for a kubelet and `crictl`, until SIGTERM.

    swarmlet cri --listen unix:///run/swarmlet/cri.sock
    """
    try:
        from swarmlet.addons.cri.server import run
    except ModuleNotFoundError as exc:
        text = f"the package {exc.name} is missing; install swarmlet[build]"
        raise Failure(text) from None
    run(app.host, listen)
