/**
 * Requests to the agent that serves the page, and the loop that polls it for the state of the cluster.
 *
 * The page holds no stream open. A browser has only six connections to a host for all its tabs, and a proxy may buffer
 * a stream. After a failure, the page tries again with exponential back-off.
 */

import { ofTab } from "./storage.js";

/** Time after which a request for the state of the cluster is given up. */
export const TIMEOUT_MS = 6000;
const POLL_MS = 1000;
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
    return this.status === 401 || (this.status === 403 && !/:(forbidden|tls-required)$/.test(this.type));
  }
}

/** Store the API token for this browser tab only. */
export function keepToken(token) {
  ofTab[TOKEN] = token;
}

let maySendToken = false;

/** Send a GET request to the agent. Throw `Refused` for an error response, or `TypeError` if there is no response. */
export async function get(path, signal) {
  const token = ofTab[TOKEN];
  // A placeholder shows whether the agent would refuse the token for lack of TLS.
  if (token && !maySendToken) {
    await send("v1/tls", "withheld", signal).catch((error) => {
      if (!error.needsToken && error.status !== 404) throw error;
    });
    maySendToken = true;
  }
  return send(path, token, signal);
}

async function send(path, token, signal) {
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
 * connection: `state` is `live`, `lost` (`detail` says why) or `token` (`refusal` is the `Refused` error). In the state
 * `token`, no request is sent until `wake` is called.
 */
export async function follow(onView, onConnection) {
  let delay = FIRST_DELAY_MS;
  for (;;) {
    try {
      onView(await readView());
      onConnection({ state: "live" });
      delay = FIRST_DELAY_MS;
      await pause(POLL_MS);
    } catch (error) {
      if (error instanceof Refused && error.needsToken) {
        onConnection({ state: "token", refusal: error });
        await pause(2 ** 30);
        continue;
      }
      onConnection({ state: "lost", detail: FAILURES[error.name] ?? error.message });
      await pause(delay * (0.75 + Math.random() / 2));
      delay = Math.min(LAST_DELAY_MS, delay * 2);
    }
  }
}

const FAILURES = { TypeError: "the agent cannot be reached", TimeoutError: "the agent is not responding" };

async function readView() {
  const response = await get("ui/events?once=1", AbortSignal.timeout(TIMEOUT_MS));
  const [, data] = (await response.text()).match(/^event: cluster\ndata: ([^\n]*)\n\n/m) ?? [];
  if (!data) throw new Error("the response does not contain the state of the cluster");
  return JSON.parse(data);
}
