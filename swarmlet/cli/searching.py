"""`swarmlet search`."""

from __future__ import annotations

from swarmlet.cli.app import App
from swarmlet.cli.base import filter_option, filters_query, format_option, no_trunc_option
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.logins import auth_header
from swarmlet.cli.output import show
from swarmlet.util.texts import shortened

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

COLUMNS = (
    ("NAME", "Name"),
    ("DESCRIPTION", "Description"),
    ("STARS", "StarCount"),
    ("OFFICIAL", "IsOfficial"),
)
#: Characters of a description, as in Docker's list.
DESCRIPTION = 45


@command()
@option("--limit", type=int, default=25, help="Show at most this number of images (1 to 100).")
@filter_option
@format_option
@no_trunc_option
@argument("term", metavar="[REGISTRY/]TERM")
@pass_app
def search(app: App, term: str, limit: int, filters: Any, format_: str, no_trunc: bool) -> None:
    """Search a registry for images by a part of their name.

    swarmlet search nginx
    swarmlet search registry.local:5000/shop
    """
    query = {"term": term, "limit": limit, "filters": filters_query(filters)}
    found = app.client.call("GET", "/images/search", query=query, headers=auth_header(term))
    rows = [
        {
            "Name": row["name"],
            "Description": shortened(row["description"], DESCRIPTION, no_trunc),
            "StarCount": str(row["star_count"]),
            "IsOfficial": "[OK]" if row["is_official"] else "",
        }
        for row in found
    ]
    show(rows, COLUMNS, format_)
