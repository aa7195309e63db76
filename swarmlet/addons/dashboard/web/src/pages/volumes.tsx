import { HardDrive } from "lucide-preact";
import { useLive } from "../api/live.ts";
import type { Volume } from "../api/types.ts";
import {
  Badge,
  Copyable,
  Empty,
  Loaded,
  Message,
  Notice,
  Page,
  Time,
} from "../components/basics.tsx";
import { Table } from "../components/Table.tsx";
import { NodeLink, ServiceLink } from "../components/tables.tsx";
import { bytes, capitalized } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import type { State, Tone } from "../lib/swarm.ts";
import { OwnConditions } from "./services.tsx";

const TONES: Record<string, Tone> = {
  healthy: "good",
  degraded: "warning",
  unavailable: "critical",
};

interface Listed {
  Volumes: Volume[];
  Warnings: string[];
}

function stateOf({ Health, InUse, Status }: Volume): State {
  if (Health) return { tone: TONES[Health] ?? "neutral", label: capitalized(Health) };
  if (Status.startsWith("node ")) return { tone: "critical", label: "Unavailable" };
  return InUse ? { tone: "good", label: "In use" } : { tone: "neutral", label: "Unused" };
}

const nodesOf = (volume: Volume) => volume.Copies?.map((copy) => copy.Node) ?? [volume.Node];
const keyOf = (volume: Volume) => `${volume.Name} ${volume.NodeID}`;

export function Volumes() {
  const listed = useLive<Listed>("/swarmlet/nodes/volumes", { watched: true, every: 15 });
  // To measure reads the disks of all nodes, so that is done seldom.
  const measured = useLive<Listed>("/swarmlet/nodes/volumes?size=1", { every: 300 }).data;
  const sizes = new Map(measured?.Volumes.map((one) => [keyOf(one), one.Size]));
  const sizeOf = (volume: Volume) => volume.Size ?? sizes.get(keyOf(volume)) ?? undefined;
  const usage = (volume: Volume) => {
    const parts = [sizeOf(volume), volume.Capacity].filter((one) => one !== undefined);
    return parts.map(bytes).join(" of ");
  };
  return (
    <Page title="Volumes" subtitle="Data that outlives tasks, on all nodes.">
      <OwnConditions view={link("volumes")} />
      {listed.data?.Warnings.map((text) => (
        <Notice key={text} tone="warning">
          <Message text={text} />
        </Notice>
      ))}
      <Loaded from={listed}>
        {({ Volumes }) =>
          Volumes.length ? (
            <Table
              label="volumes"
              rows={Volumes}
              rowKey={keyOf}
              isSearchable
              columns={[
                { title: "Name", value: (one) => one.Name },
                {
                  title: "State",
                  value: (one) => stateOf(one).label,
                  cell: (one) => <Badge {...stateOf(one)} />,
                },
                { title: "Kind", value: (one) => (one.Copies ? "Replicated" : "Local") },
                {
                  title: "Nodes",
                  value: (one) => nodesOf(one).join(" "),
                  cell: (one) => list(nodesOf(one), NodeLink),
                },
                {
                  title: "Services",
                  value: (one) => one.Services.join(" "),
                  cell: (one) => list(one.Services, ServiceLink),
                },
                { title: "Size", value: (one) => sizeOf(one) ?? -1, cell: usage },
                {
                  title: "Backup",
                  value: (one) => one.LastBackup ?? "",
                  cell: (one) => (one.LastBackup ? <Time at={one.LastBackup} /> : "Never"),
                },
                {
                  title: "Remark",
                  value: (one) => one.Status.replace(/^\w+(: |$)/, ""),
                  look: "wide",
                },
              ]}
            />
          ) : (
            <Empty icon={HardDrive} title="No volumes yet">
              <p>A volume is created when a service first mounts it:</p>
              <Copyable text="swarmlet service update --mount-add source=data,target=/data web" />
            </Empty>
          )
        }
      </Loaded>
    </Page>
  );
}

function list(names: string[], Link: typeof NodeLink) {
  if (!names.length) return null;
  return (
    <span class="list">
      {names.map((name) => (
        <Link key={name} name={name} />
      ))}
    </span>
  );
}
