/**
 * Receives the state of the cluster as an event stream from the agent that serves the page.
 *
 * This module uses `fetch`, because EventSource can neither send the API token nor report why a request failed. When
 * the stream breaks, the page reconnects with exponential back-off. If a new stream delivers no event at all, the page
 * assumes that a proxy is buffering it, and polls instead.
 */

import { ofTab } from "./storage.js";

/** Time without an event after which the stream is aborted. The agent sends an event every second. */
const SILENT_MS = 6000;
const POLL_MS = 2000;
const FIRST_DELAY_MS = 500;
const LAST_DELAY_MS = 8000;
const TOKEN = "raftq-token";

/** An error response from the agent. Its message is the `detail` field of the response. */
export class Refused extends Error {
  constructor(status, detail, type) {
    super(detail);
    this.status = status;
    this.type = type;
  }
  /** Whether an API token may help. It cannot help with the type `forbidden`, such as for a rejected Host header. */
  get needsToken() {
    return this.status === 401 || (this.status === 403 && this.type !== "urn:raftq:problem:forbidden");
  }
}

class Silent extends Error {}

/** Store the API token for this browser tab only. */
export function keepToken(token) {
  ofTab[TOKEN] = token;
}

/** Send a GET request to the agent. Throw `Refused` for an error response, or `TypeError` if there is no response. */
export async function get(path, signal) {
  const token = ofTab[TOKEN];
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  const response = await fetch(path, { headers, signal, cache: "no-store" });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throw new Refused(response.status, problem.detail ?? `${response.status} ${response.statusText}`, problem.type);
}

/** Interrupt the current delay, so that the next request is sent immediately. */
export let wake = () => {};
const pause = (ms) =>
  new Promise((resolve) => {
    wake = resolve;
    setTimeout(resolve, ms);
  });
addEventListener("online", () => wake());

/**
 * Follow the cluster forever. Call `onView` with each state of the cluster, and `onConnection` with the state of the
 * connection: `state` is `live`, `polling`, `lost` (`detail` says why) or `token` (`refusal` is the `Refused` error).
 * In the state `token`, no request is sent until `wake` is called.
 */
export async function follow(onView, onConnection) {
  let polling = false;
  let delay = FIRST_DELAY_MS;
  for (;;) {
    let views = 0;
    const receive = (view) => {
      views += 1;
      delay = FIRST_DELAY_MS;
      onConnection({ state: polling ? "polling" : "live" });
      onView(view);
    };
    try {
      await readEvents(polling ? "ui/events?once=1" : "ui/events", receive);
      if (polling && views) {
        await pause(POLL_MS);
        continue;
      }
      onConnection({ state: "lost", detail: "the connection was closed" });
    } catch (error) {
      if (error instanceof Refused && error.needsToken) {
        onConnection({ state: "token", refusal: error });
        await pause(2 ** 30);
        continue;
      }
      if (error instanceof Silent && !views && !polling) {
        polling = true;
        continue;
      }
      const detail = error instanceof TypeError ? "the agent cannot be reached" : error.message;
      onConnection({ state: "lost", detail });
    }
    polling = false;
    await pause(delay * (0.75 + Math.random() / 2));
    delay = Math.min(LAST_DELAY_MS, delay * 2);
  }
}

async function readEvents(path, receive) {
  const abort = new AbortController();
  let timer;
  const expectMore = () => {
    clearTimeout(timer);
    timer = setTimeout(() => abort.abort(new Silent("the agent is not responding")), SILENT_MS);
  };
  try {
    expectMore();
    const response = await get(path, abort.signal);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      const events = (text + value).split("\n\n");
      text = events.pop();
      for (const event of events) {
        const data = event.match(/^event: cluster\ndata: (.*)$/);
        if (data) {
          expectMore();
          receive(JSON.parse(data[1]));
        }
      }
    }
  } finally {
    clearTimeout(timer);
    abort.abort();
  }
}
