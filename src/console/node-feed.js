// The changes of a node and its descendants as they happen, from the change feed. It uses fetch, because EventSource cannot send credentials.
// The feed resumes only from the id of an event: a server limits how far back a bare zxid reaches.

import { Refusal, call, question } from "./api.js";
import { h } from "./dom.js";
import { link, parentOf } from "./node.js";
import { changedValue } from "./node-history.js";

const SHOWN = 50;
/** Longer data is shown only by its size. */
const DATA_BYTES_MAX = 64 << 10;
/** Above these rates, the feed pauses and skips ahead. Following a busy subtree would load the server, and fall behind. */
const BYTES_PER_S_MAX = 4 << 20;
const CHANGES_PER_S_MAX = 1000;
const SKIP_MS = 2000;
const LABELS = { created: "Created", deleted: "Deleted", data_changed: "Data set", acl_changed: "ACL set", revoked: "Read access revoked" };

/** Yields the fields of each server-sent event. */
async function* events(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const blocks = (rest + chunk.value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) yield Object.fromEntries(block.split("\n").map((line) => line.split(/: (.*)/s, 2)));
  }
}

function entry({ zxid, time_ms }, { kind, path, data, stat }) {
  const hasValue = ["created", "data_changed"].includes(kind) && data !== null;
  const value = hasValue ? changedValue({ data: stat.data_length > DATA_BYTES_MAX ? null : data, data_length: stat.data_length }) : null;
  const when = h("small.quiet", {}, `${new Date(time_ms).toLocaleString()}, zxid ${zxid}`);
  return h("li", {}, h("b", {}, LABELS[kind]), " ", h("a.link.mono", { href: link(path) }, path), " ", when, value);
}

/** Returns a function that counts an event, and tells whether the current second has exceeded the limits. */
function floodDetector() {
  let second = { startMs: 0, changes: 0, bytes: 0 };
  return (changes, bytes) => {
    if (Date.now() - second.startMs >= 1000) second = { startMs: Date.now(), changes: 0, bytes: 0 };
    // One large transaction is no flood, so only what came before it counts.
    const isFlood = second.changes > CHANGES_PER_S_MAX || second.bytes > BYTES_PER_S_MAX;
    second.changes += changes;
    second.bytes += bytes;
    return isFlood;
  };
}

/**
 * Returns the card of a path, which need not exist. `start` opens the feed, or resumes it after `stop` or a failure. `onChange` is called
 * when the node or the list of its children changes.
 */
export function nodeFeed(path, onChange, startPosition) {
  const state = h("span.pill", { role: "status" }, "connecting");
  const list = h("ul.facts.changes");
  const note = h("p.quiet", {}, "Changes of this node and of the nodes below it appear here as they happen.");
  const problem = h("p.warning", { hidden: true });
  let position = startPosition;
  let connection = null;
  let skipsUntilMs = 0;
  const affectsPage = (change) => change.path === path || (parentOf(change.path) === path && ["created", "deleted"].includes(change.kind));

  function showState(text, colour, reason = "") {
    Object.assign(state, { textContent: text, className: `pill ${colour}` });
    Object.assign(problem, { textContent: reason, hidden: !reason });
  }

  function add(...entries) {
    list.prepend(...entries.reverse());
    while (list.childElementCount > SHOWN) list.lastChild.remove();
    note.textContent = `Showing the last ${SHOWN} changes.`;
    note.hidden = list.childElementCount < SHOWN;
  }

  function skipAhead(why) {
    position = null;
    add(h("li.quiet", {}, why));
  }

  async function follow({ signal }) {
    const response = await call(question("api/feed", { path, from: position ?? "now" }), { signal });
    const isFlood = floodDetector();
    showState("live", "live");
    for await (const { event, id, data } of events(response)) {
      // The rest of a chunk may still arrive after `stop`.
      if (signal.aborted) return;
      position = id ?? position;
      if (event !== "changes") continue;
      const group = JSON.parse(data);
      add(...group.changes.slice(-SHOWN).map((change) => entry(group, change)));
      if (group.changes.some(affectsPage)) onChange();
      if (isFlood(group.changes.length, data.length)) {
        skipAhead("Changes are missing here: there are too many to follow. Open a node further down, or use falconer watch -R.");
        skipsUntilMs = Date.now() + SKIP_MS;
        stop();
      }
    }
  }

  async function start() {
    if (connection || Date.now() < skipsUntilMs) return;
    const own = new AbortController();
    connection = own;
    let reason = "";
    try {
      await follow(own);
    } catch (error) {
      if (error.status === 410) skipAhead("Changes may be missing here: the feed could not be resumed.");
      else if (error instanceof Refusal) reason = error.message;
    }
    if (connection !== own) return;
    connection = null;
    showState("reconnecting", "warning", reason);
  }

  function stop() {
    connection?.abort();
    connection = null;
    showState("paused", "");
  }

  /** A frozen or cut-off server does not close the stream, which would then look live. */
  function interrupt() {
    stop();
    showState("reconnecting", "warning");
  }

  const element = h("section.card.feed", {}, h("header", {}, h("h2", {}, "Live changes"), state), list, note, problem);
  return { element, start, stop, interrupt, position: () => position };
}
