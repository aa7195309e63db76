/** The parts of the API's documents that the pages read. */

export type Role = "viewer" | "operator" | "admin";
export type Severity = "note" | "warning" | "critical";
export type Labels = Record<string, string>;

export interface Condition {
  ID: string;
  Kind: string;
  Subject: string;
  Severity: Severity;
  Summary: string;
  Cause: string;
  Command: string;
}

export interface Status {
  Verdict: "well" | "warning" | "critical";
  Conditions: Condition[];
  Node: string;
  Source: "leader" | "worker" | "local";
  Overview: {
    Nodes: number;
    ReadyNodes: number;
    Managers: number;
    SpareManagers: number;
    Services: number;
    RunningTasks: number;
    LastBackup: string | null;
    IsHub: boolean;
  } | null;
}

interface Stored {
  ID: string;
  Version: { Index: number };
  CreatedAt: string;
  UpdatedAt: string;
}

export type Availability = "active" | "pause" | "drain";

export interface Node extends Stored {
  Spec: { Role: "manager" | "worker"; Availability: Availability; Labels: Labels };
  Description: {
    Hostname: string;
    Platform: { Architecture: string; OS: string };
    Resources: { NanoCPUs: number; MemoryBytes: number };
    Engine: { EngineVersion: string };
  };
  Status: { State: string; Addr: string; Message?: string };
  ManagerStatus?: { Leader?: boolean; Reachability: string };
  Witness?: boolean;
}

export interface Port {
  Protocol: string;
  TargetPort: number;
  PublishedPort?: number;
  PublishMode: string;
}

export interface ServiceSpec {
  Name: string;
  Labels: Labels;
  Mode: {
    Replicated?: { Replicas: number };
    Global?: object;
    ReplicatedJob?: object;
    GlobalJob?: object;
  };
  TaskTemplate: {
    ContainerSpec: {
      Image: string;
      Env?: string[];
      Labels?: Labels;
      Mounts?: { Type: string; Source?: string; Target: string; ReadOnly?: boolean }[];
    };
    Placement?: { Constraints?: string[] };
    ForceUpdate: number;
  };
  UpdateConfig?: { Parallelism: number; Order: string };
  Swarmlet?: { Autoscale?: object };
}

export interface Service extends Stored {
  Spec: ServiceSpec;
  PreviousSpec?: ServiceSpec;
  Endpoint: { Ports?: Port[] };
  UpdateStatus?: { State: string; Message: string };
  Warnings?: string[];
  ServiceStatus: {
    RunningTasks: number;
    DesiredTasks: number;
    CompletedTasks: number;
    FailedTasks?: number;
    Message?: string;
  };
}

export interface Task extends Stored {
  ServiceID: string;
  NodeID?: string;
  Slot?: number;
  JobIteration?: object;
  DesiredState: string;
  Spec: { ContainerSpec: { Image: string } };
  Status: {
    Timestamp: string;
    State: string;
    Message: string;
    Err?: string;
    ContainerStatus?: { ContainerID: string; ExitCode: number };
  };
  NetworksAttachments?: { Network: { Spec: { Name: string } }; Addresses: string[] }[];
}

export interface Volume {
  Name: string;
  NodeID: string;
  Node: string;
  Size: number | null;
  InUse: boolean | null;
  Services: string[];
  Status: string;
  LastBackup: string | null;
  /** These three only if it is replicated. */
  Health?: string;
  Capacity?: number;
  Copies?: { NodeID: string; Node: string; State: string }[];
}

type Gauge = "CPU" | "MemoryBytes" | "DiskBytes";
export type Usage = Record<Gauge | "Time" | "ReceivedBytes" | "SentBytes", number[]> & {
  Capacity?: Record<Gauge, number>;
};

export interface ContainerStats {
  read: string;
  cpu_stats: { cpu_usage: { total_usage: number } };
  memory_stats: { usage?: number; stats?: { inactive_file: number } };
  networks?: Record<string, { rx_bytes: number; tx_bytes: number }>;
  blkio_stats: { io_service_bytes_recursive?: { op: string; value: number }[] | null };
}

export interface Proxy {
  Enabled: boolean;
  Nodes: { Name: string; State: string; Error: string }[];
}

export interface FloatingIp {
  Address: string;
  State: string;
  Holder: { ID: string; Name: string } | null;
}

export interface Alert {
  Name: string;
  Receiver: string;
  After: number;
  Heartbeat: number;
  Severity: Severity;
  State: "active" | "silenced" | "failing";
  Failure: { Error: string } | null;
  Silences: { Condition: string; Until: string }[];
}

export interface SiteProgress {
  Revision: number;
  State: string;
}

export interface Site {
  Name: string;
  Labels: Labels;
  Verdict: Status["Verdict"] | "silent";
  Conditions: Pick<Condition, "Severity" | "Summary">[];
  Version: string;
  Nodes: number;
  ReadyNodes: number;
  ViewOnly: boolean;
  Stacks: Record<string, SiteProgress>;
  Upgrade: SiteProgress | null;
  LastSeen: string | null;
}

export interface RolloutSite {
  Name: string;
  State: string;
  Revision: number | null;
  Version: string;
  Message: string;
}

export interface Rollout {
  Name: string;
  Revision: number;
  /** The version of swarmlet, if the rollout is an upgrade. */
  Release: string;
  Phase: "rolling" | "paused" | "halted" | "complete" | "rolled back";
  Message: string;
  CreatedAt: string;
  Selector: Labels;
  Images: Labels;
  Waves: string[];
  Wave: number;
  Soak: number;
  Sites: RolloutSite[];
}

export interface Token {
  Name: string;
  CreatedAt: string;
  ExpiresAt: string | null;
}

export interface User {
  Name: string;
  Role: Role;
  HasPassword: boolean;
  Tokens: Token[];
  CreatedAt: string;
}

export interface HistoryEntry {
  ID: number;
  At: string;
  By: { Name: string; Via: string; Detail: string };
  Action: string;
  Kind: string;
  Name: string;
  ObjectID: string;
  Revision: number | null;
  Restorable: boolean;
  Differences: Difference[];
  Omitted: number;
}

export interface Difference {
  Field: string;
  Old: string;
  New: string;
}

export interface Change {
  Verb: "create" | "update" | "remove";
  Kind: string;
  Name: string;
  Lines: string[];
}

export interface Plan {
  Name: string;
  Changes: Change[];
  Digest: string;
}
