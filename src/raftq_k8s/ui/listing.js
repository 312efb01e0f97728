/**
 * Reads pages of the document's keys in the order of their names.
 *
 * A listing contains whole values, so one page could be 50 MB. But a key's name and revision precede its value. This
 * module therefore closes the response at a long value, and requests the keys after it. Values remain JSON text,
 * because JSON.parse would round large numbers and reorder names that are integers.
 */

import { get } from "./stream.js";

const PAGE_KEYS = 50;
/** Number of characters up to which a value is read as part of a page. */
const SHORT_VALUE = 8000;
/** Number of long values after which a page ends early, because each of them costs a request. */
const PAGE_LONG_VALUES = 10;
const SILENT_MS = 15000;

const STRING = String.raw`"[^"\\]*(?:\\.[^"\\]*)*"`;
const HEAD = /^\{"revision":(\d+),"order":"name","keys":\{/;
const KEY_HEAD = new RegExp(String.raw`^,?(${STRING}):\{"revision":(\d+),"value":`);
const TOKEN = new RegExp(`${STRING}|["{}]`, "g");

/**
 * Return `{revision, keys, hasNext}` for the keys that start with `prefix` and follow the name `after`, if given.
 * A key is `{name, revision, value, isWhole}`. Its `value` is only the beginning of a long value.
 */
export async function readPage(prefix, after, signal) {
  const keys = [];
  let revision;
  for (let longValues = 0; ; longValues += 1) {
    const room = longValues < PAGE_LONG_VALUES ? PAGE_KEYS - keys.length : 0;
    const found = await list(prefix, keys.at(-1)?.name ?? after, room + 1, signal);
    revision ??= found.revision;
    keys.push(...found.keys.slice(0, room));
    const hasNext = found.keys.length > room;
    if (hasNext || (found.keys.at(-1)?.isWhole ?? true)) return { revision, keys, hasNext };
  }
}

/**
 * Return one key as `readPage` does, or `null` if it does not exist. It is the first key that has `name` as its prefix.
 * `/v1/data/NAME` would not do, because a browser cannot put the names "", "." and ".." in a path.
 */
export async function readKey(name, signal) {
  const [key] = (await list(name, undefined, 1, signal)).keys;
  return key?.name === name ? key : null;
}

let previousDownload = Promise.resolve();

/**
 * Return one key with its whole value, or `null` if it does not exist. These downloads take turns, because on a slow
 * link they would otherwise hold all of the browser's six connections to the agent.
 */
export function readWholeKey(name, signal) {
  const key = previousDownload.then(() => downloadKey(name, signal));
  previousDownload = key.then(Boolean, Boolean); // keeps neither the value nor the error
  return key;
}

async function downloadKey(name, signal) {
  let text = "";
  for await (const piece of download(name, undefined, 1, signal)) text += piece;
  const key = parseKeyHead(parseHead(text).rest);
  if (key?.name !== name) return null;
  return { name, revision: key.revision, value: key.rest.slice(0, -"}}}".length), isWhole: true };
}

/** Read one listing, up to its first long value. */
async function list(prefix, after, limit, signal) {
  let text = "";
  for await (const piece of download(prefix, after, limit, signal)) {
    text += piece;
    const found = HEAD.test(text) && parseListing(text);
    if (found && found.keys.at(-1)?.isWhole === false) return found;
  }
  return parseListing(text);
}

/** Yield the text of a listing in pieces. Close the connection if the caller stops early. */
async function* download(prefix, after, limit, signal) {
  const query = new URLSearchParams({ consistency: "local", order: "name", prefix, limit });
  if (after !== undefined) query.set("after", after);
  const abort = new AbortController();
  const expectMore = () => setTimeout(() => abort.abort(new Error("the agent is not responding")), SILENT_MS);
  let timer = expectMore();
  try {
    const response = await get(`v1/data?${query}`, AbortSignal.any([signal, abort.signal]));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      clearTimeout(timer);
      timer = expectMore();
      yield value;
    }
  } finally {
    clearTimeout(timer);
    abort.abort();
  }
}

/**
 * Extract the keys up to the first long value from a listing, or from any beginning of it that includes `"keys":{`.
 * A listing looks like `{"revision":21,"order":"name","keys":{"a":{"revision":12,"value":…},…}}`.
 */
export function parseListing(text) {
  const head = parseHead(text);
  const keys = [];
  for (let key = parseKeyHead(head.rest); key; ) {
    const { name, revision, rest } = key;
    const length = lengthOfValue(rest.slice(0, SHORT_VALUE + 1));
    if (length === null) {
      if (rest.length > SHORT_VALUE) keys.push({ name, revision, value: rest.slice(0, SHORT_VALUE), isWhole: false });
      break;
    }
    keys.push({ name, revision, value: rest.slice(0, length), isWhole: true });
    key = parseKeyHead(rest.slice(length + 1));
  }
  return { revision: head.revision, keys };
}

function parseHead(text) {
  const [head, revision] = text.match(HEAD) ?? [];
  if (!head) throw new Error("the response is not a list of keys");
  return { revision: Number(revision), rest: text.slice(head.length) };
}

function parseKeyHead(text) {
  const [head, name, revision] = text.match(KEY_HEAD) ?? [];
  return head ? { name: JSON.parse(name), revision: Number(revision), rest: text.slice(head.length) } : null;
}

/** Return the position of the brace that follows the value at the start of `text`, or `null` if `text` ends first. */
function lengthOfValue(text) {
  let depth = 0;
  for (const { 0: token, index } of text.matchAll(TOKEN)) {
    if (token === '"') break; // the text ends inside a string
    if (token === "{") depth += 1;
    if (token === "}") depth -= 1;
    if (depth < 0) return index;
  }
  return null;
}
