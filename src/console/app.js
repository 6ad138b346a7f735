// The frame of the console: which page is shown, when it asks again, and the few things that all pages use. No page keeps
// what the server does not: every one is drawn from what was last answered.

import { authorization, onSignInEnded, signIn } from "./identity.js";
import { members } from "./members.js";
import { discoverConsoles, hideOutage, showOutage } from "./outage.js";
import { overview } from "./overview.js";
import { patchChildren } from "./patch.js";
import { sessions } from "./sessions.js";
import { top } from "./top.js";
import { tree } from "./tree.js";

const PAGES = { overview, members, tree, sessions, top };
const REFRESH_MS = 2000;
/** A refresh that hears nothing for this long shows the state as unknown, and keeps waiting. */
const SILENCE_MS = 3000;
const NOTICE_MS = 15000;
const NOT_RESPONDING = "The server is not responding.";
let lastResponseMs = 0;

/** An element with attributes and children; a function becomes a listener, null is left out. */
export function h(tag, attributes = {}, ...children) {
  const [name, ...classes] = tag.split(".");
  const element = document.createElement(name);
  if (classes.length) element.className = classes.join(" ");
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === "function") element[`on${key}`] = value;
    else if (value !== null && value !== undefined && value !== false) element.setAttribute(key, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined));
  return element;
}

/** What is asked of a page of the server's. */
export function question(name, query) {
  return `${name}?${Object.entries(query).map(([key, value]) => `${key}=${encodeURIComponent(value)}`).join("&")}`;
}

/** What the server sends; with a method other than GET something changes. */
export async function call(url, { method = "GET", body, authorization: shown = authorization(), patience_ms = 20000, signal = AbortSignal.timeout(patience_ms) } = {}) {
  const headers = shown ? { Authorization: shown } : {};
  const answer = await fetch(url, { method, body, headers, cache: "no-store", signal });
  lastResponseMs = performance.now();
  if (answer.ok) return answer;
  // A late refusal of earlier credentials, or a failed attempt to sign in, must not end the current sign-in.
  if (answer.status === 401 && shown && shown === authorization()) onSignInEnded();
  const text = await answer.text();
  let why = text.trim();
  try { why = JSON.parse(text).error; } catch { /* It is a line of text. */ }
  throw new Refusal(why || answer.statusText, answer.status);
}

/** The JSON of a page of the server's. */
export const ask = async (path, how) => (await call(`api/${path}`, how)).json();

/** Updates the element to show these children. They may be discarded in favour of existing ones, so the caller must not keep them. */
export function renew(element, ...children) {
  const { id } = document.activeElement;
  patchChildren(element, children.flat(Infinity).filter(Boolean));
  // An element that was moved has lost the focus.
  if (id) document.getElementById(id)?.focus({ preventScroll: true });
}

/** The server answers, and does not do it. */
export class Refusal extends Error {
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/** Returns the sentence for a failed request. */
export const explain = (error) => (error instanceof Refusal ? error.message : NOT_RESPONDING);

const UNITS = [[1e9, "G"], [1e6, "M"], [1e4, "k", 1e3]];
const THREE = new Intl.NumberFormat("en", { minimumSignificantDigits: 3, maximumSignificantDigits: 3 });

/** 1,234 as it is, 12.3 k, 4.56 M. */
export function count(value) {
  for (const [from, unit, divisor = from] of UNITS) {
    if (value >= from) return `${THREE.format(value / divisor)} ${unit}`;
  }
  return value >= 100 || Number.isInteger(value) ? Math.round(value).toLocaleString("en") : value.toFixed(1);
}

/** What is measured and not counted: small ones line up. */
export const measured = (value) => (value < 99.95 ? value.toFixed(1) : count(value));

export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) [value, unit] = [value / 1024, unit + 1];
  return `${unit === 0 ? Math.round(value) : THREE.format(value)} ${units[unit]}`;
}

export function time(us) {
  if (us === 0) return "–";
  if (us < 1000) return `${us} µs`;
  const [value, unit] = us < 1e6 ? [us / 1000, "ms"] : [us / 1e6, "s"];
  return `${value < 9.95 ? value.toFixed(1) : Math.round(value)} ${unit}`;
}

/** How long, in the largest unit or two. */
export function span(ms) {
  const s = Math.round(ms / 1000);
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

export function clock(ms) {
  return new Date(ms).toLocaleTimeString("en-GB");
}

/** Whose part an answer lacks, and why. */
export function missing({ silent }) {
  return silent.map(({ server, error }) => `Server ${server} is not included: ${error}.`).join(" ");
}

export function meter(share, isLow = false) {
  const percent = Math.min(100, Math.max(share > 0 ? 1 : 0, share * 100));
  return h(`div.meter${isLow ? ".low" : ""}`, {}, h("span", { style: `width:${percent}%` }));
}

// ---- pages

const main = document.getElementById("page");
const lost = document.getElementById("lost");
/** Replaces a page whose data the server refuses to send. */
const refused = h("section.card.refused", { role: "status" });
const notice = document.getElementById("notice");
let shown = null;
let timer = 0;
let noticeTimer = 0;
/** Counts refreshes, so that the outcome of an old one does not overwrite that of a newer one. */
let [started, settled] = [0, 0];

/** Shows a sentence for a while, on whichever page is open. An empty one removes it. */
export function notify(text) {
  Object.assign(notice, { textContent: text, hidden: !text });
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => { notice.hidden = true; }, NOTICE_MS);
}

/** Decodes an address. A typed one may have a % that starts no escape, which stands for itself. */
function decode(text) {
  return text.replace(/(?:%[0-9a-f]{2})+/gi, (escapes) => {
    try { return decodeURIComponent(escapes); } catch { return escapes; }
  });
}

function place() {
  const path = decode(location.hash.slice(1)) || "/";
  const name = path.split("/")[1] || "overview";
  return Object.hasOwn(PAGES, name) ? { name, rest: path.slice(name.length + 1) } : { name: "overview", rest: "" };
}

/** Shows the page again, for somebody else or after a change. */
export function reopen() {
  shown.page.open?.(place().rest);
  refresh();
}

/** Builds the page anew. Everything that it has fetched is discarded, and so are the responses still to come. */
export function rebuild() {
  mount(shown.name, shown.page.resumeFrom?.());
  reopen();
}

function mount(name, resumeFrom) {
  shown?.page.pause?.();
  shown = { name, page: PAGES[name](resumeFrom), refreshedMs: 0 };
  main.replaceChildren(lost, ...shown.page.element.childNodes);
}

function open() {
  const { name, rest } = place();
  for (const tab of document.querySelectorAll("nav .tab")) {
    if (tab.dataset.page === name) tab.setAttribute("aria-current", "page");
    else tab.removeAttribute("aria-current");
  }
  document.title = name === "overview" ? "Falconer" : `${name[0].toUpperCase()}${name.slice(1)} – Falconer`;
  if (shown?.name !== name) {
    mount(name);
    scrollTo(0, 0);
  }
  shown.page.open?.(rest);
  refresh();
}

/** Shows how a refresh has ended: `error` is null if it has succeeded. */
function showOutcome(error) {
  const isOutage = error && !(error instanceof Refusal && error.status < 500);
  if (isOutage) {
    shown.page.interrupt?.();
    showOutage(explain(error), shown.refreshedMs);
  } else {
    hideOutage();
  }
  if (!error) shown.refreshedMs = Date.now();
  if (!error || isOutage) return refused.remove();
  const button = h("button.button", { type: "button", id: "sign-in", click: signIn }, "Sign in");
  renew(refused, h("p", {}, error.message), error.status === 401 ? button : null);
  if (!refused.isConnected) main.append(refused);
}

/** Refreshes the current page now. A failure is shown on the page, so the promise never rejects. */
export async function refresh() {
  clearTimeout(timer);
  // The page is refreshed when it becomes visible again.
  if (document.hidden) return;
  const { page } = shown;
  const number = ++started;
  const isCurrent = () => page === shown.page && number > settled;
  const checkSilence = () => {
    const leftMs = lastResponseMs + SILENCE_MS - performance.now();
    if (leftMs > 0) watchdog = setTimeout(checkSilence, leftMs);
    else if (isCurrent()) showOutcome(new Error("no response"));
  };
  let watchdog = setTimeout(checkSilence, SILENCE_MS);

  discoverConsoles();
  const error = await page.refresh().then(() => null, (failure) => failure);
  clearTimeout(watchdog);
  if (!isCurrent()) return;
  settled = number;
  showOutcome(error);
  clearTimeout(timer);
  timer = setTimeout(refresh, REFRESH_MS);
}

const theme = localStorage.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
document.documentElement.dataset.theme = theme;
document.getElementById("theme").addEventListener("click", () => {
  const next = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
  document.documentElement.dataset.theme = localStorage.theme = next;
});

addEventListener("hashchange", open);
// As elsewhere, a slash goes to the field in which one searches.
addEventListener("keydown", (event) => {
  const search = main.querySelector("input[type=search]");
  if (event.key !== "/" || !search || document.querySelector("dialog") || event.target.closest("input, textarea, select")) return;
  event.preventDefault();
  search.focus();
});
document.addEventListener("visibilitychange", () => (document.hidden ? shown.page.pause?.() : refresh()));
open();
