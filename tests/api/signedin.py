"""The API of a fake cluster as its users reach it: through the gate of a manager."""

from __future__ import annotations

import trio
import trio.testing

from swarmlet.api.users.gate import Gate
from swarmlet.http.serving import serve_stream
from tests.api.fake import H1, H2
from tests.api.serving import Api

PASSWORD = "correct horse"


class Gated(Api):
    """Calls go to users.sock. *root* is the same cluster at its root sockets."""

    def __init__(self, root):
        super().__init__(root.fake, root._nursery)
        self.root = root
        self.gates = {id_: Gate(root.fake.nodes[id_], root.fake.router(id_)) for id_ in (H1, H2)}

    def connect(self, node=H1, peer=None):
        mine, theirs = trio.testing.memory_stream_pair()
        self._nursery.start_soon(serve_stream, theirs, self.gates[node].respond)
        return mine

    async def ask(self, token, method, target, document=None, *, node=H2, headers=()):
        headers = (("Authorization", f"Bearer {token}"), *headers)
        return await self.call(method, target, document, node=node, headers=headers)

    async def add(self, name, role, password=""):
        """Create a user, and return an API token of it."""
        user = {"Name": name, "Role": role, "Password": password}
        assert (await self.root.call("POST", "/swarmlet/users", user)).status == 201
        made = await self.root.call("POST", f"/swarmlet/users/{name}/tokens", {"Name": "laptop"})
        return made.json["Token"]

    async def sign_in(self, name, password=PASSWORD, *, node=H2, address="10.0.0.9"):
        document, headers = {"Name": name, "Password": password}, (("X-Forwarded-For", address),)
        return await self.call("POST", "/swarmlet/sessions", document, node=node, headers=headers)

    async def session(self, name, password=PASSWORD):
        return (await self.sign_in(name, password)).json["Token"]
