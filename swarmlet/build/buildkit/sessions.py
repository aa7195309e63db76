"""The sessions of BuildKit's clients, over which the daemon asks for files, secrets and logins."""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from swarmlet.build.buildkit.filesync import read_files, send_folder
from swarmlet.build.buildkit.protocol import content, session
from swarmlet.build.errors import BuildError
from swarmlet.build.patterns import IGNORE_FILE, read_patterns
from swarmlet.build.sshagent import open_agent
from swarmlet.grpc.connection import ByteStream, Call, Code, Connection, Status
from swarmlet.images.errors import BlobNotFound, ImageNotFound, RegistryError
from swarmlet.images.manifest import OCI_MANIFEST, Descriptor
from swarmlet.images.reference import DEFAULT_REGISTRY, Digest
from swarmlet.images.transfer import BlobStream

# OCI layouts in directories of a client's, by containerd's service Content over the session. Trio.


SERVICE = "/containerd.services.content.v1.Content/"
#: The header by which a call says which directory it means.
STORE = "buildkit-attachable-store-id"
WRITE, COMMIT = 1, 2
PIECE_BYTES = 1 << 20


class ClientStore:
    """The client knows which blob has which name, so names are its matter."""

    def __init__(self, client: Connection, id_: str) -> None:
        self._client = client
        self._metadata = [(STORE, id_)]
        #: What was written last, for the client to name.
        self.named: Descriptor | None = None

    @asynccontextmanager
    async def open_blob(
        self,
        digest: Digest,
        *,
        offset: int = 0,
        media_type: str | None = None,
        urls: Sequence[str] = (),
    ) -> AsyncIterator[BlobStream]:
        size = await self._size(digest)
        if size is None:
            raise BlobNotFound(f"the client has no {digest}")

        async def read() -> AsyncGenerator[bytes]:
            if offset >= size:
                return
            request = content["ReadContentRequest"](digest=digest, offset=offset)
            async with self._client.call(f"{SERVICE}Read", self._metadata) as call:
                await call.send(request.SerializeToString(), is_last=True)
                while (data := await call.receive()) is not None:
                    yield content["ReadContentResponse"].FromString(data).data

        try:
            async with aclosing(read()) as pieces:
                yield BlobStream(size, offset, pieces)
        except Status as status:
            raise BlobNotFound(f"the client does not give {digest}: {status}") from status

    async def _size(self, digest: Digest) -> int | None:
        request = content["InfoRequest"](digest=digest).SerializeToString()
        try:
            answer = await self._client.ask(f"{SERVICE}Info", request, self._metadata)
        except Status as status:
            if status.code == Code.NOT_FOUND:
                return None
            raise RegistryError(f"the client's directory cannot be used: {status}") from status
        return int(content["InfoResponse"].FromString(answer).info.size)

    async def find(self, digest: str, tag: str) -> Descriptor:
        if not digest:
            raise ImageNotFound(f"the client has nothing there that is called {tag}")
        return Descriptor(Digest(digest), 0, OCI_MANIFEST)

    async def has(self, digest: Digest) -> bool:
        return await self._size(digest) is not None

    async def put(self, blob: Descriptor, chunks: AsyncIterator[bytes]) -> None:
        try:
            await self._put(blob, chunks)
        except Status as status:
            if status.code != Code.ALREADY_EXISTS:
                raise RegistryError(f"the client does not take {blob.digest}: {status}") from status

    async def _put(self, blob: Descriptor, chunks: AsyncIterator[bytes]) -> None:
        offset = 0
        async with self._client.call(f"{SERVICE}Write", self._metadata) as call:

            async def send(action: int, data: bytes) -> None:
                request = content["WriteContentRequest"](
                    action=action,
                    ref=blob.digest,
                    total=blob.size,
                    expected=blob.digest,
                    offset=offset,
                    data=data,
                )
                await call.send(request.SerializeToString(), is_last=action == COMMIT)
                if await call.receive() is None:
                    raise Status(Code.INTERNAL, "it ended the transfer too early")

            async for chunk in chunks:
                for at in range(0, len(chunk), PIECE_BYTES):
                    piece = chunk[at : at + PIECE_BYTES]
                    await send(WRITE, piece)
                    offset += len(piece)
            await send(COMMIT, b"")

    async def name(self, target: Descriptor, tag: str) -> None:
        self.named = target


CREDENTIALS = "/moby.filesync.v1.Auth/Credentials"
SECRET = "/moby.buildkit.secrets.v1.Secrets/GetSecret"
CHECK_AGENT = "/moby.sshforward.v1.SSH/CheckAgent"
FORWARD_AGENT = "/moby.sshforward.v1.SSH/ForwardAgent"
AGENT_BYTES = 32 * 1024
#: Where a client says that the tar on its standard input is.
UPLOAD = "/moby.upload.v1.Upload/Pull"
HOST = "buildkit-session"
UPLOADS = f"http://{HOST}"
SESSION_ID = "x-docker-expose-session-uuid"
#: Docker Hub, as clients look for its login.
HUB = "registry-1.docker.io"
#: Seconds for a client to open the session that it has named.
SESSION_TIMEOUT = 10.0


class Client:
    """What a client gives a build over its session."""

    def __init__(self, connection: Connection, folder: str = "") -> None:
        """*folder* is what the client calls the one that it builds, the same each time."""
        self.connection = connection
        self.folder = folder
        self._stores: dict[str, ClientStore] = {}

    def open_store(self, id_: str) -> ClientStore:
        """Return a directory of the client's with an OCI layout, by the client's name for it."""
        return self._stores.setdefault(id_, ClientStore(self.connection, id_))

    async def send_folder(self, name: str) -> AsyncGenerator[bytes]:
        """Yield the tar of a folder of the client's, without what its .dockerignore leaves out."""
        found = await read_files(self.connection, name, [IGNORE_FILE])
        besides = read_patterns(found.get(IGNORE_FILE, b""))
        async with aclosing(send_folder(self.connection, name, besides=besides)) as pieces:
            async for piece in pieces:
                yield piece

    async def upload(self, link: str) -> AsyncGenerator[bytes]:
        """Yield what the client got on its standard input, and calls *link*."""
        metadata = [("urlpath", link.removeprefix(UPLOADS)), ("urlhost", HOST)]
        async with self.connection.call(UPLOAD, metadata) as call:
            await call.send(b"", is_last=True)
            while (data := await call.receive()) is not None:
                yield session["BytesMessage"].FromString(data).data

    @property
    def written(self) -> Descriptor | None:
        """The manifest of the cache that the client has to name."""
        return next((store.named for store in self._stores.values() if store.named), None)

    async def find_secret(self, id_: str) -> bytes | None:
        """Return the secret with that id, None if the client has none."""
        request = session["GetSecretRequest"](ID=id_).SerializeToString()
        try:
            answer = await self.connection.ask(SECRET, request)
        except Status as status:
            if status.code in (Code.NOT_FOUND, Code.UNIMPLEMENTED):
                return None
            raise
        return bytes(session["GetSecretResponse"].FromString(answer).data)

    @asynccontextmanager
    async def lend_agent(self, id_: str, folder: Path) -> AsyncIterator[str]:
        """Within the block there is a socket in *folder* that leads to the client's SSH agent.

        "" if the client has none with that id.
        """
        request = session["GetSecretRequest"](ID=id_).SerializeToString()
        try:
            await self.connection.ask(CHECK_AGENT, request)
        except Status:
            yield ""
            return
        async with open_agent(folder, partial(self._forward, id_=id_)) as path:
            yield path

    async def _forward(self, peer: trio.SocketStream, id_: str) -> None:
        """Carry what one program and the agent say to each other."""
        try:
            async with (
                peer,
                self.connection.call(FORWARD_AGENT, [("buildkit.ssh.id", id_)]) as call,
                trio.open_nursery() as nursery,
            ):
                nursery.start_soon(_send_all, peer, call)
                while (data := await call.receive()) is not None:
                    await peer.send_all(session["BytesMessage"].FromString(data).data)
                nursery.cancel_scope.cancel()
        except* Status, trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # this program finds its agent gone; the build goes on

    async def find_login(self, registry: str) -> str:
        """Return the login for *registry* as in X-Registry-Auth, "" if there is none."""
        host = HUB if registry == DEFAULT_REGISTRY else registry
        request = session["CredentialsRequest"](Host=host).SerializeToString()
        try:
            answer = await self.connection.ask(CREDENTIALS, request)
        except Status:
            return ""  # most images are public
        found = session["CredentialsResponse"].FromString(answer)
        if not found.Secret:
            return ""
        login = {"username": found.Username, "password": found.Secret}
        if not found.Username:
            login = {"identitytoken": found.Secret}
        return base64.urlsafe_b64encode(json.dumps(login).encode()).decode()


async def _send_all(peer: trio.SocketStream, call: Call) -> None:
    while data := await peer.receive_some(AGENT_BYTES):
        await call.send(session["BytesMessage"](data=bytes(data)).SerializeToString())
    await call.send(b"", is_last=True)


class _Tunnel:
    """A stream of bytes in the messages of a call."""

    def __init__(self, call: Call) -> None:
        self._call = call

    async def receive_some(self, bytes_max: int, /) -> bytes:
        with suppress(Status):  # the client has gone
            while (message := await self._call.receive()) is not None:
                if data := bytes(session["BytesMessage"].FromString(message).data):
                    return data
        return b""

    async def send_all(self, data: bytes, /) -> None:
        try:
            await self._call.send(session["BytesMessage"](data=bytes(data)).SerializeToString())
        except Status as status:
            raise trio.BrokenResourceError(str(status)) from status


class Sessions:
    def __init__(self) -> None:
        self._clients: dict[str, Client] = {}
        self._changed = trio.Event()

    async def keep(self, id_: str, stream: ByteStream, folder: str = "") -> None:
        """Have the session *id_* open until its client closes it."""
        connection = Connection(stream, is_client=True)
        async with connection.opened():
            self._clients[id_] = Client(connection, folder)
            self._changed.set()
            self._changed = trio.Event()
            try:
                await connection.wait_over()
            finally:
                del self._clients[id_]

    async def keep_in(self, call: Call) -> None:
        """The same for a session that comes as a call: bake's, for folders that targets share."""
        await self.keep(call.metadata.get(SESSION_ID, ""), _Tunnel(call))

    async def find(self, id_: str) -> Client:
        """Return the session when it is open. Raises Status."""
        with trio.move_on_after(SESSION_TIMEOUT):
            while id_ not in self._clients:
                await self._changed.wait()
        if id_ not in self._clients:
            raise Status(Code.NOT_FOUND, "the client has opened no session for this build")
        return self._clients[id_]


# Builds by `POST /build?version=2`, which other requests of their client name by an id. Trio.
#
# Docker's client 20.10 sends the tar on its standard input in a second request, and ends a build at
# Ctrl-C by a third.


class Job:
    def __init__(self) -> None:
        self.requests = 0
        self.cancelled = trio.Event()
        self._has_build, self._has_upload = trio.Event(), trio.Event()
        self._send, self._receive = trio.open_memory_channel[bytes](0)
        self._is_whole = False

    @contextmanager
    def building(self) -> Iterator[None]:
        """Within the block an upload waits until it is read, however long that takes."""
        self._has_build.set()
        with self._receive:
            yield

    async def upload(self, pieces: AsyncIterable[bytes]) -> None:
        """Give the build its context. Raises BuildError."""
        if self._has_upload.is_set():
            raise BuildError("this build has a context already")
        self._has_upload.set()
        with self._send, suppress(trio.BrokenResourceError):  # the build says why it has ended
            await _wait(self._has_build, "no build has asked for this context")
            async for piece in pieces:
                await self._send.send(piece)
            self._is_whole = True

    async def context(self) -> AsyncGenerator[bytes]:
        """Yield what is uploaded. Raises BuildError."""
        await _wait(self._has_upload, "the client has sent no context for this build")
        async for piece in self._receive:
            yield piece
        if not self._is_whole:
            raise BuildError("the upload of the context broke off")


class Jobs:
    def __init__(self) -> None:
        self._jobs: dict[str, Job] = {}

    @contextmanager
    def join(self, id_: str) -> Iterator[Job]:
        """Give the job of that id, whichever of its requests comes first."""
        job = self._jobs.setdefault(id_, Job()) if id_ else Job()
        job.requests += 1
        try:
            yield job
        finally:
            job.requests -= 1
            if not job.requests:
                self._jobs.pop(id_, None)

    def cancel(self, id_: str) -> None:
        if job := self._jobs.get(id_):
            job.cancelled.set()


async def _wait(event: trio.Event, failure: str) -> None:
    with trio.move_on_after(SESSION_TIMEOUT):
        await event.wait()
        return
    raise BuildError(failure)
