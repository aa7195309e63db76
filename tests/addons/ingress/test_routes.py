"""Which route a request takes."""

from __future__ import annotations

import pytest

from swarmlet.addons.ingress.table import Index
from swarmlet.fields.errors import SpecError
from swarmlet.model.proxies import parse_listen
from swarmlet.model.routes import LABEL, parse_route, read_routes, routed_ports

ROUTES = [
    *read_routes("any", "/ 9000"),
    *read_routes("shop", "shop.example.com, *.example.com/static 81"),
    *read_routes("api", "shop.example.com/api/ 82, shop.example.com=/api/health 83"),
    *read_routes("files", "shop.example.com/my%20files 84, shop.example.com=/a%20b 85"),
    *read_routes("eu", "*.eu.example.com/static 86"),
]


@pytest.mark.parametrize(
    ("host", "path", "port"),
    [
        ("shop.example.com", "/", 80),
        ("shop.example.com", "/api", 82),
        ("shop.example.com", "/api/v1", 82),
        ("shop.example.com", "/apis", 80),
        ("shop.example.com", "/api/health", 83),
        ("shop.example.com", "/static/a.css", 80),
        ("shop.example.com", "/my files/a", 84),
        ("shop.example.com", "/a b", 85),
        ("www.example.com", "/static/a.css", 81),
        ("www.example.com", "/", 9000),
        ("a.www.example.com", "/static/a.css", 81),
        ("a.b.eu.example.com", "/static/a.css", 86),
        ("a.b.eu.example.com", "/", 9000),
        ("notexample.com", "/static/a.css", 9000),
        ("example.com", "/static/", 9000),
    ],
)
def test_the_nearest_host_and_then_the_longest_path_count(host: str, path: str, port: int) -> None:
    assert [route.port for route in Index(ROUTES).find(host, path) or ()] == [port]


@pytest.mark.parametrize(
    "text", ["shop.example.com 80 81", "a b", "x 70000", "*a.example", "a:80", "a 80 stiky"]
)
def test_what_is_no_route_is_refused(text: str) -> None:
    with pytest.raises(
        SpecError, match=r"is not a route; write for example shop.example.com/api 8080"
    ):
        read_routes("web", text)


def test_options_are_read_as_they_are_written() -> None:
    options = "http h2c strip sticky allow=10.0.0.0/8 allow=::1 auth=staff weight=0"
    (route,) = read_routes("web", f"shop/api 81 {options}")
    assert (route.port, " ".join(route.options)) == (81, options)


@pytest.mark.parametrize("options", ["allow=10.0.0.0/33", "allow=lan", "auth=a auth=b"])
def test_a_guard_that_cannot_be_kept_is_refused(options: str) -> None:
    with pytest.raises(SpecError):
        read_routes("web", f"shop 80 {options}")


@pytest.mark.parametrize(
    "options",
    ["timeout=30", "timeout=1s timeout=2s", "idle-timeout=-1s", "max-body=much", "rate-limit=5",
     "rate-limit=0/s", "rate-limit=5/0s", "redirect=ftp://a", "redirect=shop", "redirect=/ü",
     "redirect=a weight=1", "header=A", "header=A:b%0D%0AC:d", "header=Content-Length:0",
     "forward-auth=http://sso", "forward-auth=sso:70000", "auth-header=X-User",
     "forward-auth=sso auth-header=Transfer-Encoding"],
)  # fmt: skip
def test_an_option_that_cannot_work_is_refused_by_its_name(options: str) -> None:
    with pytest.raises(SpecError, match=options.split()[-1].partition("=")[0]):
        read_routes("web", f"shop 80 {options}")


def test_a_task_need_not_listen_on_the_port_of_a_redirect() -> None:
    assert routed_ports({LABEL: "shop 81, www.shop redirect=shop"}) == {81}


@pytest.mark.parametrize("options", ["weight=-1", "weight=1001", "weight=½", "weight=1 weight=2"])
def test_a_weight_is_one_small_number(options: str) -> None:
    with pytest.raises(SpecError, match="must have one weight, from 0 to 1000"):
        read_routes("web", f"shop 80 {options}")
    assert parse_route("host=shop,weight=5") == ["shop 80 weight=5"]


@pytest.mark.parametrize(("text", "address"), [("80", ""), (":80", ""), ("[::1]:80", "::1")])
def test_a_port_alone_is_listened_on_at_all_addresses(text: str, address: str) -> None:
    assert parse_listen(text, "--listen") == (address, 80)
