"""Components that answer HTTP requests (`wasi:http/proxy`), served on one port.

The package `wasmtime` runs components, but has no way to hand one a request. So the interface
`wasi:http/types` is made here, and all others of WASI are the engine's own. Bodies go through the
engine's streams: a component's standard input is the request's body, its standard output the
answer's, and what it prints goes to standard error. Each request has a thread and an instance of
its own, which ends with it.
"""

from __future__ import annotations

import ctypes
import os
import socket
import threading
import time
from contextlib import suppress
from functools import partial

import h11
import wasmtime
from wasmtime import component
from wasmtime.component import ResourceAny, ResourceHost, Variant

from swarmlet.runtime.wasm.modules import HANDLER, PORT

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any

TYPES = "wasi:http/types@"
READ_BYTES = 1 << 16
#: The body of a request is in memory, where it counts against the container's limit.
BODY_BYTES_MAX = 64 << 20
#: Connections at the same time; others wait.
CONNECTIONS_MAX = 200
#: Seconds that a connection may be silent between two requests.
IDLE_SECONDS = 60.0
#: Seconds between two tries to get a descriptor or a thread, at the container's limit of them.
RETRY_SECONDS = 0.05
METHODS = ("get", "head", "post", "put", "delete", "connect", "options", "trace", "patch")
#: The resources of `wasi:http/types`, and the number by which the engine tells each apart.
KINDS = {
    name: number
    for number, name in enumerate(
        (
            "fields",
            "incoming-request",
            "outgoing-request",
            "request-options",
            "response-outparam",
            "incoming-response",
            "incoming-body",
            "future-trailers",
            "outgoing-response",
            "outgoing-body",
            "future-incoming-response",
        ),
        1,
    )
}
#: What the component cannot do itself: pass on the streams that WASI has for it, and a pollable
#: that is ready.
STREAMS = """(component
  (import "wasi:io/streams@0.2.0" (instance $io
    (export "input-stream" (type (sub resource)))
    (export "output-stream" (type (sub resource)))))
  (alias export $io "input-stream" (type $in))
  (alias export $io "output-stream" (type $out))
  (import "wasi:cli/stdin@0.2.0" (instance $stdin
    (export "get-stdin" (func (result (own $in))))))
  (import "wasi:cli/stdout@0.2.0" (instance $stdout
    (export "get-stdout" (func (result (own $out))))))
  (import "wasi:cli/stderr@0.2.0" (instance $stderr
    (export "get-stderr" (func (result (own $out))))))
  (import "wasi:io/poll@0.2.0" (instance $poll (export "pollable" (type (sub resource)))))
  (alias export $poll "pollable" (type $pollable))
  (import "wasi:clocks/monotonic-clock@0.2.0" (instance $clock
    (export "subscribe-duration" (func (param "when" u64) (result (own $pollable))))))
  (core func $a (canon lower (func $stdin "get-stdin")))
  (core func $b (canon lower (func $stdout "get-stdout")))
  (core func $c (canon lower (func $stderr "get-stderr")))
  (core func $d (canon lower (func $clock "subscribe-duration")))
  (core module $pass
    (import "" "a" (func $a (result i32)))
    (import "" "b" (func $b (result i32)))
    (import "" "c" (func $c (result i32)))
    (import "" "d" (func $d (param i64) (result i32)))
    (func (export "a") (result i32) (call $a))
    (func (export "b") (result i32) (call $b))
    (func (export "c") (result i32) (call $c))
    (func (export "d") (result i32) (call $d (i64.const 0))))
  (core instance $passed (instantiate $pass (with "" (instance
    (export "a" (func $a)) (export "b" (func $b)) (export "c" (func $c)) (export "d" (func $d))))))
  (func (export "ready") (result (own $pollable)) (canon lift (core func $passed "d")))
  (func (export "request") (result (own $in)) (canon lift (core func $passed "a")))
  (func (export "answer") (result (own $out)) (canon lift (core func $passed "b")))
  (func (export "print") (result (own $out)) (canon lift (core func $passed "c"))))"""
#: The engine makes its own threads at the first call that may wait, and aborts if it cannot. This
#: makes such a call before connections can have taken all threads or descriptors.
FIRST_CALL = """(module
  (import "wasi_snapshot_preview1" "fd_sync" (func $sync (param i32) (result i32)))
  (memory (export "memory") 0)
  (func $begin (drop (call $sync (i32.const 0))))
  (start $begin))"""


class Fields(list["tuple[str, bytes]"]):
    """Headers, in their order; a name may come several times."""

    def values(self, name: str) -> list[bytes]:
        return [value for key, value in self if key.lower() == name.lower()]

    def remove(self, name: str) -> None:  # type: ignore[override]
        self[:] = [pair for pair in self if pair[0].lower() != name.lower()]

    def replace(self, name: str, values: list[bytes]) -> None:
        self.remove(name)
        self.extend((name, value) for value in values)


class Head:
    """The status and the headers of an answer."""

    def __init__(self, headers: Fields) -> None:
        self.headers = headers
        self.status = 200

    def set_status(self, status: int) -> Variant:
        self.status = status
        return Variant("ok" if 200 <= status <= 599 else "err")


class Exchange:
    """One request and its answer, on the thread of its connection."""

    def __init__(
        self, request: h11.Request, body: bytes | bytearray, send: Callable[[Any], None]
    ) -> None:
        """*send* takes h11's events."""
        self.path = request.target.decode("ascii", "replace")
        self.headers = Fields((name.decode("latin-1"), value) for name, value in request.headers)
        self.body = body
        self.has_begun = False
        self._method = request.method.decode("ascii")
        self._send = send
        self._objects: dict[int, Any] = {}
        self._waiting = bytearray()  # what was written before the status was known
        self._streams: dict[str, Callable[[], Any]] = {}

    def own(self, kind: str, value: Any) -> ResourceHost:
        """Return *value* as a resource that the component owns."""
        number = len(self._objects) + 1
        self._objects[number] = value
        return ResourceHost.own(number, KINDS[kind])

    def take(self, store: wasmtime.StoreContext, resource: ResourceAny) -> Any:
        """Return the value of a resource that the component handed over or lent."""
        return self._objects[resource.to_host(store).rep]

    def open_streams(self, store: wasmtime.Store, passed: component.Instance) -> None:
        """*passed* is an instance of STREAMS."""
        for name in ("request", "answer", "print", "ready"):
            function = passed.get_func(store, name)
            assert function is not None
            self._streams[name] = partial(function, store)

    def close(self) -> None:
        """Let go of the resources: some are this exchange, which would keep its body in memory."""
        self._objects.clear()

    def stream(self, name: str) -> Any:
        return self._streams[name]()

    def method(self) -> Variant:
        name = self._method.lower()
        return Variant(name) if name in METHODS else Variant("other", self._method)

    def authority(self) -> str | None:
        hosts = self.headers.values("host")
        return hosts[0].decode("latin-1") if hosts else None

    def answer(self, head: Head | Variant) -> None:
        if isinstance(head, Variant):  # an error-code
            raise wasmtime.WasmtimeError(f"the component answered with the error {head.tag}")
        headers = [
            (name.encode("latin-1", "replace"), value.strip()) for name, value in head.headers
        ]
        self._send(h11.Response(status_code=head.status, headers=headers))
        self.has_begun = True
        if self._waiting:
            self.write(bytes(self._waiting))

    def write(self, data: bytes) -> None:
        if self._method == "HEAD":
            return
        if self.has_begun:
            self._send(h11.Data(data=data))
        else:
            self._waiting += data


class Handler:
    """A component with all that it imports. It handles requests on several threads at once."""

    def __init__(
        self, engine: wasmtime.Engine, made: component.Component, env: dict[str, str]
    ) -> None:
        self._engine, self._made, self._env = engine, made, env
        self._here = threading.local()
        # In release 47 the package's table of output functions is not safe for threads.
        self._outputs = threading.Lock()
        _start_threads(engine)
        plain = component.Linker(engine)
        plain.add_wasip2()
        self._plain = plain
        self._streams = component.Component(engine, STREAMS)
        self._linker = component.Linker(engine)
        self._linker.allow_shadowing = True
        self._linker.add_wasip2()
        for name, kind in made.type.imports(engine).items():
            if name.startswith(TYPES):
                self._define_types(name, _type_of(kind).exports(engine))
            elif name.startswith("wasi:http/outgoing-handler@"):
                with self._linker.root() as root, root.add_instance(name) as outgoing:
                    outgoing.add_func("handle", lambda *_: Variant("HTTP-request-denied"))
            elif name.startswith("wasi:cli/stdout@"):
                with self._linker.root() as root, root.add_instance(name) as stdout:
                    stdout.add_func("get-stdout", lambda _: self._now.stream("print"))
        self._name = next(name for name in made.type.exports(engine) if name.startswith(HANDLER))

    @property
    def _now(self) -> Exchange:
        exchange: Exchange = self._here.exchange
        return exchange

    def handle(self, exchange: Exchange) -> None:
        """Have *exchange* answered. Raises what the engine does if the component fails."""
        self._here.exchange = exchange
        store = wasmtime.Store(self._engine)
        try:
            self._run(store, exchange)
        finally:
            exchange.close()
            with self._outputs:
                store.close()  # it and the exchange hold each other, unseen by Python's collector

    def _run(self, store: wasmtime.Store, exchange: Exchange) -> None:
        wasi = wasmtime.WasiConfig()
        wasi.env = self._env.items()
        _give_input(wasi, exchange.body)
        wasi.inherit_stderr()
        wasi.preopen_dir("/", "/")
        with self._outputs:
            wasi.stdout_custom = exchange.write
        store.set_wasi(wasi)
        exchange.open_streams(store, self._plain.instantiate(store, self._streams))
        instance = self._linker.instantiate(store, self._made)
        place = instance.get_export_index(store, self._name)
        function = instance.get_export_index(store, "handle", place)
        assert function is not None, "its type has one"
        handle = instance.get_func(store, function)
        assert handle is not None
        handle(
            store,
            exchange.own("incoming-request", exchange),
            exchange.own("response-outparam", exchange),
        )

    def _define_types(self, name: str, wanted: Mapping[str, Any]) -> None:
        with self._linker.root() as root, root.add_instance(name) as types:
            for resource, number in KINDS.items():
                host = component.ResourceType.host(number)
                types.add_resource(resource, host, lambda store, number: None)
            functions = dict(self._functions())
            for function, kind in wanted.items():
                if isinstance(_type_of(kind), component.FuncType):
                    # What is left out is for requests of the component's own.
                    types.add_func(function, self._call(functions.get(function, _refuse)))

    def _call(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return what the engine can call: *function* gets what resources stand for."""

        def call(store: wasmtime.StoreContext, *arguments: Any) -> Any:
            take = partial(self._now.take, store)
            return function(*(take(a) if isinstance(a, ResourceAny) else a for a in arguments))

        return call

    def _functions(self) -> Iterator[tuple[str, Callable[..., Any]]]:
        """Yield the functions of `wasi:http/types`, by their names there."""

        def own(kind: str, value: Any) -> ResourceHost:
            return self._now.own(kind, value)

        fields = "[method]fields."
        yield "[constructor]fields", lambda: own("fields", Fields())
        yield "[static]fields.from-list", lambda pairs: own("fields", Fields(pairs))
        yield f"{fields}get", Fields.values
        yield f"{fields}has", lambda it, name: bool(it.values(name))
        yield f"{fields}set", Fields.replace
        yield f"{fields}delete", Fields.remove
        yield f"{fields}append", lambda it, name, value: it.append((name, value))
        yield f"{fields}entries", list
        yield f"{fields}clone", lambda it: own("fields", Fields(it))
        request = "[method]incoming-request."
        yield f"{request}method", Exchange.method
        yield f"{request}path-with-query", lambda it: it.path
        yield f"{request}scheme", lambda it: Variant("HTTP")
        yield f"{request}authority", Exchange.authority
        yield f"{request}headers", lambda it: own("fields", it.headers)
        yield f"{request}consume", lambda it: own("incoming-body", it)
        yield "[method]incoming-body.stream", lambda it: it.stream("request")
        yield "[static]incoming-body.finish", lambda it: own("future-trailers", it)
        yield "[method]future-trailers.subscribe", lambda it: it.stream("ready")
        yield "[method]future-trailers.get", lambda it: Variant("ok", None)
        response = "[method]outgoing-response."
        yield "[constructor]outgoing-response", lambda it: own("outgoing-response", Head(it))
        yield f"{response}status-code", lambda it: it.status
        yield f"{response}set-status-code", Head.set_status
        yield f"{response}headers", lambda it: own("fields", it.headers)
        yield f"{response}body", lambda it: own("outgoing-body", self._now)
        yield "[method]outgoing-body.write", lambda it: it.stream("answer")
        yield "[static]outgoing-body.finish", lambda it, trailers: None
        yield "[static]response-outparam.set", Exchange.answer


def _type_of(item: Any) -> Any:
    """Of an import or an export. In release 47 of the package it is its own type."""
    return getattr(item, "ty", item)


def _start_threads(engine: wasmtime.Engine) -> None:
    store, linker = wasmtime.Store(engine), wasmtime.Linker(engine)
    store.set_wasi(wasmtime.WasiConfig())
    linker.define_wasi()
    linker.instantiate(store, wasmtime.Module(engine, FIRST_CALL))


def _give_input(wasi: wasmtime.WasiConfig, data: bytes | bytearray) -> None:
    """The package has no method for it: only for a file, which a user without rights cannot open
    by the descriptor."""
    taken = wasmtime._ffi.wasm_byte_vec_t()
    content = (ctypes.c_uint8 * len(data)).from_buffer_copy(data)
    wasmtime._ffi.wasm_byte_vec_new(ctypes.byref(taken), len(data), content)
    wasmtime._ffi.wasi_config_set_stdin_bytes(wasi.ptr(), ctypes.byref(taken))


def _refuse(*_: object) -> None:
    raise wasmtime.WasmtimeError("a component that serves HTTP cannot send requests here")


def listen(port: str) -> socket.socket:
    """Return a socket for both kinds of address, or for IPv4 alone where there is no other."""
    number = int(port if port.isdecimal() else PORT)
    both = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both else socket.AF_INET
    return socket.create_server(("", number), family=family, dualstack_ipv6=both)


def serve(handler: Handler, listener: socket.socket) -> int:
    """Answer requests for ever, each connection on a thread."""
    free = threading.Semaphore(CONNECTIONS_MAX)

    def work(stream: socket.socket) -> None:
        try:
            with stream, suppress(OSError, h11.ProtocolError):
                converse(handler, stream)
        finally:
            free.release()

    stream = None
    while True:
        free.acquire()
        try:
            stream = stream or listener.accept()[0]
            # Head and body are sent apart: the body would wait 40 ms for the head's ACK.
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=work, args=(stream,), daemon=True).start()
            stream = None
        except OSError, RuntimeError:  # until another connection has ended
            free.release()
            time.sleep(RETRY_SECONDS)  # noqa: TID251 (a container's process, which has no Trio)


def converse(handler: Handler, stream: socket.socket) -> None:
    """Answer the requests that come on *stream*, one after the other."""
    stream.settimeout(IDLE_SECONDS)
    spoken = h11.Connection(h11.SERVER)

    def send(event: Any) -> None:
        if data := spoken.send(event):
            stream.sendall(data)

    def receive() -> Any:
        while (event := spoken.next_event()) is h11.NEED_DATA:
            spoken.receive_data(stream.recv(READ_BYTES))
        return event

    while isinstance(request := receive(), h11.Request):
        if spoken.they_are_waiting_for_100_continue:
            send(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        while isinstance(event := receive(), h11.Data):
            body += event.data
            if len(body) > BODY_BYTES_MAX:
                send(h11.Response(status_code=413, headers=[("connection", "close")]))
                return
        exchange = Exchange(request, body, send)
        try:
            handler.handle(exchange)
        except (wasmtime.Trap, wasmtime.WasmtimeError) as error:
            os.write(2, f"{error}\n".encode())
            if exchange.has_begun:
                return  # without the answer's end, so that the client knows
        if not exchange.has_begun:
            send(h11.Response(status_code=500, headers=[("content-length", "0")]))
        send(h11.EndOfMessage())
        if spoken.our_state is not h11.DONE:
            return
        spoken.start_next_cycle()
