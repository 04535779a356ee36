// The responses of /ui/api/, as nokv/src/node/dashboard/ writes them, and what a page is. Read only by the type check.

/** `null` is the open end of a range. */
type Bound = string | null;

interface Store {
  store_id: number; address: string; version: string; state: string; labels: { key: string; value: string }[];
  heartbeat_age_ms: number; peers: number; leaders: number; bytes: number;
  capacity_bytes: number; available_bytes: number; drain_left: number; drain_from: number;
}
interface Operator { region_id: number; kind: string; reason: string; steps: string[]; at: number; age_ms: number }
interface Problem { check: string; cause: string; remedy: string; is_failure: boolean }
interface View {
  cluster_id: string; cluster_version: string; leader_store_id: number; member_store_ids: number[]; stores: Store[];
  regions: number; regions_without_leader: number; regions_lacking_replicas: number; operators: Operator[];
  safe_point_ms: number; reached_safe_point_ms: number; holds: { name: string; time_ms: number }[]; problems: Problem[];
  replication: { role: string; peer_cluster_id: string; phase: string; mode: string; lag_ms: number } | null;
}
interface Cluster {
  store_id: number; version: string; now_ms: number; is_static: boolean; view: View | null; error: string | null;
  cluster_name: string | null;
}

interface Point {
  time_ms: number; reads: number; writes: number; key_errors: number; other_errors: number;
  read_p99_ms: number | null; write_p99_ms: number | null; data_bytes: number; write_buffer_bytes: number;
}
interface Samples {
  until_ms: number; cluster: Point[]; stores: { store_id: number; points: Point[] }[]; unavailable: string[];
}

interface Region {
  region_id: number; start: Bound; end: Bound; replicas: { store_id: number; role: string; is_healthy: boolean }[];
  size_bytes: number; keys_read: number; keys_written: number; problems: string[]; operator: string;
}
interface KeyMap {
  leader_store_id: number; since_ms: number; from_ms: number; step_ms: number; end: Bound; columns: number[][];
  rows: { start: Bound; position: number; regions: number; region_id: number }[];
}

interface SlowRequest {
  store_id: number; time_ms: number; call: string; outcome: string; region_id: number; key: string; keys: number;
  bytes: number; user: string; total_us: number; latch_us: number; quorum_us: number; disk_us: number; apply_us: number;
}
interface HotKey { key: string; is_raw: boolean; region_id: number; per_second: number }
interface ClusterEvent {
  sequence: number; time_ms: number; kind: string; message: string; is_warning: boolean;
  store_id: number; region_id: number; user: string;
}
interface Job {
  id: number; kind: string; state: string; subject: string; started_ms: number;
  owner: string | null; progress: string | null; error: string | null;
}
interface Setting {
  name: string; value: string; default_value: string; description: string; changed_ms: number; changed_by: string;
}
interface Backup { id: string; time_ms: number; state: string; is_full: boolean; bytes: number; problem: string }
interface Backups {
  schedule: {
    location: string; every_s: number; full_every_s: number; keep_s: number; last_ms: number; error: string;
  } | null;
  /** `null` for a user without the permission admin. */
  details: {
    log: { location: string; is_stopped: boolean; checkpoint_ms: number; error: string } | null;
    list: Backup[] | null; list_error: string | null;
  } | null;
}

interface Routes {
  cluster: Cluster;
  samples: Samples;
  store: { uptime_ms: number; hot_reads: HotKey[]; hot_writes: HotKey[] };
  regions: { regions: Region[]; matching: number; page_size: number };
  "key-map": KeyMap;
  slow: { requests: SlowRequest[]; thresholds_ms: number[]; unavailable: string[] };
  jobs: { jobs: Job[] };
  events: { events: ClusterEvent[]; has_more: boolean };
  settings: { settings: Setting[] };
  backups: Backups;
}

type Child = Node | string | number | false | null | undefined | Child[];
type Values = Record<string, string | number | boolean | null | undefined>;

interface Page {
  content: Child;
  /** Fetches and shows the page's own data. It is called again `everyMs` after it has finished. */
  load?: () => Promise<void>;
  everyMs?: number;
  /** Called with each new state of the cluster. */
  show?: (cluster: Cluster) => void;
}
