// What somebody who has signed in can do with a node. Nothing that is gone for good goes without a question, and nobody overwrites
// what he has not seen.

import { aclEditor } from "./acl-editor.js";
import { Refusal, ask, count, explain, h, notify, question } from "./app.js";
import { unlessChanged } from "./conflict.js";
import { dialog, field } from "./dialog.js";
import { below, dataOf, hex, link, parentOf, permissions, textOf } from "./node.js";
import { bindText } from "./text.js";

/** Nodes that go without their name being typed. */
const FEW = 10;

const readNode = (path) => ask(question("node", { path }));

function currentData(node) {
  const data = dataOf(node);
  return [h("h3", {}, "Current data"), data.length ? h("pre", { tabindex: 0 }, textOf(data) ?? hex(data)) : h("p.quiet", {}, "Empty")];
}

const currentAcl = (node) => [h("h3", {}, `Current ACL of ${node.path}`), h("ul.facts", {}, permissions(node.acl))];
const aclDifference = (seen, now) => seen.stat.aversion !== now.stat.aversion && `The ACL of ${now.path} has changed.`;

const toHex = (data) => [...data].map((byte) => byte.toString(16).padStart(2, "0")).join(" ").replace(/(.{47}) /g, "$1\n");

function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Refusal("Invalid hex: each byte needs two digits from 0 to f.");
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

export function edit(node, done) {
  const data = dataOf(node);
  const text = textOf(data);
  const area = h("textarea.field.mono", { rows: 14, spellcheck: "false", "aria-label": "Data" });
  const edited = bindText(area, text ?? toHex(data));
  const isJson = (value) => { try { return typeof JSON.parse(value) === "object"; } catch { return false; } };
  const warning = h("small.warning", { hidden: true }, "The data is no longer valid JSON.");
  const wasJson = text !== null && isJson(text);
  area.addEventListener("input", () => { warning.hidden = !wasJson || isJson(area.value); });
  const save = unlessChanged(node, {
    async write(seen, expected) {
      const body = text === null ? fromHex(edited()) : edited();
      // A write would turn null data into empty data.
      if (seen.data !== null || body.length) await ask(question("node", { path: node.path, ...expected }), { method: "PUT", body });
      done();
    },
    read: () => readNode(node.path),
    needsSameData: true,
    show: currentData,
    retryLabel: () => "Overwrite anyway",
  });
  dialog({ title: `Data of ${node.path}`, body: [text === null ? h("p.quiet", {}, "The data is not text. Edit it as hex bytes.") : null, area, warning], action: "Save", act: save, keepsInput: true });
}

export function create(node) {
  const name = h("input.field.mono", { required: true, pattern: "[^\\/]+", spellcheck: "false", autocapitalize: "none", autocomplete: "off" });
  const kind = h("select.field", {}, [["persistent", "Persistent"], ["sequential", "Sequential (appends a sequence number)"], ["container", "Container (deleted after its last child)"]]
    .map(([value, text]) => h("option", { value }, text)));
  const data = h("textarea.field.mono", { rows: 6, spellcheck: "false" });
  const acl = JSON.stringify(node.acl, ["scheme", "id", "perms"]);
  const open = JSON.stringify([{ scheme: "world", id: "anyone", perms: 31 }]);
  const who = h("select.field", {}, h("option", { value: "parent" }, `Same as ${node.path}`), acl === open ? null : h("option", { value: open }, "Open (world:anyone:cdrwa)"));
  dialog({
    title: `New node in ${node.path}`,
    body: [field("Name", name), field("Kind", kind), field("Data", data), field("ACL", who)],
    action: "Create",
    keepsInput: true,
    act: unlessChanged(node, {
      async write(seen, { czxid }) {
        const query = { path: below(node.path, name.value), kind: kind.value, acl: who.value, parent_czxid: czxid, parent_aversion: seen.stat.aversion };
        const made = await ask(question("node", query), { method: "POST", body: data.value });
        location.hash = link(made.path);
      },
      read: () => readNode(node.path),
      difference: aclDifference,
      show: currentAcl,
      retryLabel: () => "Create anyway",
    }),
  });
}

/** Adds the fingerprint of a node's subtree, and the number of descendants that belongs to it. */
async function withSubtree(node) {
  return node.nodes_below ? { ...node, ...(await ask(question("size", { path: node.path }))) } : node;
}

const descendants = ({ nodes_below }) => `${count(nodes_below)} ${nodes_below === 1 ? "descendant" : "descendants"}`;
const deleteLabel = ({ nodes_below }) => (nodes_below ? `Delete ${count(nodes_below + 1)} nodes` : "Delete node");
const consequence = (node) => `${node.nodes_below ? `${descendants(node)} will also be deleted. ` : ""}This cannot be undone.`;

function confirmRemoval(node) {
  const { path } = node;
  const name = path.slice(path.lastIndexOf("/") + 1);
  const warning = h("p", {}, consequence(node));
  const typed = h("input.field.mono", { spellcheck: "false", autocapitalize: "none", autocomplete: "off" });
  const confirmation = Object.assign(field(`Type ${name} to confirm`, typed), { hidden: node.nodes_below <= FEW });
  const act = unlessChanged(node, {
    async write({ nodes_below, fingerprint }, expected) {
      if (nodes_below > FEW && typed.value !== name) throw new Refusal(`Type ${name} exactly to confirm.`);
      const subtree = nodes_below ? { below: true, nodes_max: nodes_below + 1, fingerprint } : {};
      await ask(question("node", { path, ...expected, ...subtree }), { method: "DELETE" });
      location.hash = link(parentOf(path));
    },
    async read() {
      const [now, children] = await Promise.all([readNode(path).then(withSubtree), ask(question("children", { path, limit: FEW }))]);
      return { ...now, children };
    },
    needsSameData: true,
    difference: (seen, now) => seen.fingerprint !== now.fingerprint && `Nodes below ${path} have been created or deleted.`,
    show(now) {
      const { names, more } = now.children;
      warning.textContent = consequence(now);
      confirmation.hidden &&= now.nodes_below <= FEW;
      const list = h("pre", { tabindex: 0 }, [...names, ...(more ? ["…"] : [])].join("\n"));
      return [...currentData(now), ...(names.length ? [h("h3", {}, "Current children"), list] : [])];
    },
    retryLabel: (now) => `${deleteLabel(now)} anyway`,
  });
  dialog({ title: `Delete ${path}?`, body: [warning, confirmation], action: deleteLabel(node), isDanger: true, act });
}

export async function remove(node) {
  try {
    const seen = await withSubtree(node);
    // A double click asks twice.
    if (!document.querySelector("dialog")) confirmRemoval(seen);
  } catch (error) {
    notify(explain(error));
  }
}

export function permit(node, done) {
  const editor = aclEditor(node.acl);
  const save = unlessChanged(node, {
    async write(seen, expected) {
      const query = { path: node.path, version: seen.stat.aversion, ...expected };
      await ask(question("acl", query), { method: "PUT", body: JSON.stringify(editor.read()) });
      done();
    },
    read: () => readNode(node.path),
    difference: aclDifference,
    show: currentAcl,
    retryLabel: () => "Overwrite anyway",
  });
  dialog({ title: `ACL of ${node.path}`, body: editor.elements, action: "Save", act: save, keepsInput: true });
}
