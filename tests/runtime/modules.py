"""WebAssembly modules, small enough to be read."""

from __future__ import annotations

import wasmtime

_WRITE = """
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1 4000) (data (i32.const 8) "hello\\n")
  (func $greet (i32.store (i32.const 0) (i32.const 8)) (i32.store (i32.const 4) (i32.const 6))
    (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 20))))
"""


def _module(start: str) -> bytes:
    return bytes(
        wasmtime.wat2wasm(f'(module {_WRITE} (func (export "_start") (call $greet) {start}))')
    )


#: Greets and ends well.
GREET = _module("")
#: Greets and ends with 3.
HELLO = _module("(call $exit (i32.const 3))")
#: Greets and goes on for ever.
LOOP = _module("(loop $again (br $again))")
#: Greets and does what no program may.
TRAP = _module("unreachable")
#: Prints its arguments and its environment, each with a zero at the end, and what is in /etc/name.
TELL = bytes(
    wasmtime.wat2wasm(
        """(module
          (import "wasi_snapshot_preview1" "fd_write"
            (func $write (param i32 i32 i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "fd_read"
            (func $read (param i32 i32 i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "path_open"
            (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "args_sizes_get"
            (func $arg_sizes (param i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "args_get" (func $args (param i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "environ_sizes_get"
            (func $env_sizes (param i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "environ_get"
            (func $env (param i32 i32) (result i32)))
          (memory (export "memory") 2) (data (i32.const 32) "etc/name")
          (func $print (param $size i32)
            (i32.store (i32.const 0) (i32.const 65536)) (i32.store (i32.const 4) (local.get $size))
            (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 20))))
          (func (export "_start")
            (drop (call $arg_sizes (i32.const 8) (i32.const 12)))
            (drop (call $args (i32.const 1000) (i32.const 65536)))
            (call $print (i32.load (i32.const 12)))
            (drop (call $env_sizes (i32.const 8) (i32.const 12)))
            (drop (call $env (i32.const 1000) (i32.const 65536)))
            (call $print (i32.load (i32.const 12)))
            (if (call $open (i32.const 3) (i32.const 0) (i32.const 32) (i32.const 8) (i32.const 0)
                (i64.const 2) (i64.const 2) (i32.const 0) (i32.const 24))
              (then (unreachable)))
            (i32.store (i32.const 0) (i32.const 65536)) (i32.store (i32.const 4) (i32.const 1000))
            (drop (call $read (i32.load (i32.const 24)) (i32.const 0) (i32.const 1) (i32.const 12)))
            (call $print (i32.load (i32.const 12)))))"""
    )
)
#: Takes 64 KB of memory again and again, and uses them.
GREEDY = _module(
    """(loop $again
      (memory.fill (i32.mul (i32.const 65536) (memory.grow (i32.const 1))) (i32.const 1)
        (i32.const 65536))
      (br $again))"""
)


def _server(before: str) -> bytes:
    """Accept connections after *before*, greet each when it can be written to, and end it."""
    return bytes(
        wasmtime.wat2wasm(
            f"""(module
          (import "wasi_snapshot_preview1" "sock_accept"
            (func $accept (param i32 i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "poll_oneoff"
            (func $poll (param i32 i32 i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "fd_write"
            (func $write (param i32 i32 i32 i32) (result i32)))
          (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
          (memory (export "memory") 1) (data (i32.const 8) "hello\\n")
          (func (export "_start") (local $fd i32)
            (i32.store (i32.const 0) (i32.const 8)) (i32.store (i32.const 4) (i32.const 6))
            (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 20)))
            (loop $again
              {before}
              (if (call $accept (i32.const 3) (i32.const 0) (i32.const 24)) (then (unreachable)))
              (local.set $fd (i32.load (i32.const 24)))
              ;; Until it can be written to, or for an hour.
              (i32.store8 (i32.const 108) (i32.const 2))
              (i32.store (i32.const 116) (local.get $fd))
              (i64.store (i32.const 172) (i64.const 3600000000000))
              (if (call $poll (i32.const 100) (i32.const 200) (i32.const 2) (i32.const 24))
                (then (unreachable)))
              (if (i32.ne (i32.load (i32.const 24)) (i32.const 1)) (then (unreachable)))
              (if (call $write (local.get $fd) (i32.const 0) (i32.const 1) (i32.const 20))
                (then (unreachable)))
              (if (call $close (local.get $fd)) (then (unreachable)))
              (if (i32.ne (call $close (local.get $fd)) (i32.const 8)) (then (unreachable)))
              (br $again))))"""
        )
    )


#: Waits in `sock_accept`.
SERVER = _server("")
#: Waits before it: the listening socket may be one that never does.
PATIENT_SERVER = _server(
    """(i32.store8 (i32.const 108) (i32.const 1)) (i32.store (i32.const 116) (i32.const 3))
    (if (call $poll (i32.const 100) (i32.const 200) (i32.const 1) (i32.const 24))
      (then (unreachable)))"""
)
#: A command for the command line whose result is an error.
COMPONENT = bytes(
    wasmtime.wat2wasm(
        """(component
          (core module $code (func (export "run") (result i32) (i32.const 1)))
          (core instance $made (instantiate $code))
          (func $run (result (result)) (canon lift (core func $made "run")))
          (instance $command (export "run" (func $run)))
          (export "wasi:cli/run@0.2.3" (instance $command)))"""
    )
)
#: Asks its host for what no host has yet.
OF_TOMORROW = bytes(
    wasmtime.wat2wasm(
        """(component (import "wasi:cli/stdin@0.9.0" (instance (export "read" (func)))))"""
    )
)


def _site(after: str) -> bytes:
    return bytes(
        wasmtime.wat2wasm(
            f"""(component
          (import "wasi:io/error@0.2.0" (instance $err (export "error" (type (sub resource)))))
          (alias export $err "error" (type $error))
          (import "wasi:io/streams@0.2.0" (instance $io
            (alias outer 1 $error (type $e))
            (export "output-stream" (type $o (sub resource)))
            (type $failure (variant (case "last-operation-failed" (own $e)) (case "closed")))
            (export "stream-error" (type $se (eq $failure)))
            (export "[method]output-stream.blocking-write-and-flush" (func
              (param "self" (borrow $o)) (param "contents" (list u8))
              (result (result (error $se)))))))
          (alias export $io "output-stream" (type $out))
          (import "wasi:http/types@0.2.3" (instance $http
            (alias outer 1 $out (type $stream))
            (export "fields" (type $f (sub resource)))
            (export "incoming-request" (type (sub resource)))
            (export "outgoing-response" (type $r (sub resource)))
            (export "outgoing-body" (type $b (sub resource)))
            (export "response-outparam" (type $p (sub resource)))
            (type $code (variant (case "internal-error")))
            (export "error-code" (type $ec (eq $code)))
            (export "[constructor]fields" (func (result (own $f))))
            (export "[constructor]outgoing-response" (func
              (param "headers" (own $f)) (result (own $r))))
            (export "[method]outgoing-response.set-status-code" (func
              (param "self" (borrow $r)) (param "status-code" u16) (result (result))))
            (export "[method]outgoing-response.body" (func
              (param "self" (borrow $r)) (result (result (own $b)))))
            (export "[method]outgoing-body.write" (func
              (param "self" (borrow $b)) (result (result (own $stream)))))
            (export "[static]response-outparam.set" (func
              (param "param" (own $p)) (param "response" (result (own $r) (error $ec)))))))
          (alias export $http "incoming-request" (type $request))
          (alias export $http "response-outparam" (type $outparam))
          (core module $memory (memory (export "m") 1))
          (core instance $m (instantiate $memory))
          (alias core export $m "m" (core memory $mem))
          (core func $write (canon lower
            (func $io "[method]output-stream.blocking-write-and-flush") (memory $mem)))
          (core func $fields (canon lower (func $http "[constructor]fields")))
          (core func $response (canon lower (func $http "[constructor]outgoing-response")))
          (core func $status (canon lower
            (func $http "[method]outgoing-response.set-status-code")))
          (core func $body (canon lower
            (func $http "[method]outgoing-response.body") (memory $mem)))
          (core func $stream (canon lower
            (func $http "[method]outgoing-body.write") (memory $mem)))
          (core func $set (canon lower (func $http "[static]response-outparam.set")))
          (core module $code
            (import "" "m" (memory 1))
            (import "" "write" (func $write (param i32 i32 i32 i32)))
            (import "" "fields" (func $fields (result i32)))
            (import "" "response" (func $response (param i32) (result i32)))
            (import "" "status" (func $status (param i32 i32) (result i32)))
            (import "" "body" (func $body (param i32 i32)))
            (import "" "stream" (func $stream (param i32 i32)))
            (import "" "set" (func $set (param i32 i32 i32)))
            (data (i32.const 64) "hello\\n")
            (func (export "handle") (param $request i32) (param $out i32) (local $r i32)
              (local.set $r (call $response (call $fields)))
              (drop (call $status (local.get $r) (i32.const 201)))
              (call $body (local.get $r) (i32.const 0))
              (call $set (local.get $out) (i32.const 0) (local.get $r))
              (call $stream (i32.load (i32.const 4)) (i32.const 8))
              (call $write (i32.load (i32.const 12)) (i32.const 64) (i32.const 6)
                (i32.const 16))
              {after}))
          (core instance $made (instantiate $code (with "" (instance
            (export "m" (memory $mem)) (export "write" (func $write))
            (export "fields" (func $fields)) (export "response" (func $response))
            (export "status" (func $status)) (export "body" (func $body))
            (export "stream" (func $stream)) (export "set" (func $set))))))
          (func $handle (param "request" (own $request)) (param "response-out" (own $outparam))
            (canon lift (core func $made "handle")))
          (instance $handler (export "handle" (func $handle)))
          (export "wasi:http/incoming-handler@0.2.3" (instance $handler)))"""
        )
    )


#: Answers each HTTP request with 201 and a line.
SITE = _site("")
#: Fails in the middle of its answer.
FAILING_SITE = _site("unreachable")
#: Waits for the trailers of the request, and answers nothing.
WAITING_SITE = bytes(
    wasmtime.wat2wasm(
        """(component
          (import "wasi:io/poll@0.2.0" (instance $poll
            (export "pollable" (type $p (sub resource)))
            (export "[method]pollable.block" (func (param "self" (borrow $p))))))
          (alias export $poll "pollable" (type $pollable))
          (import "wasi:http/types@0.2.3" (instance $http
            (export "incoming-request" (type $r (sub resource)))
            (export "incoming-body" (type $b (sub resource)))
            (export "future-trailers" (type $t (sub resource)))
            (export "response-outparam" (type (sub resource)))
            (export "[method]incoming-request.consume" (func
              (param "self" (borrow $r)) (result (own $b))))
            (export "[static]incoming-body.finish" (func (param "this" (own $b)) (result (own $t))))
            (export "[method]future-trailers.subscribe" (func
              (param "self" (borrow $t)) (result (own $pollable))))))
          (alias export $http "incoming-request" (type $request))
          (alias export $http "response-outparam" (type $outparam))
          (core func $a (canon lower (func $http "[method]incoming-request.consume")))
          (core func $b (canon lower (func $http "[static]incoming-body.finish")))
          (core func $c (canon lower (func $http "[method]future-trailers.subscribe")))
          (core func $d (canon lower (func $poll "[method]pollable.block")))
          (core module $code
            (import "" "a" (func $a (param i32) (result i32)))
            (import "" "b" (func $b (param i32) (result i32)))
            (import "" "c" (func $c (param i32) (result i32)))
            (import "" "d" (func $d (param i32)))
            (func (export "handle") (param i32 i32)
              (call $d (call $c (call $b (call $a (local.get 0)))))))
          (core instance $made (instantiate $code (with "" (instance (export "a" (func $a))
            (export "b" (func $b)) (export "c" (func $c)) (export "d" (func $d))))))
          (func $handle (param "request" (own $request)) (param "response-out" (own $outparam))
            (canon lift (core func $made "handle")))
          (instance $handler (export "handle" (func $handle)))
          (export "wasi:http/incoming-handler@0.2.3" (instance $handler)))"""
    )
)
