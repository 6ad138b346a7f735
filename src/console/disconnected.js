// Sessions that own ephemeral nodes without a known connection, and the dialog that ends a session.

import { ask, question } from "./api.js";
import { isSignedIn } from "./credentials.js";
import { h } from "./dom.js";
import { count, span } from "./format.js";
import { operatorDialog, signIn } from "./identity.js";
import { link } from "./node.js";

const COLUMNS = ["Session", "State", "Last server", "Timeout", "Ephemeral nodes", ""];

/** Lists a session's ephemeral nodes. A path that the caller may not see is not a link. */
export function ephemeralList({ paths, ephemerals }) {
  const item = (path) => h("li", {}, path.startsWith("/") ? h("a.link.mono", { href: link(path) }, path) : h("span.quiet", {}, path));
  const rest = ephemerals - paths.length;
  return h("ul.facts", {}, paths.map(item), rest > 0 ? h("li.quiet", {}, `and ${count(rest)} more`) : null);
}

function confirmEnd(session, onEnded) {
  const { id, ephemerals, identity, address } = session;
  const client = `The client${identity ? ` ${identity}` : ""}${address ? ` at ${address}` : ""} will see its session expire.`;
  const owned = `Its ${count(ephemerals)} ephemeral ${ephemerals === 1 ? "node" : "nodes"} will be deleted, which releases its locks:`;
  operatorDialog({
    title: `End session ${id}?`,
    body: [h("p", {}, client), ephemerals ? h("div.owned", {}, h("p", {}, owned), ephemeralList(session)) : null],
    action: "End session",
    isDanger: true,
    async act() {
      await ask(question("sessions", { id }), { method: "DELETE" });
      onEnded(id);
    },
  });
}

export function endButton(session, onEnded) {
  if (!isSignedIn()) return h("button.link", { type: "button", click: signIn }, "Sign in to end it");
  return h("button.button.plain.small", { type: "button", id: `end-${session.id}`, click: () => confirmEnd(session, onEnded) }, "End session …");
}

function row(session, onEnded) {
  const state = h(`span.pill.${session.state === "unknown" ? "unknown" : "warning"}`, {}, session.state);
  const cells = [h("span.mono", {}, session.id), state, session.server || "–", span(session.timeout_ms), ephemeralList(session), endButton(session, onEnded)];
  return h("tr", { id: `disconnected-${session.id}` }, cells.map((content, index) => h("td", { "data-name": index === 2 || index === 3 ? COLUMNS[index] : null }, content)));
}

/** Returns the section for `sessions`, which are some of the `total` disconnected ones. `onEnded` gets the id of one that is ended. */
export function disconnectedSection(sessions, total, onEnded) {
  if (total === null) return h("p.quiet", {}, "Disconnected sessions are unknown while this server has no leader.");
  if (!sessions.length) return null;
  const head = h("thead", {}, h("tr", {}, COLUMNS.map((name) => h("th", { scope: "col" }, name))));
  const shown = total > sessions.length ? ` Showing ${count(sessions.length)} of ${count(total)}.` : "";
  return h("section.card.disconnected", {},
    h("h2", {}, "Sessions without a known connection"),
    h("p.quiet", {}, `They keep their ephemeral nodes until they reconnect or time out.${shown}`),
    h("table.sessions.unsorted", {}, head, h("tbody", {}, sessions.map((session) => row(session, onEnded)))));
}
