// A Kafka-compatible broker or cluster for tests, with fault injection. index.d.ts documents the
// interface.
//
// The cluster runs in the child process `ottla test-cluster`. When it is ready, the child prints
// one line of JSON with its addresses. It then accepts commands over HTTP at its control URL, and
// exits when its standard input is closed.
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

  // The first of three events decides the result: a failed spawn, an early exit, or the line.
  return new Promise((resolve, reject) => {
    child.once("error", reject);
    exited.then((code) => reject(earlyExitError(code)));

    onCompleteLine(child.stdout, (line) => {
      // A cluster that is never closed must not keep this process alive. It ends when the process
      // closes the pipe.
      for (const handle of [child, child.stdin, child.stdout]) handle.unref();
      resolve(new Cluster(child, exited, JSON.parse(line)));
    });
  });
}

function earlyExitError(code) {
  return new Error(`ottla test-cluster exited with code ${code}; the reason is on standard error`);
}

/** Calls `callback` with the text of a stream, which may arrive in chunks, once it ends a line. */
function onCompleteLine(stream, callback) {
  let text = "";
  stream.setEncoding("utf8").on("data", (chunk) => {
    text += chunk;
    if (text.endsWith("\n")) callback(text);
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
    // The child must keep this process alive again, or the process could end during the wait.
    this.#child.ref();
    this.#child.stdin.destroy();
    await this.#exited;
  }

  /** Sends a command to the control URL, and returns the body of the response. */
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
