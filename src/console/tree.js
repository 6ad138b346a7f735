// The tree, one node at a time: its children by page, a search through all names, and what there is to know about the node.

import { Refusal, ask, question } from "./api.js";
import { create, edit, permit } from "./changes.js";
import { childList } from "./children.js";
import { isSignedIn } from "./credentials.js";
import { remove } from "./delete.js";
import { h, renew } from "./dom.js";
import { refresh as refreshPage } from "./frame.js";
import { signIn } from "./identity.js";
import { about, link, parentOf } from "./node.js";
import { nodeFeed } from "./node-feed.js";
import { nodeHistory } from "./node-history.js";
import { nodeSearch } from "./search.js";

/** Changes that arrive within this time share one refresh. */
const CHANGE_DELAY_MS = 250;

function crumbs(path) {
  const names = path === "/" ? [] : path.slice(1).split("/");
  const parts = names.map((name, index) => ["/", h("a", { href: link(`/${names.slice(0, index + 1).join("/")}`) }, name)]);
  return h("h1.crumbs", {}, h("a", { href: link("/") }, names.length ? "root" : "/"), parts);
}

/** `resumeFrom` is where the live changes of the page that this one replaces have stopped. */
export function tree(resumeFrom) {
  let path = null;
  let node = null;
  /** What is shown of the node, to see whether anything has changed. */
  let drawn = "";
  /** Counts refreshes, so that a late response does not overwrite a newer one. */
  let [requested, received] = [0, 0];
  const where = h("div.row.where", {});
  const children = childList();
  const details = h("div.details");
  const history = h("div.details");
  let feed = null;
  let changeTimer = 0;
  const browser = h("div.browser", {}, children.element, h("div.details", {}, details, history));

  /** A node without children is shown among those of its parent. */
  function listAround({ stat }) {
    const isLeaf = !stat.num_children && path !== "/";
    browser.classList.toggle("leaf", isLeaf);
    return isLeaf ? children.show(parentOf(path), path.slice(path.lastIndexOf("/") + 1)) : children.show(path, null);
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

  /** Removes the previous node at once. On a slow link, its buttons would otherwise stand under the address of the next one. */
  function moveTo(next) {
    [path, node] = [next, null];
    where.replaceChildren(crumbs(path));
    details.replaceChildren(h("section.card", {}, h("p.quiet", {}, "Loading …")));
    history.hidden = true;
    children.expect(path);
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
      // The frame reports what concerns the whole tree: an outage, or the need to sign in.
      if (!(error instanceof Refusal) || error.status === 401 || error.status >= 500) throw error;
      if (isOutdated()) return;
      setLive(error.status === 404);
      if (drawn === error.message) return;
      [node, drawn] = [null, error.message];
      const invitation = error.status === 403 && !isSignedIn() ? h("button.button", { type: "button", click: signIn }, "Sign in") : null;
      renew(where, crumbs(path));
      renew(details, h("section.card.row.where", {}, h("p", {}, error.message), invitation));
      history.hidden = error.status !== 404;
      children.clear();
      return;
    }
    const now = JSON.stringify([answer, isSignedIn()]);
    if (isOutdated()) return;
    setLive(true);
    if (now !== drawn) {
      [node, drawn] = [answer, now];
      renew(where, crumbs(path), h("div.actions", {}, actions()));
      renew(details, about(node, isSignedIn() ? { data: () => edit(node, refreshPage), acl: () => permit(node, refreshPage) } : null));
      history.hidden = false;
    }
    // A sibling may have changed even if the node has not.
    await listAround(answer);
  }

  return {
    element: h("div", {}, where, nodeSearch(() => path), browser),
    open(rest) {
      const next = rest.length > 1 ? rest.replace(/\/$/, "") : "/";
      if (next !== path) moveTo(next);
      drawn = "";
      feed?.stop();
      feed = nodeFeed(path, onChange, resumeFrom?.path === path ? resumeFrom.position : null);
      resumeFrom = null;
      history.replaceChildren(feed.element, nodeHistory(path));
    },
    resumeFrom: () => ({ path, position: feed.position() }),
    interrupt: () => feed.interrupt(),
    pause: () => feed.stop(),
    refresh,
  };
}
