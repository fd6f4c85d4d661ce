/**
 * Starts brokers with the ids 1 to `nodes` in a child process. `settings` contains keys of
 * server.properties.
 */
export function startCluster(options?: {
  nodes?: number;
  settings?: Record<string, string | number | boolean>;
}): Promise<Cluster>;

/**
 * Set one of `error`, `delayMs` and `drop`. The fault applies to one request on any broker, unless
 * `times`, `always` or `broker` is set.
 */
export interface Fault {
  /** Name of an error code, such as "NOT_ENOUGH_REPLICAS". */
  error?: string;
  delayMs?: number;
  drop?: "request" | "response";
  times?: number;
  always?: boolean;
  broker?: number;
}

/** A running cluster. The default for `broker` is 1. */
export interface Cluster {
  /** The addresses of the brokers, separated by commas. */
  readonly bootstrapServers: string;
  /** The same addresses as a list. */
  readonly brokers: string[];
  readonly controlUrl: string;
  readonly dataDir: string;
  /** Freezes a broker, like SIGSTOP. */
  pause(broker?: number): Promise<void>;
  /** Continues a paused broker. */
  resume(broker?: number): Promise<void>;
  /**
   * Ends a broker without a clean shutdown. Resolves when the other brokers know the new leaders.
   */
  kill(broker?: number): Promise<void>;
  /** Starts a broker again with the same port and data, and kills it first if it is running. */
  restart(broker?: number): Promise<void>;
  /** Adds a fault for client requests of an API, such as "Produce". */
  inject(api: string, fault: Fault): Promise<void>;
  /** Returns the number of faults that are not used up. */
  pendingFaults(): Promise<number>;
  /** Removes all request faults. */
  clearFaults(): Promise<void>;
  /** Advances the time for retention, group sessions and transaction timeouts. */
  advanceClock(ms: number): Promise<void>;
  /** Stops the cluster and removes its data. This also happens when the process ends. */
  close(): Promise<void>;
}
