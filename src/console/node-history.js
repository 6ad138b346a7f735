// A node's changes, from the log that the server retains. They are loaded on request, because the server scans its whole log.

import { ask, explain, question } from "./api.js";
import { isSignedIn } from "./credentials.js";
import { h } from "./dom.js";
import { bytes, count } from "./format.js";
import { signIn } from "./identity.js";
import { dataOf, hex, textOf } from "./node.js";

const TIMEOUT_MS = 10 * 60 * 1000;
const LABELS = {
  create: "Created",
  set_data: "Data set",
  set_acl: "ACL set",
  delete: "Deleted",
  delete_ancestor: "Ancestor deleted recursively",
  // The log records both alike.
  closed: "Deleted because its session was closed by its client or by an operator",
  expired: "Deleted because its session expired",
  session_ended: "Deleted because its session ended",
  restore: "Restore of a backup requested",
};

export function changedValue(change) {
  if (change.data_length === null) return null;
  if (change.data === null) return h("p.quiet", {}, `${bytes(change.data_length)}, too large to show here`);
  const data = dataOf(change);
  return data.length ? h("pre", { tabindex: 0 }, textOf(data) ?? hex(data)) : h("p.quiet", {}, "Empty data");
}

function entry(change) {
  const { user, address, session, zxid, time_ms } = change;
  const client = [user || null, address ? `from ${address}` : null, `session ${session}`].filter(Boolean).join(" ");
  const role = change.change === "session_ended" ? "owned by " : "";
  const details = `${new Date(time_ms).toLocaleString()}, zxid ${zxid}, ${session === "0x0" ? "by the server" : role + client}`;
  const doubt = change.is_uncertain ? h("p.quiet", {}, "The log does not show whether this node existed then.") : null;
  const acl = change.acl ? h("pre", {}, change.acl.map((one) => `ACL ${one}`).join("\n")) : null;
  return h("li", {}, h("b", {}, LABELS[change.cause ?? change.change]), " ", h("small.quiet", {}, details), doubt, changedValue(change), acl);
}

function list({ changes, total, since_ms }) {
  const start = since_ms === null ? "The log is empty." : `The log starts at ${new Date(since_ms).toLocaleString()}. Earlier changes are unknown.`;
  const shown = total > changes.length ? `Showing the last ${changes.length} of ${count(total)} changes.` : total ? "" : "No changes in the log.";
  return [h("ul.facts.changes", {}, changes.map(entry)), h("p.quiet", {}, `${shown} ${start}`)];
}

/** Returns the history card of a path. The node need not exist any more. */
export function nodeHistory(path) {
  const body = h("div");
  const load = async () => {
    // Not `disabled`, which would take the focus from a keyboard user.
    if (button.ariaDisabled) return;
    button.ariaDisabled = "true";
    body.replaceChildren(h("p.quiet", {}, "Reading the log …"));
    try {
      body.replaceChildren(...list(await ask(question("node/history", { path }), { patience_ms: TIMEOUT_MS })));
      button.textContent = "Reload history";
    } catch (error) {
      body.replaceChildren(h("p.warning", {}, explain(error)));
    } finally {
      button.ariaDisabled = null;
    }
  };
  const button = isSignedIn()
    ? h("button.button.plain.small", { type: "button", click: load }, "Show history")
    : h("button.link", { type: "button", click: signIn }, "Sign in to see the history");
  return h("section.card", {}, h("header", {}, h("h2", {}, "History"), button), body);
}
