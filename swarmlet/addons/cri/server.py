"""The CRI server: listens on its socket, and dispatches each call to its handler."""

from __future__ import annotations

import logging
import os
import signal
from contextlib import aclosing
from pathlib import Path

import trio
from google.protobuf.message import DecodeError

from swarmlet.addons.cri.images import Images
from swarmlet.addons.cri.logs import Logs
from swarmlet.addons.cri.messages import MESSAGES
from swarmlet.addons.cri.runtime import Runtime
from swarmlet.addons.cri.streaming import Streaming
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.fields.errors import SpecError
from swarmlet.grpc.connection import Call, Code, Connection, Status
from swarmlet.http.listeners import serve_http, unix_listener
from swarmlet.util import errorcodes
from swarmlet.util.waiting import run_program

logger = logging.getLogger(__name__)

RUNTIME, IMAGES = "/runtime.v1.RuntimeService/", "/runtime.v1.ImageService/"
EXAMPLE = "unix:///run/swarmlet/cri.sock"
#: HTTP status of the daemon -> gRPC's.
CODES = {
    400: Code.INVALID_ARGUMENT,
    404: Code.NOT_FOUND,
    409: Code.FAILED_PRECONDITION,
    501: Code.UNIMPLEMENTED,
    503: Code.UNAVAILABLE,
}


class Service:
    """Answers calls of both services."""

    def __init__(self, runtime: Runtime, images: Images) -> None:
        self._runtime = runtime
        self._handlers = {
            **{RUNTIME + name: handler for name, handler in runtime.handlers.items()},
            **{IMAGES + name: handler for name, handler in images.handlers.items()},
        }

    async def handle(self, call: Call) -> None:
        """Raises Status."""
        try:
            if call.path == f"{RUNTIME}GetContainerEvents":
                async with aclosing(self._runtime.events()) as events:
                    async for event in events:
                        await call.send(event.SerializeToString())
                return
            handler = self._handlers.get(call.path)
            if handler is None:
                raise Status(Code.UNIMPLEMENTED, f"{call.path} is not supported")
            request = MESSAGES[f"{call.path.rpartition('/')[2]}Request"]()
            request.ParseFromString(await call.receive() or b"")
            answer = await handler(request)
            await call.send(answer.SerializeToString())
        except (SpecError, DecodeError) as exc:
            raise Status(Code.INVALID_ARGUMENT, str(exc)) from None
        except Refused as exc:
            raise Status(code_of(exc), str(exc)) from None
        except ClientError as exc:
            raise Status(Code.UNAVAILABLE, str(exc)) from None


def code_of(refusal: Refused) -> Code:
    if refusal.code == errorcodes.NAME_TAKEN:
        return Code.ALREADY_EXISTS
    return CODES.get(refusal.status, Code.UNKNOWN)


def run(host: str, listen: str) -> None:
    """Serve on the socket *listen* with the daemon at *host*, until SIGTERM. Raises ClientError."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    path = Path(listen.removeprefix("unix://"))
    if not path.is_absolute():
        raise ClientError(f"--listen {listen}: is not a socket's path, such as {EXAMPLE}")
    run_program(_serve, Daemon(host), path)


async def _serve(daemon: Daemon, path: Path) -> None:
    async with trio.open_nursery() as nursery:
        logs, streaming = Logs(daemon, nursery), Streaming(daemon)
        service = Service(Runtime(daemon, logs, streaming), Images(daemon))
        port = await nursery.start(serve_http, "127.0.0.1", 0, streaming.respond)
        streaming.address = f"http://127.0.0.1:{port}"
        await logs.go_on()
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            listener = unix_listener(path)
        except OSError as exc:
            raise ClientError(f"{path} cannot be listened on: {exc.strerror}") from None

        async def serve(stream: trio.SocketStream) -> None:
            async with stream:
                try:
                    await Connection(stream, is_client=False).serve(service.handle)
                except Exception as exc:  # a fault of ours, with what one client sent
                    logger.error("connection failed", exc_info=exc)

        nursery.start_soon(trio.serve_listeners, serve, [listener])
        print(f"the runtime interface is served at unix://{path}", flush=True)
        try:
            with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
                async for _ in signals:
                    break
        finally:
            os.unlink(path)
        nursery.cancel_scope.cancel()
