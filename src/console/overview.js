// How the ensemble is: one sentence, what is wrong, each server, and the last quarter of an hour.

import { ask } from "./api.js";
import { backup } from "./backup.js";
import { chart } from "./charts.js";
import { h, meter, renew } from "./dom.js";
import { bytes, count, measured, missing, span, time } from "./format.js";
import { history } from "./history.js";
import { lag, learnerOf, statePill } from "./members.js";
import { rememberConsoles } from "./outage.js";

const share = (part, whole) => (whole ? part / whole : 0);
const MIB = 1 << 20;
const PARTS = { tree: "tree", watches: "watches", replies: "unread responses", requests: "queued requests", partial_requests: "partial requests", log: "in-flight writes" };

/** What takes most of the memory, as far as that is worth a word. */
function uses(parts) {
  const large = Object.entries(parts).filter(([, size]) => size >= MIB).sort(([, a], [, b]) => b - a).slice(0, 3);
  return large.length ? h("p.uses", {}, large.map(([name, size]) => `${PARTS[name] ?? name} ${bytes(size)}`).join(", ")) : null;
}

function server(seen, servers) {
  const { status } = seen;
  const header = h("header", {}, h("b", {}, seen.id || servers.length > 1 ? `Server ${seen.id}` : "This server"), statePill(seen, servers));
  const address = h("div.address", { title: seen.address }, seen.address);
  if (!status) return h("section.card.server", {}, header, address, h("p.quiet", { style: "margin-top:12px" }, seen.error));
  const follower = learnerOf(seen.id, servers);
  const disk = status.disks.reduce((low, disk) => (share(disk.free_bytes, disk.total_bytes) < share(low.free_bytes, low.total_bytes) ? disk : low), status.disks[0] ?? { total_bytes: 0, free_bytes: 0 });
  const used = share(disk.total_bytes - disk.free_bytes, disk.total_bytes);
  const memory = share(status.memory.used_bytes, status.memory.total_bytes);
  const facts = [
    ["Clients", count(status.connections)],
    ["Requests, last minute", `${measured(status.recent.reads_per_s + status.recent.writes_per_s)}/s`],
    ["Fsync p99, last minute", time(status.recent.sync_p99_us)],
    follower ? ["Replication lag", lag(follower)] : null,
    follower?.fed_by ? ["Replicates from", `server ${follower.fed_by % 65535}`] : null,
    status.leads_for_ms ? ["Leader for", span(status.leads_for_ms)] : null,
    ["Uptime", span(status.uptime_ms)],
  ];
  return h("section.card.server", {}, header, address,
    h("dl", {}, facts.filter(Boolean).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)])),
    h("dl", {},
      h("dt", {}, "Disk"), h("dd", {}, disk.total_bytes ? `${bytes(disk.free_bytes)} free` : "unknown")), disk.total_bytes ? meter(used, used > 0.9) : null,
    h("dl", { style: "margin-top:6px" },
      h("dt", {}, "Memory"), h("dd", {}, status.memory.used_bytes ? bytes(status.memory.used_bytes) : "unknown")), meter(memory, memory > 0.9), uses(status.memory_parts));
}

/** Text in which backticks enclose what can be typed. */
function words(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

function headline({ verdict, findings, servers }) {
  const leader = servers.map((seen) => seen.status).find((status) => status?.leads_for_ms);
  const some = leader ?? servers.find((seen) => seen.status?.serving)?.status;
  const more = [
    leader ? `Server ${leader.id} has been leader for ${span(leader.leads_for_ms)}` : null,
    some ? `${count(some.nodes)} nodes, ${bytes(some.data_bytes)}` : null,
    some ? `${count(some.sessions)} ${some.sessions === 1 ? "session" : "sessions"}` : null,
  ];
  return h(`header.verdict${findings.length ? `.${findings[0].severity}` : ""}`, {}, h("i"), h("h1", {}, verdict), h("p", {}, more.filter(Boolean).join("  ·  ")));
}

export function overview() {
  const top = h("div.headline", {}, h("p.quiet", {}, "Loading …"));
  const findings = h("ul.findings", { hidden: true });
  const cards = h("div.cards");
  const charts = [
    chart("Requests per second, all servers", measured, [["Reads", "one", (p) => p.reads_per_s], ["Writes", "two", (p) => p.writes_per_s]]),
    chart("Write latency, slowest server", time, [["p50", "one", (p) => p.write_p50_us], ["p99", "two", (p) => p.write_p99_us]]),
    chart("Fsync latency, slowest server", time, [["p99", "three", (p) => p.sync_p99_us]]),
    chart("Clients, all servers", count, [["Sessions", "one", (p) => p.sessions], ["Connections", "three", (p) => p.connections]]),
  ];
  const points = history();
  const partial = h("p.quiet", { hidden: true });
  const saved = backup();
  return {
    element: h("div", {}, top, findings, cards, h("div.charts", {}, charts.map((one) => one.element)), partial, saved.element),
    async refresh() {
      saved.refresh();
      const [ensemble, line] = await Promise.all([ask("ensemble"), points()]);
      rememberConsoles(ensemble);
      renew(top, headline(ensemble));
      findings.hidden = !ensemble.findings.length;
      renew(findings, ensemble.findings.map(({ severity, what, advice }) => h(`li.${severity}`, {}, what === ensemble.verdict ? null : h("b", {}, what), h("span", {}, words(advice)))));
      renew(cards, ensemble.servers.map((seen) => server(seen, ensemble.servers)));
      charts.forEach((one) => one.draw(line.points));
      partial.hidden = !line.silent.length && !line.points.some((point) => point.isPartial);
      const shading = "Shading marks the times for which a server has no figures, because it was not running then or has restarted since.";
      partial.textContent = `The charts are incomplete. ${shading} ${missing(line)}`;
    },
  };
}
