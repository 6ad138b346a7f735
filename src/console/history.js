// What all servers did in the last quarter of an hour, as if they were one. Points are kept, so that each question brings new ones alone.

import { ask, question } from "./api.js";
import { SPAN_MS } from "./charts.js";

const STEP_MS = 2000;
/** Whoever has said nothing for so long is not counted. */
const SILENT_MS = 3 * STEP_MS;
const SUMS = ["reads_per_s", "writes_per_s", "connections"];
const HIGHEST = ["write_p50_us", "write_p99_us", "sync_p99_us", "sessions"];

/** A point is partial if a server has no figures for its time. Its values are then lower bounds. */
function one(at_ms, points, isPartial) {
  const point = { at_ms, isPartial };
  for (const key of SUMS) point[key] = points.reduce((sum, each) => sum + each[key], 0);
  for (const key of HIGHEST) point[key] = Math.max(0, ...points.map((each) => each[key]));
  return point;
}

function together(servers) {
  const end = Math.max(...servers.map((points) => points.at(-1)?.at_ms ?? 0));
  if (!end) return [];
  const found = [];
  // A server keeps exactly the span, so the first steps would lack its points although nothing is lost.
  for (let at_ms = end - SPAN_MS + SILENT_MS; at_ms <= end; at_ms += STEP_MS) {
    const last = servers.map((points) => points.findLast((point) => point.at_ms <= at_ms)).filter((point) => point?.at_ms > at_ms - SILENT_MS);
    found.push(one(at_ms, last, last.length < servers.length));
  }
  return withoutStartup(found, Math.min(...servers.map((points) => points[0]?.at_ms ?? end)));
}

/** Omits the time before the ensemble's first point, at `beginMs`, and while its servers started. Nothing is missing there. */
function withoutStartup(points, beginMs) {
  const hasFormed = points.some((point) => !point.isPartial);
  const isStartup = (point) => point.isPartial && (point.at_ms < beginMs + SILENT_MS || (hasFormed && !point.sessions));
  const first = points.findIndex((point) => !isStartup(point));
  return first < 0 ? [] : points.slice(first);
}

/** A function that asks, and gives the points of all servers as one. */
export function history() {
  const known = new Map();
  let after_ms = 0;
  return async () => {
    const isFromStart = after_ms === 0;
    const { servers, silent } = await ask(question("history", { after_ms }));
    // A server that responds for the first time may have earlier points than those asked for.
    const lacksPast = !isFromStart && servers.some(({ id, points }) => points.length && !known.has(id));
    for (const { id, points } of servers.filter(({ points }) => points.length)) {
      const old = known.get(id) ?? [];
      const all = [...old.filter((point) => point.at_ms < points[0].at_ms), ...points, ...old.filter((point) => point.at_ms > points.at(-1).at_ms)];
      known.set(id, all.filter((point) => point.at_ms > all.at(-1).at_ms - SPAN_MS));
    }
    const members = [...servers.map(({ id }) => id), ...silent.map(({ server }) => server)];
    const ends = members.filter((id) => known.has(id)).map((id) => known.get(id).at(-1).at_ms);
    after_ms = ends.length && !lacksPast ? Math.min(...ends) : 0;
    return { points: together(members.map((id) => known.get(id) ?? [])), silent };
  };
}
