// Applies a change only to the node that the user has seen. After a conflict, the dialog shows the node as it is now, and a retry is
// tied to that state in turn. A node that keeps changing could then never be changed, so the dialog says so and lifts the tie.

import { Refusal } from "./api.js";

/** A node is busy after this many conflicts, or if it changes again within the pause after one. */
const CONFLICTS_MAX = 2;
const PAUSE_MS = 400;

/**
 * Returns the action of a dialog that changes `node`. `change` has:
 *
 * - `write(seen, isBusy)`, which sends the change with its preconditions.
 * - `read()`, which fetches the node's current state.
 * - `difference(seen, now, isBusy)`, which returns a sentence about a conflict, if there is one.
 * - `show(now)` and `retryLabel(now)`, which present the other state.
 * - `busyWarning`, which says what a retry does to a busy node. Without it, no node counts as busy.
 */
export function unlessChanged(node, change) {
  async function attempt(seen, conflicts) {
    const isBusy = Boolean(change.busyWarning) && conflicts >= CONFLICTS_MAX;
    try {
      await change.write(seen, isBusy);
    } catch (error) {
      if (error.status !== 409) throw error;
      const now = await readAfter(error);
      if (now.zxids.czxid !== seen.zxids.czxid) throw conflict(`${node.path} has been deleted and created again.`, now, 0);
      const difference = change.difference(seen, now, isBusy);
      // A quota or an existing name is no conflict with what the user has seen.
      if (!difference) throw error;
      if (change.busyWarning && (conflicts + 1 >= CONFLICTS_MAX || (await changesAgain(now, error)))) {
        throw conflict(difference, now, CONFLICTS_MAX, change.busyWarning);
      }
      throw conflict(difference, now, conflicts + 1);
    }
  }

  async function changesAgain(now, refusal) {
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    return Boolean(change.difference(now, await readAfter(refusal), false));
  }

  /** The write is known to have failed, so a failed read must not suggest otherwise. */
  async function readAfter(refusal) {
    try {
      return await change.read();
    } catch (error) {
      throw error instanceof Refusal ? new Refusal(`${refusal.message} ${error.message}`, error.status) : refusal;
    }
  }

  function conflict(what, now, conflicts, warning = "") {
    return Object.assign(new Refusal(`${what} Your change was not applied. ${warning}`, 409), {
      details: change.show(now),
      retry: { label: change.retryLabel(now), act: () => attempt(now, conflicts) },
    });
  }

  return () => attempt(node, 0);
}
