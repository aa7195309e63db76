/** CPU, memory, network and disk: of a node over the last day, and of tasks from now on. */

import { ChartLine } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { call, path } from "../api/client.ts";
import { isVisible, type Live, sleep, useLive } from "../api/live.ts";
import type { ContainerStats, Node, Task, Usage } from "../api/types.ts";
import { bytes, percent, plural, rate } from "../lib/format.ts";
import { useQuery } from "../lib/links.ts";
import { Empty, Loaded, Section } from "./basics.tsx";
import { Chart } from "./Chart.tsx";

const HOURS = ["1", "6", "24"];
/** Each task takes a request for each reading. */
const TASKS_MAX = 12;
const READING_SECONDS = 2;
const READINGS_MAX = 240;

export function useUsage(node: Node, minutes: number): Live<Usage> {
  return useLive(path`/swarmlet/usage?node=${node.ID}&minutes=${minutes}`, { every: 30 });
}

export function NodeGraphs({ node }: { node: Node }) {
  const [chosen, choose] = useQuery("hours");
  const hours = HOURS.includes(chosen) ? chosen : "1";
  const usage = useUsage(node, 60 * Number(hours));
  const ranges = (
    <fieldset class="segments" aria-label="Time range">
      {HOURS.map((one) => (
        <button key={one} type="button" aria-pressed={one === hours} onClick={() => choose(one)}>
          {one} h
        </button>
      ))}
    </fieldset>
  );
  return (
    <Section title="Usage" actions={ranges}>
      <Loaded from={usage}>
        {(data) => <HostCharts usage={data} span={3600 * Number(hours)} />}
      </Loaded>
    </Section>
  );
}

function HostCharts({ usage, span }: { usage: Usage; span: number }) {
  if (!usage.Time.length || !usage.Capacity) {
    return (
      <Empty icon={ChartLine} title="No readings yet">
        <p>The node takes its first one a minute after its daemon has started.</p>
      </Empty>
    );
  }
  const { CPU, MemoryBytes, DiskBytes } = usage.Capacity;
  const recorded = (usage.Time.at(-1) ?? 0) - (usage.Time[0] ?? 0);
  const common = { times: usage.Time, span: Math.min(span, Math.max(recorded, 600)) };
  const used = (values: number[]) => [{ label: "Used", values }];
  const network = [
    { label: "In", values: usage.ReceivedBytes },
    { label: "Out", values: usage.SentBytes },
  ];
  const share = used(usage.CPU.map((cores) => cores / CPU));
  return (
    <div class="charts">
      <Chart
        {...common}
        title="CPU"
        remark={`of ${plural(CPU, "core")}`}
        series={share}
        format={percent}
        top={1}
      />
      <Chart
        {...common}
        title="Memory"
        remark={`of ${bytes(MemoryBytes)}`}
        series={used(usage.MemoryBytes)}
        format={bytes}
        top={MemoryBytes}
      />
      <Chart {...common} title="Network" series={network} format={rate} top={1024} />
      <Chart
        {...common}
        title="Disk"
        remark={`of ${bytes(DiskBytes)}`}
        series={used(usage.DiskBytes)}
        format={bytes}
        top={DiskBytes}
      />
    </div>
  );
}

const COUNTERS = ["cpu", "received", "sent", "read", "written"] as const;
type Reading = Record<(typeof COUNTERS)[number] | "time" | "memory", number>;

function readingOf(stats: ContainerStats): Reading {
  const total = (values: number[]) => values.reduce((sum, value) => sum + value, 0);
  const networks = Object.values(stats.networks ?? {});
  const transfers = stats.blkio_stats.io_service_bytes_recursive ?? [];
  const disk = (op: string) =>
    total(transfers.filter((one) => one.op.toLowerCase() === op).map((one) => one.value));
  return {
    time: Date.parse(stats.read) / 1000,
    memory: (stats.memory_stats.usage ?? 0) - (stats.memory_stats.stats?.inactive_file ?? 0),
    cpu: stats.cpu_stats.cpu_usage.total_usage / 1e9,
    received: total(networks.map((one) => one.rx_bytes)),
    sent: total(networks.map((one) => one.tx_bytes)),
    read: disk("read"),
    written: disk("write"),
  };
}

/** The sum over the containers that are in both, with the counters as rates per second. */
function between(before: Map<string, Reading>, after: Map<string, Reading>): Reading | undefined {
  const sum = {
    time: Date.now() / 1000,
    memory: 0,
    cpu: 0,
    received: 0,
    sent: 0,
    read: 0,
    written: 0,
  };
  let hasAny = false;
  for (const [id, now] of after) {
    const then = before.get(id);
    if (!then || !(now.time > then.time)) continue;
    hasAny = true;
    sum.memory += now.memory;
    for (const name of COUNTERS)
      sum[name] += Math.max(0, now[name] - then[name]) / (now.time - then.time);
  }
  return hasAny ? sum : undefined;
}

function useReadings(containers: string[]): Reading[] {
  const [readings, setReadings] = useState<Reading[]>([]);
  const wanted = useRef(containers);
  wanted.current = containers;
  const isOn = isVisible.value;
  useEffect(() => {
    if (!isOn) return;
    const stop = new AbortController();
    (async () => {
      for (let before = new Map<string, Reading>(); !stop.signal.aborted;) {
        const after = new Map<string, Reading>();
        const ask = async (id: string) => {
          const target = path`/containers/${id}/stats?stream=false&one-shot=true`;
          after.set(id, readingOf(await call("GET", target, undefined, stop.signal)));
        };
        await Promise.allSettled(wanted.current.map(ask));
        const sum = between(before, after);
        if (sum) setReadings((old) => [...old, sum].slice(-READINGS_MAX));
        await sleep(before.size ? 1000 * READING_SECONDS : 500);
        before = after;
      }
    })();
    return () => stop.abort();
  }, [isOn]);
  return readings;
}

export function TaskGraphs({ tasks }: { tasks: Task[] }) {
  const running = tasks
    .filter((task) => task.Status.State === "running" && task.DesiredState !== "shutdown")
    .flatMap((task) => task.Status.ContainerStatus?.ContainerID || []);
  const readings = useReadings(running.slice(0, TASKS_MAX));
  if (!running.length) {
    return (
      <Empty icon={ChartLine} title="Nothing runs">
        <p>Graphs appear here while a task is running.</p>
      </Empty>
    );
  }
  const of = (label: string, name: keyof Reading) => ({
    label,
    values: readings.map((one) => one[name]),
  });
  const times = of("", "time").values;
  const common = { times, span: Math.max(30, (times.at(-1) ?? 0) - (times[0] ?? 0)) };
  return (
    <>
      <div class="charts">
        <Chart
          {...common}
          title="CPU"
          remark="of one core"
          series={[of("Used", "cpu")]}
          format={percent}
          top={0.05}
        />
        <Chart
          {...common}
          title="Memory"
          series={[of("Used", "memory")]}
          format={bytes}
          top={1 << 20}
        />
        <Chart
          {...common}
          title="Network"
          series={[of("In", "received"), of("Out", "sent")]}
          format={rate}
          top={1024}
        />
        <Chart
          {...common}
          title="Disk"
          series={[of("Read", "read"), of("Write", "written")]}
          format={rate}
          top={1024}
        />
      </div>
      <p class="muted small">
        Measured since this view was opened.
        {running.length > TASKS_MAX
          ? ` The sum of ${TASKS_MAX} of the ${running.length} running tasks.`
          : running.length > 1 && ` The sum of all ${running.length} running tasks.`}
      </p>
    </>
  );
}
