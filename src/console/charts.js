// Lines over the last quarter of an hour, as SVG. All charts share one cursor: what happened at one time stands together.

import { h } from "./dom.js";
import { clock } from "./format.js";

const WIDTH = 600;
const HEIGHT = 132;
export const SPAN_MS = 15 * 60 * 1000;
const NS = "http://www.w3.org/2000/svg";
const LATEST = "last 2 s";
const all = [];

function svg(tag, attributes, ...children) {
  const element = document.createElementNS(NS, tag);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
}

/** The next round number that is not less. */
function ceiling(value) {
  if (value <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 1.5, 2, 3, 5, 7.5, 10].map((step) => step * power).find((step) => step >= value * 0.999);
}

/** Splits the points into the runs that pass a test. */
function runs(points, test) {
  const found = [];
  points.forEach((point, index) => {
    if (!test(point)) return;
    if (index && test(points[index - 1])) found.at(-1).push(point);
    else found.push([point]);
  });
  return found;
}

/** A partial point is only a lower bound, and zero says nothing then. */
const isKnown = (point, value) => !point.isPartial || value(point) > 0;

/** `lines`: name, colour and how a point says its value. `show` writes a value. */
export function chart(title, show, lines) {
  const values = lines.map(([name, colour]) => ({ name, text: h("b", {}, "–"), colour }));
  const scale = h("div.scale");
  const cursor = svg("line", { class: "cursor", y1: 0, y2: HEIGHT, visibility: "hidden" });
  const shapes = lines.map(([, colour]) => ["area", "line"].map((kind) => svg("path", { class: kind, style: `--colour:var(--${colour})` })));
  const shading = svg("path", { class: "partial" });
  const picture = svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": title },
    ...[0, 0.5, 1].map((part) => svg("line", { x1: 0, x2: WIDTH, y1: part * HEIGHT, y2: part * HEIGHT })), shading, ...shapes.flat(), cursor);
  const when = h("span", {}, LATEST);
  const from = h("span", {}, "15 min ago");
  const one = { points: [], end: 0 };

  one.element = h("section.card.chart", {},
    h("header", {}, h("h2", {}, title), values.map(({ name, text, colour }) => h("span.now", { style: `--colour:var(--${colour})` }, `${name} `, text))),
    h("div.frame", {}, picture, scale), h("footer", {}, from, when));

  const x = (point) => WIDTH * (1 - (one.end - point.at_ms) / SPAN_MS);

  one.show = (at_ms) => {
    const point = at_ms ? one.points.findLast((point) => point.at_ms <= at_ms) ?? one.points[0] : one.points.at(-1);
    if (!point) return;
    lines.forEach(([, , value], index) => {
      values[index].text.textContent = isKnown(point, value) ? `${point.isPartial ? "≥ " : ""}${show(value(point))}` : "unknown";
    });
    when.textContent = at_ms ? clock(point.at_ms) : LATEST;
    cursor.setAttribute("visibility", at_ms ? "visible" : "hidden");
    cursor.setAttribute("x1", x(point));
    cursor.setAttribute("x2", x(point));
  };

  one.draw = (points) => {
    one.points = points;
    one.end = points.at(-1)?.at_ms ?? 0;
    const most = ceiling(Math.max(0, ...points.flatMap((point) => lines.map(([, , value]) => value(point)))));
    scale.textContent = points.length ? show(most) : "";
    const left = (run) => x(run[0]).toFixed(1);
    const right = (run) => x(run.at(-1)).toFixed(1);
    shading.setAttribute("d", runs(points, (point) => point.isPartial).map((run) => `M${left(run)} 0H${right(run)}V${HEIGHT}H${left(run)}Z`).join(""));
    lines.forEach(([, , value], index) => {
      const known = runs(points, (point) => isKnown(point, value));
      const path = (run) => run.map((point) => `${x(point).toFixed(1)} ${(HEIGHT * (1 - value(point) / most)).toFixed(1)}`).join("L");
      const [area, line] = shapes[index];
      line.setAttribute("d", known.map((run) => `M${path(run)}`).join(""));
      area.setAttribute("d", known.map((run) => `M${left(run)} ${HEIGHT}L${path(run)}L${right(run)} ${HEIGHT}Z`).join(""));
    });
    one.show(chart.at_ms);
  };

  picture.addEventListener("pointermove", (event) => {
    const box = picture.getBoundingClientRect();
    point_at(one.end - SPAN_MS * (1 - (event.clientX - box.left) / box.width));
  });
  picture.addEventListener("pointerleave", () => point_at(0));
  all.push(one);
  return one;
}

function point_at(at_ms) {
  chart.at_ms = at_ms;
  all.forEach((one) => one.show(at_ms));
}
