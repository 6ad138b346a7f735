// Updates the page in place. Elements that remain keep their identity, so a refresh does not lose a click, a selection or a scroll position.

/** Makes the children of `parent` equal to `wanted`. Children are matched by id, or else by order and tag. */
export function patchChildren(parent, wanted) {
  const unused = new Set(parent.childNodes);
  const matches = (old, node) => old.nodeName === node.nodeName && old.id === node.id;
  const children = wanted.map((node) => {
    for (const old of unused) {
      if (!matches(old, node)) continue;
      unused.delete(old);
      patch(old, node);
      return old;
    }
    return node;
  });
  for (const old of unused) old.remove();
  let next = parent.firstChild;
  for (const child of children) {
    if (child === next) next = next.nextSibling;
    else parent.insertBefore(child, next);
  }
}

function patch(old, node) {
  if (!(node instanceof Element)) {
    if (old.data !== node.data) old.data = node.data;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!node.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of node.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  old.onclick = node.onclick;
  patchChildren(old, [...node.childNodes]);
}
