"""Routes are loaded in groups, and a call finds the same route whichever came before it."""

import re

from swarmlet.api.http.router import Router
from swarmlet.api.server import EARLY_ROUTES, LATE_ROUTES
from tests.api.fake import H1, Fake


def test_each_route_is_found_in_any_order_of_loading(tmp_path):
    node = Fake(tmp_path).nodes[H1]
    for group in LATE_ROUTES:
        others = [route for other in LATE_ROUTES if other is not group for route in other()]
        router = Router(node, (*EARLY_ROUTES, *others), [group])
        for route in group():
            path = re.sub(r"\{[^}]+\}", "x", route.pattern)
            assert re.match(group.paths, path)
            assert router.find(route.method, path)[0].pattern == route.pattern
