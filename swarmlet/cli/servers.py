"""`swarmlet cri` and `swarmlet ingress serve`: start the optional servers of addons/."""

from __future__ import annotations

from swarmlet.cli.app import App, Failure, Misuse
from swarmlet.cli.declare import command, option, pass_app
lazy from swarmlet.addons.ingress import proxy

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


@command()
@option("--listen", default="0.0.0.0:80", help="Address and port for HTTP; '' for none.")
@option("--listen-tls", default="", help="Address and port for HTTPS, such as 0.0.0.0:443.")
@option(
    "--tls-cert",
    default="",
    metavar="PATH",
    help="Certificate for hosts that have none in the swarm, PEM.",
)
@option("--tls-key", default="", metavar="PATH", help="Their key, if it is not in the same file.")
@pass_app
def serve(app: App, listen: str, listen_tls: str, tls_cert: str, tls_key: str) -> None:
    """Hand requests to services by host and path, until SIGTERM.

    Runs on a manager, and may run on several. A service says what it wants by its label
    swarmlet.routes; `swarmlet apply` writes that for an Ingress of Kubernetes. Certificates are
    secrets with the label swarmlet.tls.

    swarmlet service create --name shop --label 'swarmlet.routes=shop.example.com 8080' shop:1
    swarmlet ingress serve
    """
    if tls_cert and not listen_tls:
        raise Misuse("--tls-cert needs --listen-tls, such as 0.0.0.0:443")
    proxy.run(app.host, listen, listen_tls, tls_cert, tls_key)
