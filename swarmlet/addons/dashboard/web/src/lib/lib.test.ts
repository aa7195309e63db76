import assert from "node:assert/strict";
import { test } from "node:test";
import type { Node, Service, Task } from "../api/types.ts";
import { bytes, relative, sentence } from "./format.ts";
import { LINE_CHARACTERS_MAX, LogReader } from "./logstream.ts";
import { differences, routesOf, serviceState, taskName, taskState } from "./swarm.ts";

const TIME = "2027-01-09T10:00:00.000000001Z";
const encode = (text: string) => new TextEncoder().encode(text);

function frame(stream: number, text: string): number[] {
  const data = encode(`${TIME} com.docker.swarm.node.id=n,com.docker.swarm.task.id=t1 ${text}`);
  return [stream, 0, 0, 0, 0, 0, data.length >> 8, data.length & 255, ...data];
}

test("a log is read the same wherever its pieces end", () => {
  const data = new Uint8Array([...frame(1, "grüße\n"), ...frame(2, "\x1b[31mred\x1b[0m\r\n")]);
  for (let cut = 0; cut <= data.length; cut++) {
    const reader = new LogReader(true);
    assert.deepEqual(
      [...reader.feed(data.subarray(0, cut)), ...reader.feed(data.subarray(cut))],
      [
        { time: TIME, task: "t1", isError: false, text: "grüße" },
        { time: TIME, task: "t1", isError: true, text: "red" },
      ],
    );
  }
});

test("the log of a terminal has no frames, and long lines are cut", () => {
  const lines = new LogReader(false).feed(
    encode(`${TIME}  a\r\n${TIME}  ${"x".repeat(9000)}\nhalf`),
  );
  assert.deepEqual(
    lines.map((line) => line.text.length),
    [1, LINE_CHARACTERS_MAX + 1],
  );
});

function service(running: number, desired: number, more: object = {}): Service {
  const ServiceStatus = { RunningTasks: running, DesiredTasks: desired, CompletedTasks: 0 };
  return { Spec: { Name: "web", Mode: {}, Labels: {} }, ServiceStatus, ...more } as Service;
}

test("a service has the state that its tasks and its update give it", () => {
  const updating = service(0, 2, { UpdateStatus: { State: "updating" } });
  const all = [service(2, 2), service(1, 2), service(0, 2), service(0, 0), updating];
  assert.deepEqual(
    all.map((one) => serviceState(one).label),
    ["Running", "Degraded", "Down", "Stopped", "Updating"],
  );
});

test("a task has the name of `service ps`, and does not run on a node that is down", () => {
  const node = { Description: { Hostname: "h2" }, Status: { State: "down" } } as Node;
  const task = (more: object) => ({ ID: "t", Status: { State: "running" }, ...more }) as Task;
  const tasks = [task({ Slot: 3 }), task({}), task({ Slot: 0, JobIteration: {} })];
  assert.deepEqual(
    tasks.map((one) => taskName(one, service(1, 1), node)),
    ["web.3", "web.h2", "web.1"],
  );
  assert.equal(taskState(task({}), node).label, "Node down");
});

test("routes are split as the label has them", () => {
  const Labels = { "swarmlet.routes": "shop.example.com/api 8080 strip, =/health, *.a.org" };
  assert.deepEqual(
    routesOf(service(1, 1, { Spec: { Labels } })).map((one) => [
      one.host,
      one.path,
      one.port,
      ...one.options,
    ]),
    [
      ["shop.example.com", "/api", "8080", "strip"],
      ["", "=/health", "80"],
      ["*.a.org", "/", "80"],
    ],
  );
});

test("two specs differ in their leaves", () => {
  assert.deepEqual(differences({ a: { b: 1, c: [1] } }, { a: { b: 0, c: [1, 2] } }), [
    { Field: "a.b", Old: "1", New: "0" },
    { Field: "a.c.1", Old: "", New: "2" },
  ]);
});

test("sizes, times and messages are written for people", () => {
  assert.deepEqual([0, 0.4, 1023, 1536, 2 ** 30].map(bytes), [
    "0 B",
    "0 B",
    "1023 B",
    "1.5 KiB",
    "1 GiB",
  ]);
  assert.deepEqual([relative(0, 90_000), relative(7_200_000, 0)], ["1 min ago", "in 2 hours"]);
  assert.deepEqual(["it failed", "h1: is down."].map(sentence), ["It failed.", "h1: is down."]);
});
