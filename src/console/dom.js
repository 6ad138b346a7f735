// Builds and updates elements. Text is always inserted as text, never as markup.

import { patchChildren } from "./patch.js";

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

/** Updates the element to show these children. They may be discarded in favour of existing ones, so the caller must not keep them. */
export function renew(element, ...children) {
  const { id } = document.activeElement;
  patchChildren(element, children.flat(Infinity).filter(Boolean));
  // An element that was moved has lost the focus.
  if (id) document.getElementById(id)?.focus({ preventScroll: true });
}

export function meter(share, isLow = false) {
  const percent = Math.min(100, Math.max(share > 0 ? 1 : 0, share * 100));
  return h(`div.meter${isLow ? ".low" : ""}`, {}, h("span", { style: `width:${percent}%` }));
}

/** Returns a progress bar with its text, and the function that updates both. Without a `total`, the bar shows only activity. */
export function progressBar() {
  const text = h("p");
  const bar = h("progress", { "aria-label": "Progress" });
  function show(label, done, total) {
    text.textContent = label;
    if (total) bar.value = done / total;
    else bar.removeAttribute("value");
  }
  return { element: h("div.progress", {}, text, bar), show };
}
