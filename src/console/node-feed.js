// A node's changes as they happen, from the change feed. It uses fetch, because EventSource cannot send credentials.

import { Refusal, call, h, question } from "./app.js";
import { changedValue } from "./node-history.js";

const SHOWN = 50;
/** Longer data is shown only by its size. */
const DATA_BYTES_MAX = 64 << 10;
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

function entry({ zxid, time_ms }, { kind, data, stat }) {
  const hasValue = ["created", "data_changed"].includes(kind) && data !== null;
  const value = hasValue ? changedValue({ data: stat.data_length > DATA_BYTES_MAX ? null : data, data_length: stat.data_length }) : null;
  return h("li", {}, h("b", {}, LABELS[kind]), " ", h("small.quiet", {}, `${new Date(time_ms).toLocaleString()}, zxid ${zxid}`), value);
}

/** Returns the card of a path, which need not exist. `start` opens the feed, or resumes it after `stop` or a failure. */
export function nodeFeed(path, onChange) {
  const state = h("span.pill", { role: "status" }, "connecting");
  const list = h("ul.facts.changes");
  const note = h("p.quiet", {}, "Changes of this node appear here as they happen.");
  let position = null;
  let connection = null;

  function showState(text, colour, title = "") {
    Object.assign(state, { textContent: text, className: `pill ${colour}`, title });
  }

  function add(...entries) {
    list.prepend(...entries.reverse());
    while (list.childElementCount > SHOWN) list.lastChild.remove();
    note.textContent = `Showing the last ${SHOWN} changes.`;
    note.hidden = list.childElementCount < SHOWN;
  }

  async function follow({ signal }) {
    const response = await call(question("api/feed", { path, recursive: false, from: position ?? "now" }), { signal });
    showState("live", "live");
    for await (const { event, id, data } of events(response)) {
      position = id ?? position;
      if (event !== "changes") continue;
      const group = JSON.parse(data);
      add(...group.changes.slice(-SHOWN).map((change) => entry(group, change)));
      onChange();
    }
  }

  async function start() {
    if (connection) return;
    const own = new AbortController();
    connection = own;
    let reason = "";
    try {
      await follow(own);
    } catch (error) {
      if (error instanceof Refusal) reason = error.message;
      if (error.status === 410) {
        position = null;
        add(h("li.quiet", {}, "Changes may be missing here: the feed could not be resumed."));
      }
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

  return { element: h("section.card.feed", {}, h("header", {}, h("h2", {}, "Live changes"), state), list, note), start, stop };
}
