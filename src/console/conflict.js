// Applies a change only to the node that the user has seen. After a conflict, the dialog shows the node as it is now, and a retry is
// tied to that state in turn.

import { Refusal } from "./app.js";

/** After this many conflicts on the data of one node, a retry accepts any data. A busy node could otherwise never be changed. */
const DATA_CONFLICTS_MAX = 2;

/**
 * Returns the action of a dialog that changes `node`. `change` has:
 *
 * - `write(seen, expected)`, which sends the change. `expected` has the zxids to send with it.
 * - `read()`, which fetches the node's current state.
 * - `needsSameData`, if other data is a conflict.
 * - `difference(seen, now)`, which returns a sentence about any other conflict.
 * - `show(now)` and `retryLabel(now)`, which present the other state.
 */
export function unlessChanged(node, change) {
  async function attempt(seen, dataConflicts) {
    const { czxid, mzxid } = seen.zxids;
    const checksData = change.needsSameData && dataConflicts < DATA_CONFLICTS_MAX;
    try {
      await change.write(seen, checksData ? { czxid, mzxid } : { czxid });
    } catch (error) {
      if (error.status !== 409) throw error;
      const now = await readAfter(error);
      if (now.zxids.czxid !== czxid) throw conflict(`${node.path} has been deleted and created again.`, now, 0);
      const difference = change.difference?.(seen, now);
      if (difference) throw conflict(difference, now, dataConflicts);
      // A quota or an existing name is no conflict with what the user has seen.
      if (!checksData || now.zxids.mzxid === mzxid) throw error;
      const isBusy = dataConflicts + 1 === DATA_CONFLICTS_MAX;
      const what = isBusy ? "keeps changing, so another attempt applies to whatever it is then" : "has changed";
      throw conflict(`The data of ${node.path} ${what}.`, now, dataConflicts + 1);
    }
  }

  /** The write is known to have failed, so a failed read must not suggest otherwise. */
  async function readAfter(refusal) {
    try {
      return await change.read();
    } catch (error) {
      throw error instanceof Refusal ? new Refusal(`${refusal.message} ${error.message}`, error.status) : refusal;
    }
  }

  function conflict(what, now, dataConflicts) {
    return Object.assign(new Refusal(`${what} Your change was not applied.`, 409), {
      details: change.show(now),
      retry: { label: change.retryLabel(now), act: () => attempt(now, dataConflicts) },
    });
  }

  return () => attempt(node, 0);
}
