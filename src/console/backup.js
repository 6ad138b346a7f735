// The whole ensemble as one file, and back. The file is a snapshot as ZooKeeper writes it, so that its servers can start from it, too.

import { Refusal, commandUrl } from "./api.js";
import { isSignedIn } from "./credentials.js";
import { field } from "./dialog.js";
import { h, progressBar } from "./dom.js";
import { downloadBackup } from "./download.js";
import { bytes, clock } from "./format.js";
import { operatorDialog, signIn } from "./identity.js";
import { notify } from "./notice.js";
import { upload } from "./upload.js";

const WORD = "replace";

function restore(done) {
  const file = h("input.field", { type: "file", required: true });
  const size = h("small");
  file.addEventListener("change", () => { size.textContent = file.files.length ? bytes(file.files[0].size) : ""; });
  const typed = h("input.field.mono", { required: true, spellcheck: "false", autocapitalize: "none", autocomplete: "off" });
  const progress = progressBar();
  progress.element.hidden = true;

  async function send(snapshot, signal) {
    const onProgress = (sent) => {
      if (sent < snapshot.size) progress.show(`Uploading: ${bytes(sent)} of ${bytes(snapshot.size)}`, sent, snapshot.size);
      else progress.show("The file has been sent. Waiting for the servers to replace the data …");
    };
    progress.show("Starting the upload …");
    progress.element.hidden = false;
    try {
      await upload(await commandUrl("restore", { signal }), snapshot, { signal, onProgress });
    } catch (error) {
      if (error.name === "AbortError") notify("The restore was cancelled. Nothing was changed.");
      throw error;
    } finally {
      progress.element.hidden = true;
    }
  }

  operatorDialog({
    title: "Restore a backup",
    body: [
      h("p", {}, "This replaces all data on every server with the contents of this file. All sessions are closed, and writes made since the backup are lost."),
      h("div.labelled", {}, field("Snapshot", file), size),
      field(`Type ${WORD} to confirm`, typed),
      progress.element,
    ],
    action: "Replace everything",
    isDanger: true,
    async act(signal) {
      if (typed.value !== WORD) throw new Refusal(`Type ${WORD} exactly to confirm.`);
      await send(file.files[0], signal);
      done.textContent = `Restored ${file.files[0].name} at ${clock(Date.now())}. All sessions were closed.`;
      // The card is at the end of the page, and may be out of view.
      notify(done.textContent);
    },
  });
}

export function backup() {
  const done = h("p.done", { role: "status" });
  const take = h("button.button.plain", { type: "button", click: downloadBackup }, "Download a backup");
  const actions = h("div.actions", {}, take, h("button.button.plain", { type: "button", click: () => restore(done) }, "Restore …"));
  const invitation = h("button.link", { type: "button", click: signIn }, "Sign in to download or restore a backup");
  const about = h("div", {}, h("h2", {}, "Backup"), h("p.quiet", {}, "A snapshot of the current tree, in one file."), done);
  const refresh = () => {
    actions.hidden = !isSignedIn();
    invitation.hidden = isSignedIn();
  };
  refresh();
  return { element: h("section.card.backup", {}, about, actions, invitation), refresh };
}
