"""`swarmlet fleet dns`: the domains for which the hub answers the DNS-01 challenges of sites."""

from __future__ import annotations

from swarmlet.cli.app import App, Misuse, complain
from swarmlet.cli.common import format_option
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import show

PATH = "/swarmlet/fleet/dns"


@command()
@option("--secret", metavar="SECRET", help="Secret with the DNS provider's settings; '' for none.")
@option("--grant", multiple=True, metavar="DOMAIN", help="Give the sites it and all names below.")
@option("--revoke", multiple=True, metavar="DOMAIN", help="Take a domain back from the sites.")
@format_option
@argument("sites", nargs=-1, metavar="[SITE]...")
@pass_app
def dns(
    app: App,
    sites: tuple[str, ...],
    secret: str | None,
    grant: tuple[str, ...],
    revoke: tuple[str, ...],
    format_: str,
) -> None:
    """Let sites get certificates by DNS-01 with this hub's credentials, and list their domains.

    A site uses that with `ingress enable --acme EMAIL --acme-dns-hub`.

    swarmlet fleet dns --secret dns --grant shop07.example.com shop07
    """
    if (grant or revoke) and not sites:
        raise Misuse("name the sites, as in --grant shop07.example.com shop07")
    if grant or revoke or secret is not None:
        change = {"Sites": list(sites), "Grant": list(grant), "Revoke": list(revoke)}
        app.client.post(PATH, change | ({} if secret is None else {"Secret": secret}))
    found = app.client.get(PATH)
    rows = [
        {"Site": site, "Domains": ", ".join(domains)}
        for site, domains in sorted(found["Sites"].items())
        if not sites or site in sites
    ]
    show(rows, (("SITE", "Site"), ("DOMAINS", "Domains")), format_)
    if not found["Secret"]:
        complain("the hub has no DNS provider, so it answers no challenge; give it --secret")
