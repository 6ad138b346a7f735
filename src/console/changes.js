// The dialogs that create a node, and that edit its data or its ACL. None of them overwrites what the operator has not seen.

import { aclEditor } from "./acl-editor.js";
import { Refusal, ask, question } from "./api.js";
import { unlessChanged } from "./conflict.js";
import { field } from "./dialog.js";
import { h } from "./dom.js";
import { operatorDialog } from "./identity.js";
import { below, dataOf, hex, link, permissions, textOf } from "./node.js";
import { bindText } from "./text.js";

export const readNode = (path) => ask(question("node", { path }));

export function currentData(node) {
  const data = dataOf(node);
  return [h("h3", {}, "Current data"), data.length ? h("pre", { tabindex: 0 }, textOf(data) ?? hex(data)) : h("p.quiet", {}, "Empty")];
}

/** Shows the ACL of `now`. The list names only the users, so a password other than that in `seen` is pointed out. */
export function currentAcl(seen, now) {
  const digests = ({ acl }) => acl.filter(({ scheme }) => scheme === "digest").map(({ id }) => id);
  const userOf = (id) => id.split(":")[0];
  const before = digests(seen);
  const changed = digests(now).filter((id) => !before.includes(id) && before.map(userOf).includes(userOf(id)));
  const notes = changed.map((id) => `The password of ${userOf(id)} has changed.`);
  // The server masks the hashes for a caller without the admin permission.
  if (digests(now).some((id) => id.endsWith(":x"))) notes.push("A password may have changed: you may not see the hashes.");
  return [h("h3", {}, `Current ACL of ${now.path}`), h("ul.facts", {}, permissions(now.acl)), ...notes.map((note) => h("p.warning", {}, note))];
}

export const dataDifference = (seen, now) => seen.zxids.mzxid !== now.zxids.mzxid && `The data of ${now.path} has changed.`;
export const aclDifference = (seen, now) => seen.stat.aversion !== now.stat.aversion && `The ACL of ${now.path} has changed.`;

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
    async write(seen, isBusy) {
      const { czxid, mzxid } = seen.zxids;
      const expected = isBusy ? { czxid } : { czxid, mzxid };
      const body = text === null ? fromHex(edited()) : edited();
      // A write would turn null data into empty data.
      if (seen.data !== null || body.length) await ask(question("node", { path: node.path, ...expected }), { method: "PUT", body });
      done();
    },
    read: () => readNode(node.path),
    difference: (seen, now, isBusy) => !isBusy && dataDifference(seen, now),
    busyWarning: "The data keeps changing, so another attempt overwrites whatever it is then.",
    show: currentData,
    retryLabel: () => "Overwrite anyway",
  });
  operatorDialog({ title: `Data of ${node.path}`, body: [text === null ? h("p.quiet", {}, "The data is not text. Edit it as hex bytes.") : null, area, warning], action: "Save", act: save, keepsInput: true });
}

export function create(node) {
  const name = h("input.field.mono", { required: true, spellcheck: "false", autocapitalize: "none", autocomplete: "off" });
  const kind = h("select.field", {}, [["persistent", "Persistent"], ["sequential", "Sequential (appends a sequence number)"], ["container", "Container (deleted after its last child)"]]
    .map(([value, text]) => h("option", { value }, text)));
  const data = h("textarea.field.mono", { rows: 6, spellcheck: "false" });
  const acl = JSON.stringify(node.acl, ["scheme", "id", "perms"]);
  const open = JSON.stringify([{ scheme: "world", id: "anyone", perms: 31 }]);
  const who = h("select.field", {}, h("option", { value: "parent" }, `Same as ${node.path}`), acl === open ? null : h("option", { value: open }, "Open (world:anyone:cdrwa)"));
  operatorDialog({
    title: `New node in ${node.path}`,
    body: [field("Name", name), field("Kind", kind), field("Data", data), field("ACL", who)],
    action: "Create",
    keepsInput: true,
    act: unlessChanged(node, {
      async write(seen) {
        if (name.value.includes("/")) throw new Refusal(`“${name.value}” is not a valid name: a name cannot contain a slash. Create one level at a time.`);
        const query = { path: below(node.path, name.value), kind: kind.value, acl: who.value, parent_czxid: seen.zxids.czxid, parent_aversion: seen.stat.aversion };
        const made = await ask(question("node", query), { method: "POST", body: data.value });
        location.hash = link(made.path);
      },
      read: () => readNode(node.path),
      difference: aclDifference,
      show: (now) => currentAcl(node, now),
      retryLabel: () => "Create anyway",
    }),
  });
}

export function permit(node, done) {
  const editor = aclEditor(node.acl);
  const save = unlessChanged(node, {
    async write(seen) {
      const query = { path: node.path, version: seen.stat.aversion, czxid: seen.zxids.czxid };
      await ask(question("acl", query), { method: "PUT", body: JSON.stringify(editor.read()) });
      done();
    },
    read: () => readNode(node.path),
    difference: aclDifference,
    show: (now) => currentAcl(node, now),
    retryLabel: () => "Overwrite anyway",
  });
  operatorDialog({ title: `ACL of ${node.path}`, body: editor.elements, action: "Save", act: save, keepsInput: true });
}
