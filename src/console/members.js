// The members page: every server of the membership with its configured role and its current state.

import { ask } from "./api.js";
import { h, renew } from "./dom.js";
import { count, span } from "./format.js";

const UNKNOWN = "unknown";
const COLUMNS = ["Server", "State", "Role", "Peer address", "Client address", "Zxid", "Replication lag", "Uptime", "Version"];

/** Returns the entry for a server in the status of the server that replicates to it. */
export function learnerOf(id, servers) {
  const learners = servers.flatMap((server) => server.status?.learners ?? []);
  return learners.find((learner) => learner.id === id);
}

export function lag(learner) {
  if (learner.behind_txns) return `${count(learner.behind_txns)} ${learner.behind_txns === 1 ? "txn" : "txns"}`;
  return learner.synced ? "in sync" : "catching up";
}

/** The obstacle of a starting server reads "loading data: 10 of 80 MiB, reading the snapshot, about 7 s left". */
const loading = (status) => [`loading ${status.loaded_percent} %`, ...(status.obstacle ?? "").split(", ").slice(1)].join(", ");

/** Returns a label with a server's state. It is red only if no server is serving clients, and grey if the state is unknown. */
export function statePill({ id, status, error }, servers) {
  const pill = (colour, text) => h(`span.pill.${colour}`, { title: error }, text);
  const problem = servers.some((server) => server.status?.serving) ? "warning" : "outage";
  if (status?.serving) return pill(status.mode === "read-only" ? "warning" : status.mode, status.mode);
  if (status) return status.loaded_percent === null ? pill(problem, "not serving") : pill("warning", loading(status));
  const mayBeRunning = !error || error.startsWith("status unknown") || learnerOf(id, servers)?.synced;
  return mayBeRunning ? pill(UNKNOWN, UNKNOWN) : pill(problem, "not responding");
}

/** JSON numbers above 2^53 are rounded. */
const zxid = (status) => `${Number.isSafeInteger(status.zxid) ? "" : "about "}0x${BigInt(status.zxid).toString(16)}`;

/** Priorities are shown only if some server has one other than the default. */
function priority(status, servers) {
  const areUsed = servers.some((server) => (server.status?.priority ?? 1) !== 1 || server.status?.preferred_leader);
  return areUsed && Number.isInteger(status?.priority) ? h("div.quiet", {}, `priority\u00a0${status.priority}`) : null;
}

function row(member, servers) {
  const server = servers.find(({ id }) => id === member.id) ?? { id: member.id };
  const { status } = server;
  const learner = learnerOf(member.id, servers);
  const voter = learner && !learner.counts ? "voter (vote does not count yet)" : "voter";
  const needsNoLag = ["leader", "standalone"].includes(status?.mode) && status.serving;
  const cells = [
    h("b", {}, member.id || member.peer_address ? `Server\u00a0${member.id}` : "This\u00a0server"),
    statePill(server, servers),
    h("span", {}, member.is_observer ? "observer" : voter, priority(status, servers)),
    h("span.mono", {}, member.peer_address ?? "none"),
    h("span.mono", {}, server.address || UNKNOWN),
    status?.loaded_percent === null ? h("span.mono", {}, zxid(status)) : UNKNOWN,
    learner ? lag(learner) : needsNoLag ? "–" : UNKNOWN,
    status ? span(status.uptime_ms) : UNKNOWN,
    status ? status.version.replace(/,.*, commit (\w+)/, " ($1)").replace(/^.*-falconer-|,.*/g, "") : UNKNOWN,
  ];
  const cell = (content, index) => h(`td${content === UNKNOWN ? ".quiet" : ""}`, { "data-name": index > 1 ? COLUMNS[index] : null }, content);
  return h("tr", {}, cells.map(cell));
}

function summary(members, servers) {
  if (!members.length) return "This is a standalone server.";
  const voters = members.filter((member) => !member.is_observer).length;
  const preferred = servers.map(({ status }) => status?.preferred_leader).find(Boolean);
  return `Voters: ${voters}. Observers: ${members.length - voters}.${preferred ? ` ${preferred.replace(/^s/, "S")}.` : ""}`;
}

export function members() {
  const rows = h("tbody");
  const note = h("p.quiet", {}, "Loading …");
  const errors = h("div.quiet");
  const head = h("thead", {}, h("tr", {}, COLUMNS.map((name) => h("th", { scope: "col" }, name))));
  return {
    element: h("div", {}, h("h1", {}, "Members"), note, h("div.card.wide", {}, h("table.sessions.unsorted", {}, head, rows)), errors),
    async refresh() {
      const { members, servers } = await ask("ensemble");
      const listed = members.length ? members : servers.map(({ id }) => ({ id }));
      note.textContent = summary(members, servers);
      renew(rows, listed.map((member) => row(member, servers)));
      renew(errors, servers.filter(({ error }) => error).map(({ id, error }) => h("p", {}, `Server ${id}: ${error}`)));
    },
  };
}
