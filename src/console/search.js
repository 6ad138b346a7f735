// The field that searches node names or goes to a path, and its results. A search covers the whole tree unless the user narrows it.

import { ask, explain, question } from "./api.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { link, nameLabel } from "./node.js";

/** Returns the field and the results. `openPath` returns the path of the node that is open. */
export function nodeSearch(openPath) {
  const field = h("input.field", {
    type: "search", placeholder: "Search all names, or enter a /path", "aria-label": "Find nodes, or go to a path", spellcheck: "false", autocapitalize: "none",
  });
  const results = h("section.card.children.results", { hidden: true, "aria-live": "polite" });
  const button = (text, click) => h("button.button.plain.small", { type: "button", click }, text);
  /** Counts searches, so that a late response does not overwrite a newer one. */
  let requested = 0;

  function close() {
    requested += 1;
    results.hidden = true;
    results.replaceChildren();
    field.focus();
  }

  /** A long list would keep the node that is opened below the window. */
  function fold() {
    results.classList.add("folded");
    scrollTo(0, 0);
  }

  function onResultClick(event) {
    // With these keys the link opens elsewhere.
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    fold();
    results.querySelector(".unfold").focus();
  }

  function unfold() {
    results.classList.remove("folded");
    results.querySelector("a").focus();
  }

  function found(text, path, { paths, total }) {
    const place = path === "/" ? "in the whole tree" : `below ${path}`;
    const title = total ? `${count(total)} ${total === 1 ? "node" : "nodes"} with “${text}” in the name ${place}` : `No node name ${place} contains “${text}”`;
    const otherPath = path === "/" ? openPath() : "/";
    const rescope = () => {
      field.focus();
      search(text, otherPath);
    };
    const scope = otherPath === path ? null : button(otherPath === "/" ? "Whole tree" : `Only below ${otherPath}`, rescope);
    const show = total ? h("button.button.plain.small.unfold", { type: "button", click: unfold }, "Show results") : null;
    return [
      h("header", {}, h("h2", {}, title), show, scope, button("Close", close)),
      ...paths.map((one) => h("a", { href: link(one), title: one, click: onResultClick }, nameLabel(one))),
      total > paths.length ? h("p.quiet", {}, `Showing the first ${paths.length}.`) : "",
    ];
  }

  async function search(text, path) {
    const number = ++requested;
    results.hidden = false;
    results.classList.remove("folded");
    results.replaceChildren(h("p.quiet", {}, "Searching …"));
    const content = await ask(question("search", { path, text })).then(
      (answer) => found(text, path, answer),
      (error) => [h("header", {}, h("h2", {}, explain(error)), button("Close", close))],
    );
    if (number === requested) results.replaceChildren(...content);
  }

  function closeOnEscape(event) {
    if (event.key !== "Escape") return;
    // The browser would also empty the field.
    event.preventDefault();
    close();
  }

  results.addEventListener("keydown", closeOnEscape);
  field.addEventListener("keydown", closeOnEscape);
  field.addEventListener("keydown", (event) => {
    const wanted = field.value.trim();
    if (event.key !== "Enter" || !wanted) return;
    if (wanted.startsWith("/")) {
      fold();
      location.hash = link(wanted.replace(/\/+$/, "") || "/");
    } else {
      search(wanted, "/");
    }
  });
  return [field, results];
}
