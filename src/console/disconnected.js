// Sessions that own ephemeral nodes without a known connection, and the dialog that ends a session.

import { ask, count, h, question, reopen, span } from "./app.js";
import { dialog } from "./dialog.js";
import { isSignedIn, signIn } from "./identity.js";
import { link } from "./node.js";

const COLUMNS = ["Session", "State", "Last server", "Timeout", "Ephemeral nodes", ""];

/** Lists a session's ephemeral nodes. A path that the caller may not see is not a link. */
export function ephemeralList({ paths, ephemerals }) {
  const item = (path) => h("li", {}, path.startsWith("/") ? h("a.link.mono", { href: link(path) }, path) : h("span.quiet", {}, path));
  const rest = ephemerals - paths.length;
  return h("ul.facts", {}, paths.map(item), rest > 0 ? h("li.quiet", {}, `and ${count(rest)} more`) : null);
}

function confirmEnd({ id, ephemerals }) {
  const owned = ephemerals ? `Its ${count(ephemerals)} ephemeral ${ephemerals === 1 ? "node" : "nodes"} will be deleted, which releases its locks. ` : "";
  dialog({
    title: `End session ${id}?`,
    body: [h("p", {}, `${owned}The client will see its session expire.`)],
    action: "End session",
    isDanger: true,
    async act() {
      await ask(question("sessions", { id }), { method: "DELETE" });
      reopen();
    },
  });
}

export function endButton(session) {
  if (!isSignedIn()) return h("button.link", { type: "button", click: signIn }, "Sign in to end it");
  return h("button.button.plain.small", { type: "button", id: `end-${session.id}`, click: () => confirmEnd(session) }, "End session …");
}

function row(session) {
  const state = h(`span.pill.${session.state === "unknown" ? "unknown" : "warning"}`, {}, session.state);
  const cells = [h("span.mono", {}, session.id), state, session.server || "–", span(session.timeout_ms), ephemeralList(session), endButton(session)];
  return h("tr", { id: `disconnected-${session.id}` }, cells.map((content, index) => h("td", { "data-name": index === 2 || index === 3 ? COLUMNS[index] : null }, content)));
}

/** Returns the section for `sessions`, which are some of the `total` disconnected ones. */
export function disconnectedSection(sessions, total) {
  if (total === null) return h("p.quiet", {}, "Disconnected sessions are unknown while this server has no leader.");
  if (!sessions.length) return null;
  const head = h("thead", {}, h("tr", {}, COLUMNS.map((name) => h("th", { scope: "col" }, name))));
  const shown = total > sessions.length ? ` Showing ${count(sessions.length)} of ${count(total)}.` : "";
  return h("section.card.disconnected", {},
    h("h2", {}, "Sessions without a known connection"),
    h("p.quiet", {}, `They keep their ephemeral nodes until they reconnect or time out.${shown}`),
    h("table.sessions.unsorted", {}, head, h("tbody", {}, sessions.map(row))));
}
