"""/swarmlet/members and what else gossip knows, on this node, with or without a manager in reach.

GET  /swarmlet/members          the nodes as this node's gossip sees them
GET  /swarmlet/gossip           its counters, its health, and identities that run twice
GET  /swarmlet/gossip/settings  its settings, and where their values come from
GET  /swarmlet/monitor          changes and users' events as they come, a JSON document a line
POST /swarmlet/broadcast        {"Name": "deploy", "Payload": "base64"}: an event for every node
"""

from __future__ import annotations

import json
from typing import Any

from swarmlet.api.backend import GossipState, LocalState, Member, MemberNews, UserNews
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, Send, Streamed, json_response
from swarmlet.streams.addresses import format_address


async def list_members(call: Call) -> Answer:
    return json_response([_write_member(m) for m in gossip_state_of(call).members()])


async def show_gossip(call: Call) -> Answer:
    return json_response(dict(gossip_state_of(call).counters()))


async def show_settings(call: Call) -> Answer:
    settings = gossip_state_of(call).settings()
    return json_response([{"Knob": s.knob, "Value": s.value, "Origin": s.origin} for s in settings])


async def monitor(call: Call) -> Answer:
    gossip_state = gossip_state_of(call)

    async def produce(send: Send) -> None:
        async with gossip_state.watch() as stream:
            async for news in stream:
                await send(json.dumps(_write_news(news)).encode() + b"\n")

    return Streamed(200, produce, (("Content-Type", "application/json"),))


async def broadcast(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    name, payload = fields.text("Name"), fields.blob("Payload")
    fields.done()
    try:
        gossip_state_of(call).broadcast(name, payload)
    except ValueError as exc:
        raise ApiError(400, str(exc)) from exc
    return Response(200)


def gossip_state_of(call: Call) -> GossipState:
    """What gossip knows; raises ApiError where there is none."""
    here = call.node.status
    if here.state is LocalState.INACTIVE:
        raise ApiError(
            503,
            "This node is not part of a swarm, so there is no gossip. Use `swarmlet init` to make "
            "a new swarm here, or `swarmlet join` to bring this node into one, and try again.",
        )
    if here.state is LocalState.ERROR:
        raise ApiError(503, f"This node cannot take part in its swarm: {here.error}")
    return call.node.gossip_state


def _write_member(member: Member) -> dict[str, Any]:
    least, highest = member.protocols
    return {
        "ID": member.id,
        "Name": member.name,
        "State": member.state,
        "Addr": format_address((member.address, member.port)),
        "Role": member.role,
        "Incarnation": member.incarnation,
        "Since": timestamp(member.since),
        "RTT": None if member.rtt is None else round(member.rtt * 1e9),
        "Health": member.health,
        "Reason": member.reason,
        "By": member.by,
        "Accusers": list(member.accusers),
        "Version": member.version,
        "Protocols": {"Min": least, "Max": highest},
        "Conflict": member.conflict,
    }


def _write_news(news: MemberNews | UserNews) -> dict[str, Any]:
    if isinstance(news, UserNews):
        return {
            "Time": timestamp(news.at),
            "Type": "user",
            "Name": news.name,
            "Payload": news.payload.decode(errors="replace"),
            "Clock": news.clock,
            "By": news.by,
        }
    return {
        "Time": timestamp(news.at),
        "Type": "member",
        "ID": news.id,
        "Name": news.name,
        "Before": news.before,
        "After": news.after,
        "Reason": news.reason,
        "By": news.by,
        "Incarnation": news.incarnation,
        "Addr": format_address((news.address, news.port)),
    }


ROUTES = (
    Route("GET", "/swarmlet/members", list_members, Right.NODE, VIEWER),
    Route("GET", "/swarmlet/gossip", show_gossip, Right.NODE, VIEWER),
    Route("GET", "/swarmlet/gossip/settings", show_settings, Right.NODE, VIEWER),
    Route("GET", "/swarmlet/monitor", monitor, Right.NODE),
    Route("POST", "/swarmlet/broadcast", broadcast, Right.NODE),
)
