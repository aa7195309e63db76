"""Images at a registry, by a part of their name."""

from __future__ import annotations

from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import Answer, ApiError, json_response
from swarmlet.api.calls.filters import parse_filters, wants_true
from swarmlet.api.calls.rights import Right
from swarmlet.util.numerals import is_number

SEARCH_MAX = 100


async def search_images(call: Call) -> Answer:
    """`docker search`."""
    query = call.request.query
    filters = parse_filters(query, ("is-official", "is-automated", "stars"))
    limit = query.number("limit", 25)
    if not query.text("term"):
        raise ApiError(400, "term: say what to search for")
    if not 1 <= limit <= SEARCH_MAX:
        raise ApiError(400, f"limit: {limit} is outside the range of [1, {SEARCH_MAX}]")
    # Loaded when it is used: it brings TLS and much else with it.
    from swarmlet.images.credentials import decode_credentials_untrusted
    from swarmlet.images.searching import search

    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    found = await search(query.text("term"), limit, call.node.images.registries, credentials)
    least = max((int(text) for text in filters.get("stars", ()) if is_number(text)), default=0)
    rows = [
        {
            "name": hit.name,
            "description": hit.description,
            "star_count": hit.stars,
            "is_official": hit.is_official,
            "is_automated": False,  # Docker keeps the field, and no image has it any more
        }
        for hit in found
        if hit.stars >= least
    ]
    for name in ("is-official", "is-automated"):
        if name in filters:
            wanted = wants_true(filters, name)
            rows = [row for row in rows if row[name.replace("-", "_")] == wanted]
    return json_response(rows)


ROUTES = (Route("GET", "/images/search", search_images, Right.NODE),)
