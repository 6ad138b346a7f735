// Who is connected, to whichever server: one line for each session, the busiest first, and what a filter leaves. A line opens to show
// the nodes that go with the session.

import { ask, question } from "./api.js";
import { disconnectedSection, endButton, ephemeralList } from "./disconnected.js";
import { h, renew } from "./dom.js";
import { count, missing, span } from "./format.js";
import { refresh as refreshPage } from "./frame.js";

const SHOWN = 300;
/** Keys that are typed within this time share one request. */
const FILTER_DELAY_MS = 250;
const COLUMNS = [
  ["Session", (s) => s.id, false],
  ["Address", (s) => s.address, false],
  ["Server", (s) => s.server, true, (id) => id || "–"],
  ["Identity", (s) => s.identity ?? "–", false],
  ["Connected for", (s) => s.connected_ms, true, span],
  ["Timeout", (s) => s.timeout_ms, true, span],
  ["Requests", (s) => s.requests, true, count],
  ["Ephemeral nodes", (s) => s.ephemerals, true, count],
  ["Watches", (s) => s.watches, true, count],
  ["Max latency", (s) => s.latency_ms_max, true, (ms) => `${count(ms)} ms`],
];

/** Returns the names by which other pages link to a session. */
const linkNames = ({ id, identity, address }) => [id, identity, address?.replace(/^\[|\]?:\d+$/g, "")];

function nodes(session, onEnded) {
  const owned = session.ephemerals ? ephemeralList(session) : h("p.quiet", {}, "This session owns no ephemeral nodes.");
  return h("tr.more", { id: `more-${session.id}` }, h("td", { colspan: COLUMNS.length }, owned, endButton(session, onEnded)));
}

export const sessionsLink = (filter) => `#/sessions/${encodeURIComponent(filter)}`;

export function sessions() {
  let answer = null;
  /** The filter that `answer` is for. The server lists only a few nodes of each session, those that match first. */
  let answeredFilter = "";
  let filterTimer = 0;
  /** Whether the filter comes from a link, and was not typed. */
  let isLinked = false;
  /** Whether the link has named a session. It then matches no similar names, even after its last session has ended. */
  let isExact = false;
  let order = COLUMNS.findIndex(([name]) => name === "Requests");
  const open = new Set();
  const title = h("h1", {}, "Sessions");
  const filter = h("input.field", { type: "search", placeholder: "Address, identity, session or ephemeral node", "aria-label": "Filter", input: onFilter });
  const heads = COLUMNS.map(([name, , isNumber], index) => h(`th${isNumber ? ".number" : ""}`, { scope: "col" },
    h("button", { type: "button", click: () => { order = index; draw(); } }, name)));
  const rows = h("tbody");
  const rest = h("p.quiet");
  const disconnected = h("div");
  const card = h("div.card.wide", { hidden: true }, h("table.sessions", {}, h("thead", {}, h("tr", {}, heads)), rows));

  function row(session) {
    const isOpen = open.has(session.id);
    const toggle = () => {
      if (!open.delete(session.id)) open.add(session.id);
      draw();
    };
    const cell = ([name, read, isNumber, show], index) => (index
      ? h(`td${isNumber ? ".number" : ".mono"}`, { "data-name": name }, show ? show(read(session)) : read(session))
      : h("td.mono", {}, h("button.toggle", { type: "button", id: session.id, "aria-expanded": String(isOpen), click: toggle }, session.id)));
    return [h("tr", { id: `row-${session.id}` }, COLUMNS.map(cell)), isOpen ? nodes(session, onEnded) : null];
  }

  function onEnded(id) {
    // After Back during the request, the address belongs to another page.
    if (filter.isConnected && filter.value.trim() === id) {
      filter.value = "";
      onFilter();
    } else {
      refreshPage();
    }
  }

  function onFilter() {
    isLinked = isExact = false;
    // The address and the filter always agree, so an address without a filter removes it.
    history.replaceState(null, "", sessionsLink(filter.value));
    draw();
    clearTimeout(filterTimer);
    filterTimer = setTimeout(refreshPage, FILTER_DELAY_MS);
  }

  function draw() {
    if (!answer) return;
    const wanted = filter.value.trim().toLowerCase();
    const contains = (s) => `${s.id} ${s.address ?? ""} ${s.identity ?? ""} ${s.paths.join(" ")}`.toLowerCase().includes(wanted);
    // A link to 10.0.0.1 does not mean 10.0.0.12.
    const isNamed = (s) => linkNames(s).includes(filter.value);
    isExact ||= isLinked && [...answer.sessions, ...answer.disconnected].some(isNamed);
    const matches = isExact ? isNamed : contains;
    const [, value, isNumber] = COLUMNS[order];
    const found = answer.sessions.filter(matches).sort((a, b) => (isNumber ? value(b) - value(a) : value(a).localeCompare(value(b))));
    title.textContent = `${answer.silent.length ? "At least " : ""}${answer.total === 1 ? "1 session" : `${count(answer.total)} sessions`}`;
    if (answer.silent.length && !answer.total) title.textContent = "Sessions";
    if (answer.disconnected_total) title.append(`, and ${count(answer.disconnected_total)} without a known connection`);
    renew(disconnected, disconnectedSection(answer.disconnected.filter(matches).slice(0, SHOWN), answer.disconnected_total, onEnded));
    disconnected.hidden = !disconnected.childElementCount;
    heads.forEach((head, index) => {
      head.firstChild.setAttribute("aria-pressed", index === order);
      head.setAttribute("aria-sort", index !== order ? "none" : isNumber ? "descending" : "ascending");
    });
    renew(rows, found.slice(0, SHOWN).map(row));
    card.hidden = !found.length;
    const left = found.length - Math.min(found.length, SHOWN);
    const noMatch = filter.value.trim() === answeredFilter ? "No connected session matches." : "Searching …";
    const unlisted = wanted && answer.total > answer.sessions.length ? `The filter covers only the ${count(answer.sessions.length)} busiest sessions.` : "";
    const more = found.length ? (left ? `and ${count(left)} more: filter to see them.` : "") : answer.total ? noMatch : `No client is connected${answer.silent.length ? " to the servers that responded" : ""}.`;
    rest.textContent = `${more} ${unlisted} ${missing(answer)}`;
  }

  return {
    element: h("div", {}, title, filter, disconnected, card, rest),
    /** `#/sessions/0x1` shows that one. An identity or a client's address shows its sessions. */
    open(path) {
      isExact &&= filter.value === path.slice(1);
      filter.value = path.slice(1);
      isLinked = true;
      open.add(filter.value);
      draw();
    },
    async refresh() {
      const ephemeral = filter.value.trim();
      const fetched = await ask(question("sessions", { ephemeral }));
      // The response for the current filter must not be replaced by a late one.
      if (answer && ephemeral !== filter.value.trim()) return;
      [answer, answeredFilter] = [fetched, ephemeral];
      draw();
    },
  };
}
