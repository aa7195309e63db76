import assert from "node:assert/strict";
import { test } from "node:test";
import type { Condition, Node, Service, Task } from "../api/types.ts";
import { BLANK, requestOf, withAttachment } from "./drafts.ts";
import { findingsIn } from "./findings.ts";
import { bytes, fieldName, fieldValue, relative, sentence } from "./format.ts";
import { excerptOf, KEPT_LINES, tailBefore, withEarlier, withLater } from "./logexcerpt.ts";
import { LINE_CHARACTERS_MAX, type LogLine, LogReader, shortened } from "./logstream.ts";
import { differences, nodeState, routesOf, serviceState, taskName, taskState } from "./swarm.ts";
import { splitWords } from "./words.ts";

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
        { time: TIME, task: "t1", container: "", isError: false, text: "grüße" },
        { time: TIME, task: "t1", container: "", isError: true, text: "red" },
      ],
    );
  }
});

test("the log of a terminal has no frames, and a long line is cut around what is sought", () => {
  const long = `${"x".repeat(9000)}needle${"x".repeat(9000)}`;
  const lines = new LogReader(false).feed(encode(`${TIME}  a\r\n${TIME}  ${long}\nhalf`));
  assert.deepEqual(
    lines.map((line) => line.text),
    ["a", long],
  );
  const shown = shortened(long, "NEEDLE");
  assert.match(shown, /^\[… 8900 characters …\]x+needlex+\[… 5106 characters …\]$/);
  assert.ok(shown.length < LINE_CHARACTERS_MAX + 50);
});

function line(task: string, second: number, text = ""): LogLine {
  const time = new Date(1000 * second).toISOString().replace("Z", "000001Z");
  return { time, task, container: "", isError: false, text };
}

test("a page has every line from its horizon on, and reaches all earlier ones", () => {
  const quiet = [0, 20, 40].map((second) => line("quiet", second));
  // Twelve lines were written at once, which is more than a tail.
  const busy = Array.from({ length: 50 }, (_, n) => line("busy", n > 37 ? 38 : n + 0.5, `${n}`));
  const byTime = (lines: LogLine[]) => lines.toSorted((a, b) => a.time.localeCompare(b.time));
  const ask = (tail: number, until = "9") => {
    const tails = [quiet, busy].flatMap((own) =>
      own.filter((one) => one.time <= until).slice(-tail),
    );
    return excerptOf(byTime(tails), tail);
  };
  const all = byTime([...quiet, ...busy]);
  let shown = ask(5);
  for (let pages = 0; shown.horizon && pages < 50; pages++) {
    assert.deepEqual(shown.lines, all.slice(-shown.lines.length));
    shown = withEarlier(shown, ask(tailBefore(shown, 5), shown.horizon));
  }
  assert.deepEqual(shown, { lines: all, horizon: "", warnings: [] });
  const flood = Array.from({ length: KEPT_LINES }, (_, n) => line("busy", 100 + n));
  assert.equal(withLater(shown, flood).horizon, flood[0]?.time);
});

test("the manager's warning of a node is no line of the log", () => {
  const warning = "the log on h2 (10.0.0.2) is not whole: it is down";
  const excerpt = excerptOf([line("a", 1, `warning: ${warning}`)], 5);
  assert.deepEqual(excerpt, { lines: [], horizon: "", warnings: [warning] });
});

test("a command is split as by a shell", () => {
  const words = splitWords(String.raw` sh -c 'echo "a  b"' x"y \" \n"z a\ b ''`);
  assert.deepEqual(words, ["sh", "-c", 'echo "a  b"', String.raw`xy " \nz`, "a b", ""]);
  assert.throws(() => splitWords("echo 'open"), /unclosed quote/);
});

test("two attachments never become one file, and a stored one is replaced", () => {
  const [web, api] = [
    { path: "password.txt", data: "1" },
    { path: "password.txt", data: "2" },
  ];
  const attachments = withAttachment([web], api);
  assert.throws(() => requestOf({ ...BLANK, attachments }), /two attachments/);
  const stored = { path: "web/password.txt", data: "0", isStored: true };
  assert.deepEqual(withAttachment([stored], api), [{ ...stored, data: "2" }]);
  assert.equal(withAttachment([stored, { ...stored, path: "api/password.txt" }], api).length, 3);
});

test("a finding belongs to a line of its own file", () => {
  const error = "compose.yaml:3:5: services.web: is wrong\nother.yaml:4: no\nit has failed: 1:2: x";
  assert.deepEqual(findingsIn("compose.yaml", [error], "critical"), [
    { line: 3, tone: "critical", text: "services.web: is wrong" },
  ]);
});

function service(running: number, desired: number, more: object = {}): Service {
  const ServiceStatus = { RunningTasks: running, DesiredTasks: desired, CompletedTasks: 0 };
  return { Spec: { Name: "web", Mode: {}, Labels: {} }, ServiceStatus, ...more } as Service;
}

test("a badge looks no better than the conditions of its object", () => {
  const condition = (Kind: string, Subject: string) =>
    ({ Kind, Subject, Severity: "warning" }) as Condition;
  const web = service(2, 2, { ServiceStatus: { State: "running", Severity: "" } });
  assert.deepEqual(serviceState(web, [condition("node-disk", "web")]), {
    tone: "good",
    label: "Running",
  });
  assert.equal(serviceState(web, [condition("port-taken", "web")]).tone, "warning");
  const node = (State: string, Availability: string) =>
    ({ Description: { Hostname: "h2" }, Status: { State }, Spec: { Availability } }) as Node;
  const states = [
    nodeState(node("ready", "active"), [condition("node-memory", "h2")]),
    nodeState(node("ready", "drain"), [], true),
    nodeState(node("down", "drain"), [condition("node-down", "h2")]),
  ];
  assert.deepEqual(
    states.map((one) => one.label),
    ["Low on memory", "Draining", "Down, drained"],
  );
});

test("the history's fields are written for people", () => {
  const fields = [
    ["UpdateConfig.Monitor", "90000000000"],
    ["TaskTemplate.Resources.Limits.MemoryBytes", "268435456"],
    ["TaskTemplate.ContainerSpec.Mounts.0.ReadOnly", "true"],
    ["Labels.my.RetryDelay", "5"],
  ] as const;
  assert.deepEqual(
    fields.map(([path, value]) => `${fieldName(path)}: ${fieldValue(path, value)}`),
    [
      "Update config › monitor: 90 s",
      "Resources › limits › memory bytes: 256 MiB",
      "Mounts › 1 › read only: true",
      "Labels › my.RetryDelay: 5",
    ],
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
