// Who is doing this to the servers: the heaviest of the last minute, by what one chooses, and the requests that took longest or most work,
// with where their time went.

import { ask } from "./api.js";
import { h, meter, renew } from "./dom.js";
import { bytes, clock, count, measured, missing, time } from "./format.js";
import { link } from "./node.js";
import { sessionsLink } from "./sessions.js";

const GROUPS = [
  { key: "addresses", title: "Client addresses", to: sessionsLink },
  { key: "prefixes", title: "Paths", to: (name) => (name.startsWith("/") ? link(name) : null) },
  { key: "identities", title: "Identities", to: sessionsLink },
  { key: "operations", title: "Operations" },
  { key: "sessions", title: "Sessions", to: sessionsLink },
];
const MEASURES = [
  { name: "Requests", value: (one) => one.requests_per_s, show: (value) => `${measured(value)}/s` },
  { name: "Bytes", value: (one) => one.bytes_per_s, show: (value) => `${bytes(value)}/s` },
  { name: "CPU", value: (one) => one.cpu_percent, show: (value) => `${value < 0.01 ? "< 0.01" : value < 0.1 ? value.toFixed(2) : measured(value)} % of a core` },
  { name: "Watches", value: (one) => one.watches, show: (value) => `${count(value)} ${value === 1 ? "watch" : "watches"}` },
];
const SHOWN = 10;
const SATURATED_PERCENT = 85;
const STAGES = [
  [(stages) => stages.queue, "queue", "three"],
  [(stages) => stages.log, "log write", "two"],
  [(stages) => stages.quorum, "quorum wait", "one"],
  [(stages) => stages.apply + stages.send, "apply and send", "good"],
];
const QUEUE_PARTS = [
  ["admission", "of the queue for admission"],
  ["leader", "of the queue to the leader and back"],
  ["log_wait", "of the queue for the log"],
];

/** The heaviest of a group by one measure, and what they have of another. */
function bars({ key, to = () => null }, group, measure, total) {
  const { value, show } = measure;
  const heaviest = group.filter((one) => value(one) > 0).sort((a, b) => value(b) - value(a)).slice(0, SHOWN);
  const rest = (one) => MEASURES.filter((other) => other !== measure && other.value(one) > 0).map((other) => other.show(other.value(one)));
  return heaviest.map((one) => {
    const href = to(one.name);
    const name = href ? h("a.name", { href, title: one.name, id: `${key}-${one.name}` }, one.name) : h("span.name", { title: one.name }, one.name);
    return h("div.bar", { title: rest(one).join("\n") }, name, h("b", {}, show(value(one))), h("small", {}, rest(one)[0] ?? ""), meter(total ? value(one) / total : 0));
  });
}

/** The busiest threads of all servers. */
function threadBars(threads) {
  const percent = (thread) => Math.min(100, thread.busy_percent + thread.waiting_percent);
  const isEnsemble = new Set(threads.map((thread) => thread.server)).size > 1;
  return [...threads].sort((a, b) => percent(b) - percent(a)).slice(0, SHOWN).map((thread) => h("div.bar", {},
    h("span.name", {}, isEnsemble ? `${thread.name} on server ${thread.server}` : thread.name),
    h("b", {}, `${Math.round(thread.busy_percent)} % busy`),
    h("small", { title: "Ready to run, but without a CPU" }, thread.waiting_percent >= 1 ? `${Math.round(thread.waiting_percent)} % wait` : ""),
    meter(percent(thread) / 100, percent(thread) >= SATURATED_PERCENT)));
}

function row(request, index, all) {
  const stages = STAGES.map(([read, what, colour]) => ({ what, colour, us: request.stages ? read(request.stages) : 0 })).filter(({ us }) => us > 0);
  const parts = QUEUE_PARTS.filter(([key]) => request.stages?.[key]).map(([key, what]) => ({ what, us: request.stages[key] }));
  const told = [...stages, ...parts].map(({ what, us }) => `${time(us)} ${what}`).join("\n");
  const longest = Math.max(...all.map(({ us }) => us));
  const bar = h("div.stages", { style: `width:${Math.max(4, (100 * request.us) / longest)}%` }, stages.map(({ colour, us }) => h("span", { style: `flex:${us};background:var(--${colour})` })));
  return h("tr", {},
    h("td.number", {}, h("b", {}, time(request.us))), h("td.where", { title: told }, bar),
    h("td.what", {}, request.operation, " ", h("span.mono", {}, request.path)), h("td.mono.who", {}, request.address), h("td.when", {}, h("time", {}, clock(request.at_ms))));
}

/** The worst requests of one kind. */
function requests(title, hint) {
  const rows = h("tbody");
  const heads = [["Latency", true], ["Breakdown"], ["Request"], ["Client"], ["Time"]];
  const table = h("table.requests", {}, h("thead", {}, h("tr", {}, heads.map(([name, isNumber]) => h(`th${isNumber ? ".number" : ""}`, { scope: "col" }, name)))), rows);
  const element = h("section.card", { hidden: true }, h("h2", {}, title), h("p.quiet", {}, hint), table);
  return {
    element,
    draw(all) {
      element.hidden = !all.length;
      renew(rows, all.map(row));
    },
  };
}

export function top() {
  let answer = null;
  let measure = MEASURES[0];
  const groups = GROUPS.map((group) => ({ ...group, body: h("div") }));
  const writes = requests("Slowest writes", STAGES.map(([, what, colour]) => h("span.key", { style: `--colour:var(--${colour})` }, what)));
  const reads = requests("Most expensive reads", "These reads delay other clients of the same server.");
  const threads = h("div");
  const rest = h("p.quiet");
  const quiet = h("p.quiet", { hidden: true });
  const tabs = MEASURES.map((one) => h("button", { type: "button", click: () => { measure = one; draw(); } }, one.name));

  function draw() {
    tabs.forEach((tab, index) => tab.setAttribute("aria-pressed", MEASURES[index] === measure));
    if (!answer) return;
    // Every request is of some operation, and every watch of some address.
    const all = measure.name === "Watches" ? answer.addresses : answer.operations;
    const total = all.reduce((sum, one) => sum + measure.value(one), 0);
    for (const group of groups) {
      renew(group.body, bars(group, answer[group.key], measure, total));
      // Where nobody authenticates there are no identities, and watches are of no operation.
      group.body.parentElement.hidden = !group.body.childElementCount;
    }
    renew(threads, threadBars(answer.threads));
    threads.parentElement.hidden = !answer.threads.length;
    quiet.hidden = total > 0;
    quiet.textContent = measure.name === "Watches" ? "No watches are set." : "No requests in the last minute.";
    if (answer.silent.length) quiet.textContent = quiet.textContent.replace(/\.$/, " on the servers that responded.");
    writes.draw(answer.slowest.filter((one) => one.is_write));
    reads.draw(answer.slowest.filter((one) => !one.is_write).sort((a, b) => b.cpu_us - a.cpu_us));
    rest.textContent = missing(answer);
  }

  draw();
  return {
    element: h("div", {}, h("header.row", {}, h("h1", {}, "The last minute"), h("div.tabs", { role: "group", "aria-label": "Sort by" }, tabs)), quiet,
      h("div.columns", {}, groups.map(({ title, body }) => h("section.card", {}, h("h2", {}, title), body)), h("section.card", {}, h("h2", {}, "Threads, last few seconds"), threads)), writes.element, reads.element, rest),
    async refresh() {
      answer = await ask("top");
      draw();
    },
  };
}
