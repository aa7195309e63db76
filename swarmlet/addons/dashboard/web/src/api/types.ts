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

export interface DrainPlan {
  /** Without a reason, the tasks move. */
  Effects: { Service: string; Tasks: number; Reason: string }[];
  Waiting: string[];
  Blockers: string[];
  Warnings: string[];
  CanPowerOff: boolean;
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
      Secrets?: { SecretName: string; File?: { Name: string } }[];
      Configs?: { ConfigName: string; File?: { Name: string } }[];
    };
    Placement?: { Constraints?: string[] };
    ForceUpdate: number;
  };
  UpdateConfig?: { Parallelism: number; Order: string };
  Swarmlet?: {
    Autoscale?: object;
    Ports?: {
      Target: number;
      Published: number;
      Protocol: string;
      IP?: string;
      Interface?: string;
    }[];
  };
}

export interface Service extends Stored {
  Spec: ServiceSpec;
  PreviousSpec?: ServiceSpec;
  Endpoint: { Ports?: Port[] };
  ServiceStatus: {
    RunningTasks: number;
    DesiredTasks: number;
    CompletedTasks: number;
    /** These three are missing at a site of release 1.0.0. */
    State?: string;
    Reason?: string;
    Severity?: Severity | "";
  };
}

export interface SpecCheck {
  /** Each image as it would be pinned. */
  Images: Labels;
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

export interface VolumeList {
  Volumes: Volume[];
  Warnings: string[];
}

export interface ReplicatedVolume {
  Status: {
    NodeID: string;
    Size: number;
    SpacePercent: number | null;
    InodePercent: number | null;
    Copies: { NodeID: string; Node: string; State: string; DamagedBlocks: number }[];
  };
  Warnings?: string[] | null;
}

/** The move or conversion of a plain volume. */
export interface VolumeOperation {
  ID: string;
  CreatedAt: string;
  Volume: string;
  State: "running" | "cancelling" | "done" | "failed" | "cancelled";
  Error: string;
  Notes: string[];
  Warnings: string[];
  Copied: number;
  Size: number;
}

export interface BackupSchedule {
  Repository: string;
  Every: number;
  Keep: Record<string, number>;
  Node: string;
  NextAt: string;
  CompleteAt: string | null;
  VerifiedAt: string | null;
  Paused: boolean;
  IsRequested: boolean;
  Included: string[];
  Excluded: string[];
  Damaged: string[];
  Size: number;
  Last: { StartedAt: string; Outcome: string } | null;
}

export interface Backup {
  ID: string;
  /** Seconds since 1970. */
  CreatedAt: number;
  Outcome: string;
}

export interface BackupPart {
  Name: string;
  Node: string;
  Status: string;
}

export interface Verification {
  Rows: { Name: string; Result: string; IsWhole: boolean }[];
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
  /** Those that are being ordered. */
  Certificates?: { Host: string; Error: string }[];
  /** When the certificate of each host ends. */
  ValidUntil?: Record<string, string>;
}

export interface FloatingIp {
  Address: string;
  State: string;
  Conflict?: boolean;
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

export interface Machine {
  ID: string;
  Code: string;
  State: "waiting" | "approved" | "failed" | "offline" | "done";
  /** That of its approval, and the one that it seems to be at. */
  Site: string;
  Suggested: string;
  Becomes: string;
  Step: string;
  Error: string;
  Serial: string;
  MACs: string[];
  Architecture: string;
  Disks: string[];
  LAN: string;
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
  LastBackup: string | null;
  /** Of "backups" and "alerts", what the site has not set up. */
  Missing: string[];
  /** "" if the hub gives it no settings. */
  SettingsState: string;
  /** Only when one site is asked for. The newest first. */
  Incidents?: {
    ID: string;
    Severity: Severity;
    Summary: string;
    BeganAt: string;
    EndedAt: string | null;
  }[];
}

export interface RolloutSite {
  Name: string;
  State: string;
  Revision: number | null;
  Version: string;
  Message: string;
  /** The tasks that have failed there, with their last lines. */
  Evidence: string;
}

export interface Rollout {
  Name: string;
  Revision: number;
  /** The version of swarmlet, if the rollout is an upgrade. */
  Release: string;
  Phase:
    | "rolling"
    | "paused"
    | "halted"
    | "complete"
    | "rolling back"
    | "rolled back"
    | "rollback failed";
  CanRollBack: boolean;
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

export interface Invitation {
  ID: string;
  Role: Role;
  Sites: string;
  By: string;
  CreatedAt: string;
  ExpiresAt: string;
}

export interface Author {
  Name: string;
  Via: string;
  Detail: string;
}

export interface User {
  Name: string;
  Role: Role;
  /** The selector of the sites to which the user is limited; "" for no limit. */
  Sites: string;
  HasPassword: boolean;
  Tokens: Token[];
  CreatedAt: string;
}

export interface HistoryEntry {
  ID: number;
  At: string;
  By: Author;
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
  /** It begins with the sign of its verb. */
  Title: string;
  Lines: string[];
}

export interface Plan {
  Name: string;
  Changes: Change[];
  Digest: string;
}

export interface FailedTask {
  Name: string;
  Node: string;
  ExitCode: number | null;
  Error: string;
  Log: string[];
}

/** In this and the next, a site of release 1.0.0 lacks what is optional. */
export interface StackRevision {
  Number: number;
  State: string;
  Action: "deploy" | "rollback" | "found";
  At: string;
  By: Author;
  Source: string;
  Restores: number | null;
  Restorable: boolean;
  Images: string[];
  Changes: string[];
  Message: string;
  Warnings?: string[];
  Backup?: string;
  FailedTasks?: FailedTask[];
  HasSource?: boolean;
}

export interface Stack {
  Name: string;
  /** The oldest first. In the list of all stacks, only the newest. */
  Revisions: StackRevision[];
  Follow: object | null;
  RollbackTo?: number;
}

export interface StackSource {
  Revision: number;
  Format: "compose" | "kubernetes";
  Paths: string[];
  EnvFiles: string[];
  Profiles: string[];
  Executable: string[];
  /** Base64, by their paths. */
  Files: Record<string, string>;
}

export interface Deployment {
  Events: {
    Note?: string;
    Change?: { Verb: string; Kind: string; Name: string };
    Service?: string;
    Lines?: { Key: string; Text: string }[];
  }[];
  Cursor: string;
  Ended: boolean;
  State: "deploying" | "deployed" | "failed" | "interrupted";
  Message: string;
  Changed: boolean;
  Revision: number;
  /** The revision that rolls it back, or 0. */
  Rollback: number;
  FailedTasks: FailedTask[];
}
