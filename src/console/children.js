// The list of a node's children. Every update fetches the part that is shown again, so the list never mixes old and new names.

import { Refusal, ask, explain, question } from "./api.js";
import { h, renew } from "./dom.js";
import { below, link, nameLabel, parentOf } from "./node.js";

const PAGE = 500;
/** The server sorts by name, so ordering by sequence number needs all names. */
const REORDERED_MAX = 5000;
const SEQUENCE_DIGITS = 10;
/** The names that the lock recipes of ZooKeeper, Curator, kazoo and `falconer lock` give their contenders. */
const CONTENDER = /(?:(?:^|-)lock-|__(?:r?lock|READ|WRIT)__)\d{10}$/;

/** The server returns the names after a text. This text comes just before `name`. */
const before = (name) => name && `${name.slice(0, -1)}${String.fromCharCode(name.charCodeAt(name.length - 1) - 1)}\u{ffff}`;

/** Returns a name's sequence number, or -1. The parent's cversion exceeds every number that it has issued, unlike most timestamps and ids. */
function sequenceOf(name, cversion) {
  const digits = name.slice(-SEQUENCE_DIGITS);
  return /^\d{10}$/.test(digits) && Number(digits) < cversion >>> 0 ? Number(digits) : -1;
}

/** Returns the name to mark among all sequential children, and its label. The lowest contender holds a lock. */
function lowest(sequential) {
  const holder = sequential.find((name) => CONTENDER.test(name));
  return holder ? { name: holder, label: "holder", title: "Holds the lock: no contender has a lower sequence number" } : { name: sequential[0], label: "lowest", title: "Has the lowest sequence number" };
}

/** Fetches at least `length` names from `start` on. Returns `previous` if that is still current. */
async function fetchNames(range, previous) {
  const { parent, start, length } = range;
  const fetchPage = (after) => ask(question("children", { path: parent, after, limit: PAGE }));
  const first = await fetchPage(before(start));
  const key = JSON.stringify([range, first.pzxid]);
  if (key === previous?.key) return previous;

  const sequence = (name) => sequenceOf(name, first.cversion);
  const isBySequence = !start && first.total <= REORDERED_MAX && first.names.some((name) => sequence(name) >= 0);
  let { names, more } = first;
  while (more && (isBySequence || names.length < length)) {
    const page = await fetchPage(names.at(-1));
    names = names.concat(page.names);
    more = page.more;
  }
  if (isBySequence) names.sort((a, b) => sequence(a) - sequence(b));

  const sequential = names.filter((name) => sequence(name) >= 0);
  // With a single prefix, both orders are the same.
  const prefixes = new Set(sequential.map((name) => name.slice(0, -SEQUENCE_DIGITS)));
  const order = isBySequence ? "Lowest sequence number first" : "Sorted by name, not by sequence number";
  return { key, names, more, note: prefixes.size > 1 ? order : null, mark: isBySequence ? lowest(sequential) : null };
}

export function childList() {
  /** The part to show: `length` names of the children of `parent`, from the name `start` on. */
  let range = { parent: null, start: "", length: PAGE };
  /** The child that the page is about, if any. */
  let selected = null;
  let mustLocateSelected = false;
  let fetched = null;
  let drawn = "";
  /** Counts updates, so that a late response does not overwrite a newer one. */
  let [requested, received] = [0, 0];
  const from = h("input.field", {
    type: "search", placeholder: "Go to a name", "aria-label": "Jump to the first child at or after a name", spellcheck: "false", autocapitalize: "none", hidden: true,
  });
  const list = h("div");
  const problem = h("p.warning", { hidden: true });

  function draw() {
    const state = JSON.stringify([fetched.key, range, selected]);
    if (state === drawn) return;
    drawn = state;
    const names = fetched.names.slice(0, range.length);
    const hasMore = fetched.more || names.length < fetched.names.length;
    // The list is one stop for the Tab key. The arrow keys move within it.
    const tabStop = names.includes(selected) ? selected : names[0];
    const { mark } = fetched;
    const item = (name) => h("a", {
      id: `child-${name}`, href: link(below(range.parent, name)), title: name, tabindex: name === tabStop ? 0 : -1, "aria-current": name === selected ? "true" : null,
    }, nameLabel(name), name === mark?.name ? h("b.pill.live", { title: mark.title }, mark.label) : null);
    const empty = range.start ? "No children at or after this name" : "No children";
    renew(list,
      fetched.note && h("p.quiet.order", {}, fetched.note),
      names.length ? names.map(item) : h("p.quiet", {}, empty),
      hasMore && h("button.button.plain", { type: "button", id: "more-children", click: () => change({ length: names.length + PAGE }, names.length) }, "More"));
    from.hidden = !hasMore && !range.start;
  }

  function showMessage(text) {
    [fetched, drawn] = [null, ""];
    from.hidden = true;
    renew(list, h("p.quiet", {}, text));
  }

  function clear(text) {
    [range, selected] = [{ ...range, parent: null }, null];
    showMessage(text);
  }

  async function update() {
    const [asked, number] = [range, ++requested];
    const isOutdated = () => asked !== range || number < received;
    try {
      const answer = await fetchNames(asked, fetched);
      if (isOutdated()) return;
      [fetched, received] = [answer, number];
    } catch (error) {
      if (!(error instanceof Refusal && [403, 404].includes(error.status))) throw error;
      if (!isOutdated()) showMessage(error.message);
      return;
    }
    problem.hidden = true;
    if (mustLocateSelected) await locateSelected();
    else draw();
  }

  /** Moves or extends the list until it contains the selected child. */
  async function locateSelected() {
    mustLocateSelected = false;
    const index = fetched.names.indexOf(selected);
    if (index < 0) {
      from.value = selected;
      range = { ...range, start: selected, length: PAGE };
      await update();
    } else {
      range = { ...range, length: Math.max(range.length, index + 1) };
      draw();
    }
    list.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest" });
  }

  /** Shows another part of the list, and moves the focus to its link with this index. */
  async function change(part, focusIndex) {
    range = { ...range, ...part };
    try {
      await update();
      list.querySelectorAll("a")[focusIndex]?.focus();
    } catch (error) {
      Object.assign(problem, { textContent: explain(error), hidden: false });
    }
  }

  from.addEventListener("keydown", (event) => {
    if (event.key === "Enter") change({ start: from.value.trim(), length: PAGE }, 0);
  });
  list.addEventListener("keydown", (event) => {
    const next = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
    if (!next) return;
    event.preventDefault();
    document.activeElement[next]?.focus();
  });

  return {
    element: h("div.card.children", {}, from, list, problem),
    /** Shows the current children of `parent`, and marks `child` among them. */
    show(parent, child) {
      const hasLeftChild = selected !== null && child === null;
      if (parent !== range.parent || hasLeftChild) {
        range = { parent, start: "", length: PAGE };
        from.value = "";
      }
      if (child !== selected) mustLocateSelected = child !== null;
      selected = child;
      return update();
    },
    /** Keeps the list while the node at `path` loads only if it is in the list or the list's parent, which keeps the focus too. */
    expect(path) {
      if (range.parent !== path && range.parent !== parentOf(path)) clear("Loading …");
    },
    clear: () => clear("Nothing to show"),
  };
}
