"""Adds and removes the TXT record of a DNS-01 challenge, and looks whether it can be seen.

dnspython sends the updates of RFC 2136, and dns-lexicon speaks to all other providers.
"""

from __future__ import annotations

import argparse
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote, quote_plus, urlsplit

import dns.exception
import dns.message
import dns.name
import dns.nameserver
import dns.query
import dns.rcode
import dns.resolver
import dns.tsig
import dns.update
lazy from lexicon.client import Client
lazy from lexicon.config import ConfigResolver

from swarmlet.model.acmesecrets import RFC_2136

TTL = 120
#: Seconds for one query, for the record to be seen within one call, and between two looks.
QUERY_SECONDS, LOOK_SECONDS, LOOK_PAUSE = 4.0, 5.0, 1.0
CNAMES_MAX = 8
#: The settings that an error may quote. A provider's library may put any other into its messages.
_PUBLIC = "provider", "resolver", "server", "tsig_key", "tsig_algorithm"


def change_record(request: Mapping[str, Any]) -> dict[str, Any]:
    """Carry out the Action `add`, `look` or `remove`. Return IsVisible, or an Error."""
    settings, value, action = request["Provider"], request["Value"], request["Action"]
    try:
        resolver = _resolver(settings)
        name = _canonical(resolver, dns.name.from_text(f"_acme-challenge.{request['Domain']}"))
        zone = dns.resolver.zone_for_name(name, resolver=resolver, lifetime=2 * QUERY_SECONDS)
        if action != "look":
            change = _update if settings["provider"] == RFC_2136 else _call_provider
            change(settings, zone, name, value, action == "add")
        until = time.monotonic() + LOOK_SECONDS
        while action != "remove" and time.monotonic() < until:
            if _is_visible(resolver, zone, name, value):
                return {"IsVisible": True}
            time.sleep(LOOK_PAUSE)  # noqa: TID251 (a process of its own)
        return {"IsVisible": False}
    except Exception as exc:  # the providers raise whatever they like
        text = str(exc) or type(exc).__name__
        for secret in (one for key, one in settings.items() if key not in _PUBLIC and one[3:]):
            for form in secret, quote(secret, ""), quote_plus(secret):
                text = text.replace(form, "***")
        return {"Error": f"the DNS provider {settings['provider'][:40]} failed: {text[:400]}"}


def _address_of(text: str) -> tuple[str, int]:
    """Read HOST[:PORT]."""
    parts = urlsplit(f"//[{text}]" if text.count(":") > 1 and "[" not in text else f"//{text}")
    found = socket.getaddrinfo(parts.hostname, None, type=socket.SOCK_STREAM)
    return str(found[0][4][0]), parts.port or 53


def _resolver(settings: Mapping[str, str]) -> dns.resolver.Resolver:
    """The server of RFC 2136 knows its zones also if the host's resolver does not."""
    is_direct = settings["provider"] == RFC_2136
    given = settings.get("resolver") or (settings["server"] if is_direct else "")
    resolver = dns.resolver.Resolver(configure=not given)
    if given:
        resolver.nameservers = [dns.nameserver.Do53Nameserver(*_address_of(given))]
    resolver.lifetime = QUERY_SECONDS
    dns.resolver.default_resolver = resolver  # for dns-lexicon
    return resolver


def _canonical(resolver: dns.resolver.Resolver, name: dns.name.Name) -> dns.name.Name:
    """A CNAME hands the challenge to another zone, so that credentials need only open that."""
    with suppress(dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        for _ in range(CNAMES_MAX):
            target = resolver.resolve(name, "CNAME")[0].target
            # A wildcard such as `*.example.com CNAME example.com` answers for any name.
            with suppress(dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
                other = dns.name.from_text("_no-such-name", name.parent())
                if resolver.resolve(other, "CNAME")[0].target == target:
                    break
            name = target
    return name


def _update(
    settings: Mapping[str, str], zone: dns.name.Name, name: dns.name.Name, value: str, adds: bool
) -> None:
    algorithm = settings.get("tsig_algorithm") or "hmac-sha256"
    key = dns.tsig.Key(settings["tsig_key"], settings["tsig_secret"], algorithm)
    update = dns.update.UpdateMessage(zone, keyring=key)
    if adds:
        update.add(name, TTL, "TXT", f'"{value}"')
    else:
        update.delete(name, "TXT", f'"{value}"')
    address, port = _address_of(settings["server"])
    if code := dns.query.tcp(update, address, 2 * QUERY_SECONDS, port).rcode():
        raise ValueError(f"the server answers {dns.rcode.to_text(code)} to an update of {zone}")


def _call_provider(
    settings: Mapping[str, str], zone: dns.name.Name, name: dns.name.Name, value: str, adds: bool
) -> None:
    provider = settings["provider"]
    own = {key: one for key, one in settings.items() if key not in ("provider", "resolver")}
    # Without `resolve_zone_name` it would guess the zone from a list that it downloads.
    general = {"provider_name": provider, "domain": zone.to_text(True), "resolve_zone_name": True}
    config = ConfigResolver()  # type: ignore[no-untyped-call]
    client = Client(config.with_dict({**general, "ttl": TTL, provider: own}))
    client.provider_class.configure_parser(parser := argparse.ArgumentParser(add_help=False))
    known = vars(parser.parse_known_args([])[0])
    if unknown := own.keys() - known.keys():
        raise ValueError(f"it has no setting {min(unknown)}, but {', '.join(known)}")
    own |= {key: usual for key, usual in known.items() if key not in own and usual is not None}
    with client as records:
        if not adds:
            records.delete_record(None, "TXT", name.to_text(True), value)
        elif records.create_record("TXT", name.to_text(True), value) is False:
            raise ValueError("it has not created the record")


def _is_visible(
    resolver: dns.resolver.Resolver, zone: dns.name.Name, name: dns.name.Name, value: str
) -> bool:
    """The CA may ask any name server of the zone, so each must have the record."""

    def texts_at(address: str) -> list[Any]:
        query = dns.message.make_query(name, "TXT")
        answer = dns.query.udp_with_fallback(query, address, QUERY_SECONDS)[0].answer
        return [record for records in answer for record in records]

    try:
        addresses = []
        for server in resolver.resolve(zone, "NS"):
            with suppress(dns.exception.DNSException):
                addresses.append(resolver.resolve(server.target, "A")[0].address)
        seen = map(texts_at, addresses) if addresses else [list(resolver.resolve(name, "TXT"))]
        return all(f'"{value}"' in map(str, records) for records in seen)
    except dns.exception.DNSException, OSError:
        return False
