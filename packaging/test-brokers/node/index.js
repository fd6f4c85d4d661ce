// A Kafka-compatible broker or cluster for tests, with fault injection. index.d.ts documents the
// interface.
"use strict";

const { spawn } = require("node:child_process");
const http = require("node:http");
const path = require("node:path");
const { json } = require("node:stream/consumers");

const BINARY = path.join(__dirname, "bin", "ottla");

function startCluster({ nodes = 1, settings = {} } = {}) {
  const overrides = Object.entries(settings).map(([key, value]) => `--override=${key}=${value}`);
  const child = spawn(BINARY, ["test-cluster", `--nodes=${nodes}`, ...overrides], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  const exited = new Promise((resolve) =>
    child.once("exit", (code, signal) => resolve(code ?? signal)),
  );
  return new Promise((resolve, reject) => {
    child.once("error", reject);
    exited.then((code) =>
      reject(
        new Error(`ottla test-cluster exited with code ${code}; the reason is on standard error`),
      ),
    );
    let line = "";
    child.stdout.setEncoding("utf8").on("data", (chunk) => {
      line += chunk;
      if (!line.endsWith("\n")) return;
      // A cluster that is never closed must not keep this process alive. It ends when the process
      // closes the pipe.
      for (const handle of [child, child.stdin, child.stdout]) handle.unref();
      resolve(new Cluster(child, exited, JSON.parse(line)));
    });
  });
}

class Cluster {
  #child;
  #exited;

  constructor(child, exited, started) {
    this.#child = child;
    this.#exited = exited;
    this.bootstrapServers = started.bootstrap_servers;
    this.brokers = started.bootstrap_servers.split(",");
    this.controlUrl = started.control_url;
    this.dataDir = started.data_dir;
  }

  async pause(broker = 1) {
    await this.#send("pause", { broker });
  }

  async resume(broker = 1) {
    await this.#send("resume", { broker });
  }

  async kill(broker = 1) {
    await this.#send("kill", { broker });
  }

  async restart(broker = 1) {
    await this.#send("restart", { broker });
  }

  async inject(api, { delayMs, ...fault } = {}) {
    await this.#send("inject", { api, delay_ms: delayMs, ...fault });
  }

  async pendingFaults() {
    return (await this.#send("status")).pending_faults;
  }

  async clearFaults() {
    await this.#send("clear_faults");
  }

  async advanceClock(ms) {
    await this.#send("advance_clock", { ms });
  }

  async close() {
    this.#child.ref();
    this.#child.stdin.destroy();
    await this.#exited;
  }

  async #send(command, fields = {}) {
    const response = await new Promise((resolve, reject) => {
      const request = http.request(this.controlUrl, { method: "POST", agent: false }, resolve);
      request.on("error", reject).end(JSON.stringify({ command, ...fields }));
    });
    const body = await json(response);
    if (body.error) throw new Error(body.error);
    return body;
  }
}

module.exports = { startCluster };
