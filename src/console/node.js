// One node in words: its data as text, JSON or bytes, what Stat and the access control list mean, who watches it.

import { ask, explain, question } from "./api.js";
import { h, renew } from "./dom.js";
import { bytes, clock, count, missing } from "./format.js";
import { indentJson } from "./text.js";

export const PERMISSIONS = [
  ["c", 4, "create children"], ["d", 8, "delete children"], ["r", 1, "read"], ["w", 2, "write"], ["a", 16, "change permissions"],
];
/** Nodes below, up to which their bytes are added up without being asked for. */
const QUICK = 100_000;
/** Enough for a sequence number and the word before it, as in `__lock__0000000007`. */
const NAME_END_LENGTH = 18;

export const link = (path) => `#/tree${path.split("/").map(encodeURIComponent).join("/")}`;
export const below = (path, name) => (path === "/" ? `/${name}` : `${path}/${name}`);
export const parentOf = (path) => path.slice(0, path.lastIndexOf("/")) || "/";
export const letters = (perms) => PERMISSIONS.filter(([, bit]) => perms & bit).map(([letter]) => letter).join("");

/** Returns a name for a narrow list. It is cut in the middle, because the end has the sequence number. */
export function nameLabel(name) {
  const cut = name.length - NAME_END_LENGTH;
  return cut > 0 ? [h("span.start", {}, name.slice(0, cut)), h("span", {}, name.slice(cut))] : h("span", {}, name);
}

/** Who may do what, a sentence for each entry. */
export function permissions(acl) {
  return acl.map(({ scheme, id, perms }) => {
    const may = PERMISSIONS.filter(([, bit]) => perms & bit).map(([, , word]) => word);
    const who = scheme === "world" ? "Anyone" : scheme === "digest" ? `User ${id.split(":")[0]}` : `${scheme} ${id}`;
    return h("li", { title: `${scheme}:${id}:${letters(perms)}` }, `${who}: ${may.length === PERMISSIONS.length ? "all permissions" : may.join(", ") || "no permissions"}`);
  });
}

let sizes = 0;

function size(node) {
  // A new id keeps `renew` from discarding the element, which is filled in later.
  const text = h("span", { id: `size-${++sizes}` }, "Descendant data size: ");
  const add = async () => {
    text.replaceChildren("Descendant data size: …");
    try {
      const { bytes_below } = await ask(question("size", { path: node.path }));
      text.replaceChildren(`Descendant data size: ${bytes(bytes_below)} at ${clock(Date.now())}`);
    } catch (error) {
      text.replaceChildren(explain(error));
    }
  };
  if (node.nodes_below <= QUICK) add();
  else text.append(h("button.link", { type: "button", click: add }, "calculate"));
  return h("li", {}, text);
}

function facts(node) {
  const { stat, nodes_below, zxids } = node;
  // An age would go stale, because the page is redrawn only when the node changes.
  const when = (ms) => (ms > 0 ? `on ${new Date(ms).toLocaleString()}` : "at initialization");
  const owner = stat.ephemeral_owner;
  const kinds = {
    persistent: "Persistent",
    ephemeral: ["Ephemeral, owned by session ", h("a.link", { href: `#/sessions/${owner}` }, owner)],
    container: "Container, deleted after its last child",
    ttl: `TTL node, deleted when it has no children and is not modified for ${node.ttl_ms} ms`,
  };
  return [
    h("li", {}, kinds[node.kind]),
    h("li", {}, `Created ${when(stat.ctime)}, zxid ${zxids.czxid}`),
    stat.version
      ? h("li", {}, `Data changed ${count(stat.version)} ${stat.version === 1 ? "time" : "times"}, last ${when(stat.mtime)}, zxid ${zxids.mzxid}`)
      : h("li", {}, "Data never modified"),
    h("li", {}, stat.num_children ? `${count(stat.num_children)} ${stat.num_children === 1 ? "child" : "children"}, ${count(nodes_below)} ${nodes_below === 1 ? "descendant" : "descendants"}` : "No children"),
    nodes_below ? size(node) : null,
  ];
}

/** The Stat with ZooKeeper's field names and exact values. */
function rawStat({ stat, zxids }) {
  const fields = {
    cZxid: zxids.czxid, mZxid: zxids.mzxid, pZxid: zxids.pzxid, ctime: stat.ctime, mtime: stat.mtime, dataVersion: stat.version, cversion: stat.cversion,
    aclVersion: stat.aversion, ephemeralOwner: stat.ephemeral_owner, dataLength: stat.data_length, numChildren: stat.num_children,
  };
  return h("dl.stat.mono", {}, Object.entries(fields).map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
}

function watchers({ total, clients, silent }) {
  const rest = silent.length ? h("p.quiet", {}, missing({ silent })) : null;
  if (!total) return [h("p.quiet", {}, silent.length ? "No watchers on the servers that responded" : "No watchers"), rest];
  return [h("ul.facts", {}, clients.map(({ session, address, from_above }) => h("li", {},
    h("a.link.mono", { href: `#/sessions/${session}` }, session), ` from ${address}`, from_above ? h("small.quiet", {}, "  recursive watch on an ancestor") : null)),
    total > clients.length ? h("li.quiet", {}, `and ${count(total - clients.length)} more`) : null), rest];
}

export function hex(data) {
  const lines = [];
  for (let at = 0; at < Math.min(data.length, 65536); at += 16) {
    const part = [...data.slice(at, at + 16)];
    const digits = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ").padEnd(47);
    const text = part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits}  ${text}`);
  }
  if (data.length > 65536) lines.push(`and ${data.length - 65536} more bytes`);
  return lines.join("\n");
}

export const dataOf = (node) => Uint8Array.from(atob(node.data ?? ""), (char) => char.charCodeAt(0));

/** The text that the bytes are; null if they are none. */
export function textOf(data) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data);
    // eslint-disable-next-line no-control-regex
    return /[\0-\x08\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** Every way in which the bytes can be read; the first is the best. */
function readings(data) {
  const found = { Hex: () => hex(data) };
  const text = textOf(data);
  if (text === null) return found;
  const plain = { Text: () => text, ...found };
  try {
    const value = JSON.parse(text);
    return typeof value === "object" && value ? { JSON: () => indentJson(text), ...plain } : plain;
  } catch {
    return plain;
  }
}

/** The tab that the user selected. It stays selected while the node changes. */
let selected = { path: "", name: "" };

/** `edit` changes the data; null: nobody may. */
function content(node, edit) {
  const data = dataOf(node);
  const change = edit ? h("button.button.plain.small", { type: "button", click: edit }, "Edit") : null;
  if (!data.length) return [h("header", {}, h("h2", {}, node.data === null ? "No data" : "Empty data"), change)];
  const all = readings(data);
  const shown = selected.path === node.path && all[selected.name] ? selected.name : Object.keys(all)[0];
  const text = h("pre", { tabindex: 0 }, all[shown]());
  const tabs = Object.keys(all).map((name) => h("button", {
    type: "button",
    "aria-pressed": String(name === shown),
    click: (event) => {
      selected = { path: node.path, name };
      renew(event.target.closest("section"), content(node, edit));
    },
  }, name));
  return [h("header", {}, h("div.tabs", {}, tabs), h("span.quiet", {}, bytes(data.length)), change), text];
}

/** Everything about a node. `changes` has what somebody who may change it can do: `data` and `acl`; null: he may not. */
export function about(node, changes) {
  const may = changes ? h("button.button.plain.small", { type: "button", click: changes.acl }, "Edit") : null;
  return [
    h("section.card", {}, content(node, changes?.data)),
    h("section.card", {}, h("h2", {}, "Details"), h("ul.facts", {}, facts(node))),
    h("section.card", {}, h("header", {}, h("h2", {}, "ACL"), may), h("ul.facts", {}, permissions(node.acl))),
    h("section.card", {}, h("h2", {}, "Watchers"), watchers(node.watchers)),
    h("section.card", {}, h("h2", {}, "Stat"), rawStat(node)),
  ];
}
