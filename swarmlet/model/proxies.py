"""The settings of the ingress, the function gateway and the dashboard, which nodes run. Pure."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any, Final

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model.issuers import is_host, read_domains, read_issuers, uses_dns, write_issuers
from swarmlet.model.objects import Issuers, Node, Proxy
from swarmlet.model.specs import Role

INGRESS: Final = "ingress"
FUNCTIONS: Final = "functions"
DASHBOARD: Final = "dashboard"
PROXIES: Final = INGRESS, FUNCTIONS, DASHBOARD
#: The user and the group of the dashboard's process. Debian and systemd give this id to nobody.
DASHBOARD_UID: Final = 65529
#: Those of the ingress, and the socket in the run directory at which that user gets the routes.
#: It has a directory of its own, which can be mounted for that user if the run directory is closed.
INGRESS_UID: Final = 65528
INGRESS_SOCKET: Final = "ingress/routes.sock"
#: The ingress and the gateway need it for HTTP/2, and report this error while they run without it.
HTTP2_LIBRARY: Final = "libnghttp2.so.14"
NO_HTTP2: Final = (
    "HTTP/2 and gRPC need libnghttp2, so only HTTP/1.1 works: apt-get install libnghttp2-14"
)
#: Of the dashboard's --name.
HOSTS_MAX: Final = 32
#: The level that brought them: a node of a release before 1.0.0 runs none.
LEVEL: Final = 25
#: Of the trusted proxies, and of the hosts for callbacks.
ENTRIES_MAX: Final = 256


def parse_listen(text: str, flag: str) -> tuple[str, int]:
    """Read [ADDRESS:]PORT; without an address it is all of IPv4 and IPv6. Raises SpecError."""
    address, _, port = text.rpartition(":")
    address = "127.0.0.1" if address == "localhost" else address.strip("[]")
    try:
        if address:
            ip_address(address)
        if not (port.isascii() and port.isdecimal() and int(port) < 65_536):
            raise ValueError
    except ValueError:
        raise SpecError(flag, f"{text[:60]} is not ADDRESS:PORT, such as 0.0.0.0:80") from None
    return address, int(port)


def read_proxy(name: str, document: Any) -> Proxy:
    """Raises SpecError, which names the flag."""
    fields = Fields(document)
    if name == DASHBOARD:
        return _read_dashboard(fields)
    proxy = Proxy(
        id=name,
        node_label=fields.text("NodeLabel"),
        listen=fields.text("Listen"),
        listen_tls=fields.text("ListenTLS") if name == INGRESS else "",
        trusted=tuple(fields.texts("TrustedProxies")),
        access_log=fields.flag("AccessLog"),
        timeout=fields.integer("Timeout") / 1e9 if name == FUNCTIONS else 0.0,
        callbacks=tuple(fields.texts("AllowedCallbacks")) if name == FUNCTIONS else (),
        issuers=read_issuers(fields) if name == INGRESS else Issuers(),
    )
    fields.done()
    if not listeners_of(proxy):
        raise SpecError("--listen", "is empty, so nothing would be served")
    if proxy.listen == proxy.listen_tls and not proxy.listen.endswith(":0"):
        raise SpecError("--listen-tls", "needs another port than --listen")
    if proxy.issuers.has_any and not proxy.listen_tls:
        raise SpecError("--listen-tls", "is empty, so certificates would not be used")
    if proxy.issuers.directory and not (proxy.listen or uses_dns(proxy.issuers)):
        raise SpecError("--listen", "is empty, but an ACME CA validates hosts by HTTP at port 80")
    if proxy.node_label.startswith("=") or len(proxy.node_label) > 512:
        raise SpecError("--node-label", "is not KEY or KEY=VALUE")
    if name == FUNCTIONS and proxy.timeout <= 0:
        raise SpecError("--timeout", "must be more than 0")
    if max(len(proxy.trusted), len(proxy.callbacks)) > ENTRIES_MAX:
        raise SpecError("--trusted-proxy", f"at most {ENTRIES_MAX} can be given")
    for subnet in proxy.trusted:
        try:
            ip_network(subnet, strict=False)
        except ValueError:
            reason = f"{subnet[:60]} is not an address or a subnet"
            raise SpecError("--trusted-proxy", reason) from None
    for callback in proxy.callbacks:
        if "/" in callback or len(callback) > 260:
            raise SpecError("--allow-callback", f"{callback[:60]} is not HOST or HOST:PORT")
    return proxy


def _read_dashboard(fields: Fields) -> Proxy:
    listen, hosts = fields.text("Listen"), fields.texts("Hosts")
    certificate, domains = fields.text("Certificate"), read_domains(fields)
    fields.done()
    if not parse_listen(listen, "--listen")[1]:
        raise SpecError("--listen", "needs a port other than 0")
    if (hosts or domains) and certificate:
        reason = "has no effect with --certificate, which has its own names"
        raise SpecError("--name" if hosts else "--domain", reason)
    if len(hosts) > HOSTS_MAX:
        raise SpecError("--name", f"at most {HOSTS_MAX} can be given")
    for host in hosts:
        if not certified_name(host):
            raise SpecError("--name", f"{host[:60]!r} is not a host name or an address")
    names, issuers = tuple(map(certified_name, hosts)), Issuers(domains=domains)
    return Proxy(
        id=DASHBOARD, listen_tls=listen, hosts=names, certificate=certificate, issuers=issuers
    )


def certified_name(host: str) -> str:
    """Return a name or an address as a certificate has it; "" if none can."""
    try:
        return str(ip_address(host.partition("%")[0]))
    except ValueError:
        return host.lower() if is_host(host.lower()) else ""


def write_proxy(proxy: Proxy) -> dict[str, Any]:
    if proxy.id == DASHBOARD:
        own = {"Hosts": list(proxy.hosts), "Certificate": proxy.certificate}
        return {"Listen": proxy.listen_tls} | own | write_issuers(proxy.issuers)
    document = {
        "NodeLabel": proxy.node_label,
        "Listen": proxy.listen,
        "TrustedProxies": list(proxy.trusted),
        "AccessLog": proxy.access_log,
    }
    if proxy.id == INGRESS:
        return document | {"ListenTLS": proxy.listen_tls} | write_issuers(proxy.issuers)
    timeout = round(proxy.timeout * 1e9)
    return document | {"Timeout": timeout, "AllowedCallbacks": list(proxy.callbacks)}


def listeners_of(proxy: Proxy) -> list[tuple[str, int, bool]]:
    """Return each address and port, and whether it has TLS. Raises SpecError."""
    given = (proxy.listen, "--listen", False), (proxy.listen_tls, "--listen-tls", True)
    return [(*parse_listen(text, flag), is_tls) for text, flag, is_tls in given if text]


def runs_on(proxy: Proxy | None, node: Node | None) -> bool:
    """A witness runs none, since it is to hold no data, and the ingress has private keys."""
    if proxy is None or node is None or node.witness or node.facts.schema < LEVEL:
        return False
    if proxy.id == DASHBOARD:
        return node.role is Role.MANAGER
    key, has_value, value = proxy.node_label.partition("=")
    labels = node.spec.labels
    return not key or (labels.get(key) == value if has_value else key in labels)
