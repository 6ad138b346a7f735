// Downloads a backup. The download outlasts the page that began it, so its progress and its outcome are shown on every page.

import { Refusal, call, commandUrl } from "./api.js";
import { h, progressBar } from "./dom.js";
import { bytes } from "./format.js";
import { notify } from "./notice.js";

/** How long the browser may take to save the file. */
const SAVE_MS = 60 * 60 * 1000;

const panel = document.getElementById("download");

/** Returns the snapshot once all of it has arrived, and its name. */
async function fetchSnapshot(signal, progress) {
  const response = await call(await commandUrl("snapshot", { signal }), { signal });
  const total = Number(response.headers.get("snapshot_size"));
  const zxid = BigInt(response.headers.get("last_zxid") ?? 0).toString(16);
  let received = 0;
  const counter = new TransformStream({
    transform(chunk, output) {
      received += chunk.length;
      progress.show(`Downloading the backup: ${bytes(received)} of ${bytes(total)}`, received, total);
      output.enqueue(chunk);
    },
  });
  const blob = await new Response(response.body.pipeThrough(counter)).blob();
  // A proxy may end a broken response as if it were whole.
  if (blob.size < total) throw new Error("the snapshot is incomplete");
  return { blob, name: `snapshot.${zxid}` };
}

export async function downloadBackup() {
  // One is in progress.
  if (!panel.hidden) return;
  const controller = new AbortController();
  const progress = progressBar();
  progress.show("Preparing the backup …");
  panel.replaceChildren(progress.element, h("button.button.plain.small", { type: "button", click: () => controller.abort() }, "Cancel"));
  panel.hidden = false;
  notify("");
  try {
    const { blob, name } = await fetchSnapshot(controller.signal, progress);
    const url = URL.createObjectURL(blob);
    h("a", { href: url, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(url), SAVE_MS);
    notify(`Downloaded ${name}, ${bytes(blob.size)}.`);
  } catch (error) {
    const reason = error instanceof Refusal ? error.message : "The connection was lost.";
    notify(controller.signal.aborted ? "The download was cancelled." : `The download of the backup failed, and no file was saved. ${reason}`);
  } finally {
    panel.hidden = true;
  }
}
