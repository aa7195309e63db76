"""Members of two releases in one group.

The newer one has a field more in every ping, and a kind of message that the older one has never
heard of in every packet.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

import trio.testing

from swarmlet.cluster.wire import Kinds, all_types
from swarmlet.swim.messages import Message, Ping, State
from swarmlet.util.records import dataclass
from tests.swim.group import eventually, group

PING = next(kind for kind, cls in all_types().items() if cls is Ping)


@dataclass(frozen=True, slots=True)
class NewerPing(Ping):
    colour: str = "green"


@dataclass(frozen=True, slots=True)
class Chime:
    hour: int


class Codec:
    def __init__(self, types: dict[int, type], *, newer: bool) -> None:
        self._kinds = Kinds(types)
        self._newer = newer
        self.colours: set[str] = set()
        self.chimes = 0

    def encode(self, messages: Sequence[Message], /) -> bytes:
        if not self._newer:
            return self._kinds.encode_many(messages)
        names = [field.name for field in dataclasses.fields(Ping)]
        grown = [
            NewerPing(**{name: getattr(m, name) for name in names}, colour="red")
            if isinstance(m, Ping)
            else m
            for m in messages
        ]
        return self._kinds.encode_many([Chime(12), *grown])

    def decode_untrusted(self, payload: bytes, /) -> Sequence[Message]:
        messages = self._kinds.decode_many_untrusted(payload)
        self.colours |= {m.colour for m in messages if isinstance(m, NewerPing)}
        self.chimes += sum(isinstance(m, Chime) for m in messages)
        return [m for m in messages if not isinstance(m, Chime)]


async def test_two_releases_gossip_with_each_other(
    autojump_clock: trio.testing.MockClock,
) -> None:
    older = Codec(all_types(), newer=False)
    newer = Codec({**all_types(), PING: NewerPing, 250: Chime}, newer=True)
    async with group() as members:
        codecs = {"a": older, "b": newer, "c": older, "d": newer}
        agents = [await members.start(name, codec=codec) for name, codec in codecs.items()]
        for agent in agents[1:]:
            agent.gossip.join([agents[0].address])
        await eventually(
            lambda: all(a.state_of(b) is State.ALIVE for a in agents for b in agents), 10
        )
        await trio.sleep(30)
        assert newer.colours == {"red", "green"}, "its own kind's, and the older one's default"
        assert newer.chimes > 0
        assert not older.chimes
        statistics = [agent.gossip.statistics() for agent in agents]
        assert not any(s.rejected for s in statistics), "nobody's packet is dropped"
        assert not any(s.members[State.SUSPECT] or s.members[State.DEAD] for s in statistics)
        victim = agents.pop()
        await members.kill(victim)
        await eventually(lambda: all(a.state_of(victim) is State.DEAD for a in agents), 30)
