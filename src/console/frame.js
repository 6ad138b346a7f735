// Shows the page that the address names, and refreshes it. Every page is drawn from the server's last response.

import { Refusal, explain, silenceMs } from "./api.js";
import { onCredentialsChange } from "./credentials.js";
import { h, renew } from "./dom.js";
import { signIn, verifySignIn } from "./identity.js";
import { discoverConsoles, hideOutage, showOutage } from "./outage.js";

const REFRESH_MS = 2000;
/** A refresh that hears nothing for this long shows the state as unknown, and keeps waiting. */
const SILENCE_MS = 3000;

const main = document.getElementById("page");
const lost = document.getElementById("lost");
/** Replaces a page whose data the server refuses to send. */
const refused = h("section.card.refused", { role: "status" });
let pages = {};
let shown = null;
let timer = 0;
/** Counts refreshes, so that the outcome of an old one does not overwrite that of a newer one. */
let [started, settled] = [0, 0];

/** Decodes an address. A typed one may have a % that starts no escape, which stands for itself. */
function decode(text) {
  return text.replace(/(?:%[0-9a-f]{2})+/gi, (escapes) => {
    try { return decodeURIComponent(escapes); } catch { return escapes; }
  });
}

function place() {
  const path = decode(location.hash.slice(1)) || "/";
  const name = path.split("/")[1] || "overview";
  return Object.hasOwn(pages, name) ? { name, rest: path.slice(name.length + 1) } : { name: "overview", rest: "" };
}

/** Shows the page again, for somebody else or after a change. */
export function reopen() {
  shown.page.open?.(place().rest);
  refresh();
}

/** Builds the page anew. Everything that it has fetched is discarded, and so are the responses still to come. */
function rebuild() {
  mount(shown.name, shown.page.resumeFrom?.());
  reopen();
}

function mount(name, resumeFrom) {
  shown?.page.pause?.();
  shown = { name, page: pages[name](resumeFrom), refreshedMs: 0 };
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
    const leftMs = SILENCE_MS - silenceMs();
    if (leftMs > 0) watchdog = setTimeout(checkSilence, leftMs);
    else if (isCurrent()) showOutcome(new Error("no response"));
  };
  let watchdog = setTimeout(checkSilence, SILENCE_MS);

  discoverConsoles();
  verifySignIn();
  const error = await page.refresh().then(() => null, (failure) => failure);
  clearTimeout(watchdog);
  if (!isCurrent()) return;
  settled = number;
  showOutcome(error);
  clearTimeout(timer);
  timer = setTimeout(refresh, REFRESH_MS);
}

function onCredentials(cause) {
  if (cause === "sign-in") return reopen();
  // The address, and so the heading, may have a protected name. After a refusal the operator is still here, and keeps the place.
  if (cause === "sign-out" && place().rest) history.replaceState(null, "", `#/${shown.name}/`);
  rebuild();
}

/** Starts to show `all`, which has the function that builds each page under the page's name. */
export function showPages(all) {
  pages = all;
  onCredentialsChange(onCredentials);
  addEventListener("hashchange", open);
  document.addEventListener("visibilitychange", () => (document.hidden ? shown.page.pause?.() : refresh()));
  open();
}
