"""What the kernel says of a connection on this machine's loopback."""

from __future__ import annotations

import trio

from tests.lab.waiting import eventually


async def is_probed(client: trio.SocketStream) -> bool:
    """Whether the server's end of the connection has a timer for keep-alive."""
    own, server = client.socket.getsockname()[1], client.socket.getpeername()[1]

    async def look() -> str:
        command = ["ss", "-Htno", f"sport = :{server} and dport = :{own}"]
        return (await trio.run_process(command, capture_stdout=True)).stdout.decode()

    # Until its last answer is acknowledged, the timer shown is the one that would send it again.
    return "timer:(keepalive," in await eventually(look, until=lambda row: "(on," not in row)
