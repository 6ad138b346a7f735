// The tree, one node at a time: its children by page, a search through all names, and what there is to know about the node.

import { Refusal, ask, count, h, question, refresh as refreshPage, renew } from "./app.js";
import { create, edit, permit, remove } from "./changes.js";
import { isSignedIn, signIn } from "./identity.js";
import { nodeFeed } from "./node-feed.js";
import { nodeHistory } from "./node-history.js";
import { about, below, link, parentOf } from "./node.js";

const PAGE = 500;
/** Changes that arrive within this time share one refresh. */
const CHANGE_DELAY_MS = 250;

/** The server gives names greater than this one: the wanted one itself is greater than all that is shorter. */
const before = (name) => name && name.slice(0, -1) + String.fromCharCode(name.charCodeAt(name.length - 1) - 1) + "\u{ffff}";

function crumbs(path) {
  const names = path === "/" ? [] : path.slice(1).split("/");
  const parts = names.map((name, index) => ["/", h("a", { href: link(`/${names.slice(0, index + 1).join("/")}`) }, name)]);
  return h("h1.crumbs", {}, h("a", { href: link("/") }, names.length ? "root" : "/"), parts);
}

export function tree() {
  let path = "/";
  let node = null;
  /** What is shown of the node, to see whether anything has changed. */
  let drawn = "";
  /** Whose children are listed. A node that has none is shown among those of its parent. */
  let listed = { path: "", cversion: 0 };
  /** Counts refreshes, so that a late response does not overwrite a newer one. */
  let [requested, received] = [0, 0];
  const where = h("div.row.where", {});
  const jump = h("input.field", { type: "search", placeholder: "Search by name, or enter a /path", "aria-label": "Find nodes, or go to a path", spellcheck: "false", autocapitalize: "none" });
  const found = h("section.card.children", { hidden: true, "aria-live": "polite" });
  const from = h("input.field", { type: "search", placeholder: "Go to a name", "aria-label": "Jump to the first child at or after a name", spellcheck: "false", autocapitalize: "none", hidden: true });
  const children = h("div");
  const details = h("div.details");
  const history = h("div.details");
  let feed = null;
  let changeTimer = 0;
  const browser = h("div.browser", {}, h("div.card.children", {}, from, children), h("div.details", {}, details, history));

  /** Appends the names behind `after`; with `start` the list begins there. */
  async function list(after, start = true) {
    const parent = listed.path;
    const names = await ask(question("children", { path: parent, after, limit: PAGE }));
    // Meanwhile somebody may have gone on to another node.
    if (parent !== listed.path) return;
    const links = names.names.map((name) => h("a", { href: link(below(parent, name)) }, h("span", {}, name)));
    if (start) children.replaceChildren();
    children.querySelectorAll("button, .warning").forEach((one) => one.remove());
    children.append(...links);
    if (!children.children.length) children.append(h("p.quiet", {}, after ? "No children at or after this name" : "No children"));
    from.hidden = !names.more && !after;
    if (names.more) children.append(h("button.button.plain", { type: "button", click: () => list(names.names.at(-1), false).catch(showFailure) }, "More"));
    mark();
  }

  function showFailure(error) {
    children.querySelector(".warning")?.remove();
    children.append(h("p.warning", {}, error instanceof Refusal ? error.message : "The server is not responding."));
  }

  /** Shows which of the listed nodes the page is about; null if none is. */
  function mark() {
    children.querySelector("[aria-current]")?.removeAttribute("aria-current");
    const own = [...children.querySelectorAll("a")].find((one) => one.getAttribute("href") === link(path)) ?? null;
    own?.setAttribute("aria-current", "true");
    return own;
  }

  async function listAround({ stat }) {
    const isLeaf = !stat.num_children && path !== "/";
    browser.classList.toggle("leaf", isLeaf);
    const wanted = isLeaf ? { path: parentOf(path) } : { path, cversion: stat.cversion };
    // Who looks at a later part of a long list keeps it.
    const isLater = children.children.length > PAGE + 1 || from.value;
    const own = mark();
    if (wanted.path === listed.path && (isLeaf ? own : isLater || wanted.cversion === listed.cversion)) return;
    listed = wanted;
    try {
      await list("");
      if (isLeaf && !mark()) await list(before(path.slice(path.lastIndexOf("/") + 1)));
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      children.replaceChildren(h("p.quiet", {}, error.message));
    }
    children.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest" });
  }

  function actions() {
    if (!isSignedIn()) return h("button.link", { type: "button", click: signIn }, "Sign in to make changes");
    return [
      h("button.button", { type: "button", click: () => create(node) }, "New node"),
      path === "/" ? null : h("button.button.plain", { type: "button", click: () => remove(node) }, "Delete"),
    ];
  }

  /** Every refresh also retries the feed. A hidden page has none, because a browser opens only a few connections to a server. */
  function setLive(isReadable) {
    if (isReadable && !document.hidden && browser.isConnected) feed.start();
    else feed.stop();
  }

  function onChange() {
    changeTimer ||= setTimeout(async () => {
      await refreshPage();
      changeTimer = 0;
    }, CHANGE_DELAY_MS);
  }

  async function refresh() {
    const [asked, number] = [path, ++requested];
    const isOutdated = () => {
      received = Math.max(received, number);
      return asked !== path || number < received;
    };
    let answer;
    try {
      answer = await ask(question("node", { path }));
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      if (isOutdated()) return;
      setLive(error.status === 404);
      if (drawn === error.message) return;
      [node, drawn, listed] = [null, error.message, { path: "" }];
      renew(where, crumbs(path));
      renew(details, h("section.card", {}, h("p", {}, error.message)));
      history.hidden = error.status !== 404;
      children.replaceChildren(h("p.quiet", {}, "Nothing to show"));
      return;
    }
    const now = JSON.stringify([answer, isSignedIn()]);
    if (isOutdated()) return;
    setLive(true);
    if (now === drawn) return;
    [node, drawn] = [answer, now];
    renew(where, crumbs(path), h("div.actions", {}, actions()));
    renew(details, about(node, isSignedIn() ? { data: () => edit(node, refreshPage), acl: () => permit(node, refreshPage) } : null));
    history.hidden = false;
    try {
      await listAround(answer);
    } catch (error) {
      // All of it is asked again.
      [drawn, listed] = ["", { path: "" }];
      throw error;
    }
  }

  async function search(text) {
    found.hidden = false;
    found.replaceChildren(h("p.quiet", {}, "Searching …"));
    const close = h("button.button.plain.small", { type: "button", click: () => { found.hidden = true; jump.focus(); } }, "Close");
    try {
      const { paths, total } = await ask(question("search", { path, text }));
      const place = path === "/" ? "" : ` below ${path}`;
      const said = total ? `${count(total)} ${total === 1 ? "node" : "nodes"} with “${text}” in the name${place}` : `No node name${place} contains “${text}”`;
      found.replaceChildren(h("header", {}, h("h2", {}, said), close), ...paths.map((one) => h("a", { href: link(one) }, h("span", {}, one))),
        total > paths.length ? h("p.quiet", {}, `Showing the first ${paths.length}.`) : "");
    } catch (error) {
      found.replaceChildren(h("header", {}, h("h2", {}, error.message), close));
    }
  }

  jump.addEventListener("keydown", (event) => {
    const wanted = jump.value.trim();
    if (event.key === "Escape") found.hidden = true;
    if (event.key !== "Enter" || !wanted) return;
    if (wanted.startsWith("/")) location.hash = link(wanted.length > 1 ? wanted.replace(/\/+$/, "") : "/");
    else search(wanted);
  });
  from.addEventListener("keydown", (event) => {
    if (event.key !== "Enter") return;
    list(before(from.value.trim())).then(() => children.querySelector("a")?.focus(), showFailure);
  });
  children.addEventListener("keydown", (event) => {
    const next = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
    if (!next) return;
    event.preventDefault();
    document.activeElement[next]?.focus();
  });

  return {
    element: h("div", {}, where, jump, found, browser),
    open(rest) {
      path = rest.length > 1 ? rest.replace(/\/$/, "") : "/";
      [drawn, from.value] = ["", ""];
      feed?.stop();
      feed = nodeFeed(path, onChange);
      history.replaceChildren(feed.element, nodeHistory(path));
    },
    pause: () => feed.stop(),
    refresh,
  };
}
