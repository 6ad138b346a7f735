// The dialog that deletes a node with its subtree. Any change in the subtree since the dialog opened is a conflict.

import { Refusal, ask, question } from "./api.js";
import { aclDifference, currentAcl, currentData, dataDifference, readNode } from "./changes.js";
import { unlessChanged } from "./conflict.js";
import { field } from "./dialog.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { operatorDialog } from "./identity.js";
import { link, parentOf } from "./node.js";

/** More descendants than this are never deleted unless the node's name was typed. */
const FEW = 10;
const ANY_NUMBER = 2 ** 31 - 1;

const isLarge = (node) => node.nodes_below > FEW;
const descendants = ({ nodes_below }) => `${count(nodes_below)} ${nodes_below === 1 ? "descendant" : "descendants"}`;
const label = ({ nodes_below }) => (nodes_below ? `Delete ${count(nodes_below + 1)} nodes` : "Delete node");

/** Adds the fingerprints of a node's subtree, and the number of descendants that belongs to them. */
async function withSubtree(node) {
  return node.nodes_below ? { ...node, ...(await ask(question("size", { path: node.path, contents: true }))) } : node;
}

function preconditions(seen, isBusy) {
  const { nodes_below, content_fingerprint, zxids, stat } = seen;
  if (isBusy) return { czxid: zxids.czxid, below: true, nodes_max: isLarge(seen) ? ANY_NUMBER : FEW + 1 };
  const subtree = nodes_below ? { below: true, nodes_max: nodes_below + 1, content_fingerprint } : {};
  return { czxid: zxids.czxid, mzxid: zxids.mzxid, aversion: stat.aversion, ...subtree };
}

function difference(seen, now, isBusy) {
  const { path } = now;
  if (isBusy) return isLarge(now) && !isLarge(seen) && `${path} now has ${descendants(now)}.`;
  const own = [dataDifference(seen, now), aclDifference(seen, now)].filter(Boolean);
  if (!seen.nodes_below && !now.nodes_below) return own.join(" ");
  if (seen.fingerprint !== now.fingerprint) return [...own, `Nodes below ${path} have been created or deleted.`].join(" ");
  // The fingerprint covers the node itself too, so it cannot tell.
  if (own.length) return [...own, "Nodes below it may have changed too."].join(" ");
  return seen.content_fingerprint !== now.content_fingerprint && `The data or the ACL of a node below ${path} has changed.`;
}

export function remove(node) {
  const { path } = node;
  const name = path.slice(path.lastIndexOf("/") + 1);
  const consequence = h("p", {}, "Counting the descendants …");
  const typed = h("input.field.mono", { spellcheck: "false", autocapitalize: "none", autocomplete: "off" });
  const confirmation = Object.assign(field(`Type ${name} to confirm`, typed), { hidden: !isLarge(node) });
  /** The subtree as the dialog first showed it. */
  let first = null;

  function showConsequence(seen) {
    consequence.textContent = `${seen.nodes_below ? `${descendants(seen)} will also be deleted. ` : ""}This cannot be undone.`;
    confirmation.hidden &&= !isLarge(seen);
  }

  const change = {
    async write(seen, isBusy) {
      if (isLarge(seen) && typed.value !== name) throw new Refusal(`Type ${name} exactly to confirm.`);
      await ask(question("node", { path, ...preconditions(seen, isBusy) }), { method: "DELETE" });
      location.hash = link(parentOf(path));
    },
    async read() {
      const [now, children] = await Promise.all([readNode(path).then(withSubtree), ask(question("children", { path, limit: FEW }))]);
      return { ...now, children };
    },
    difference,
    busyWarning: `${path} keeps changing, so another attempt deletes whatever it holds then.`,
    show(now) {
      showConsequence(now);
      const { names, more } = now.children;
      const list = h("pre", { tabindex: 0 }, [...names, ...(more ? ["…"] : [])].join("\n"));
      const hasOtherAcl = JSON.stringify(now.acl) !== JSON.stringify(node.acl);
      return [...currentData(now), ...(hasOtherAcl ? currentAcl(node, now) : []), ...(names.length ? [h("h3", {}, "Current children"), list] : [])];
    },
    retryLabel: (now) => `${label(now)} anyway`,
  };

  operatorDialog({
    title: `Delete ${path}?`,
    body: [consequence, confirmation],
    action: label(node),
    isDanger: true,
    async prepare() {
      first = await withSubtree(node);
      showConsequence(first);
      return label(first);
    },
    act: () => unlessChanged(first, change)(),
  });
}
