"""`swarmlet fleet ca`: the roots of many sites as one bundle."""

from __future__ import annotations

lazy import re
lazy from concurrent.futures import ThreadPoolExecutor
lazy from contextlib import closing

from swarmlet.cli.app import App, Failure, complain, emit
from swarmlet.cli.declare import command, option, pass_app
lazy from swarmlet.cli.manysites import at_once, name_sites, select_sites, transport_to
lazy from swarmlet.cli.proxies import CA_PATH
lazy from swarmlet.client.sync import Client, ClientError, Refused
lazy from swarmlet.util.texts import printable

ONE_CERTIFICATE = r"-----BEGIN CERTIFICATE-----\n[A-Za-z0-9+/=\n]+-----END CERTIFICATE-----"


@command()
@option("--sites", default="all", metavar="SELECTOR", help="Names or labels (default: all).")
@pass_app
def ca(app: App, sites: str) -> int:
    """Print the roots of the sites' CAs for web sites, for devices that visit several sites.

    It exits with 1 if the root of a site is missing because that site did not answer.

    swarmlet fleet ca --sites region=north > roots.crt
    """
    connected, silent = select_sites(app, sites)

    def root_of(site: str) -> str | ClientError:
        """It is empty if the site has no CA."""
        with closing(Client(f"site {site}", transport=transport_to(app, site))) as client:
            try:
                root = client.get(CA_PATH)["Certificate"].strip()
            except ClientError as exc:
                return "" if isinstance(exc, Refused) and exc.status == 404 else exc
        return (
            root if re.fullmatch(ONE_CERTIFICATE, root) else ClientError("it sent no certificate")
        )

    with ThreadPoolExecutor(at_once(app)) as pool:
        roots = dict(zip(connected, pool.map(root_of, connected), strict=True))
    failed, total = False, len(connected) + len(silent)
    for site, root in roots.items():
        if isinstance(root, ClientError):
            complain(f"swarmlet: {site}: {printable(str(root))}")
            failed = True
        elif root:
            emit(f"# {site}\n{root}")
    name_sites("without a CA", [site for site, root in roots.items() if not root], total)
    name_sites("silent, and left out", silent, total)
    if not (silent or any(roots.values())):
        raise Failure("the bundle is empty; `ingress: {swarm_ca: true}` gives a site a CA")
    return int(failed or bool(silent))
