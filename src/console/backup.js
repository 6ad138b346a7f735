// The whole ensemble as one file, and back. The file is a snapshot as ZooKeeper writes it, so that its servers can start from it, too.

import { Refusal, bytes, call, clock, h, notify } from "./app.js";
import { dialog, field } from "./dialog.js";
import { isSignedIn, signIn } from "./identity.js";

const PATIENCE_MS = 60 * 60 * 1000;
const WORD = "replace";

/** The URL of an AdminServer command, whose prefix is configurable. */
const command = async (name) => `.${(await (await call("statusz")).json()).command_url}/${name}`;

async function save(button, problem) {
  problem.textContent = "";
  button.disabled = true;
  try {
    const answer = await call(await command("snapshot"), { patience_ms: PATIENCE_MS });
    const zxid = BigInt(answer.headers.get("last_zxid") ?? 0).toString(16);
    const file = URL.createObjectURL(await answer.blob());
    h("a", { href: file, download: `snapshot.${zxid}` }).click();
    setTimeout(() => URL.revokeObjectURL(file), PATIENCE_MS);
  } catch (error) {
    problem.textContent = error instanceof Refusal ? error.message : "The download was interrupted. Try again.";
  } finally {
    button.disabled = false;
  }
}

function restore(done) {
  const file = h("input.field", { type: "file", required: true });
  const size = h("small");
  file.addEventListener("change", () => { size.textContent = file.files.length ? bytes(file.files[0].size) : ""; });
  const typed = h("input.field.mono", { required: true, spellcheck: "false", autocapitalize: "none", autocomplete: "off" });
  dialog({
    title: "Restore a backup",
    body: [
      h("p", {}, "This replaces all data on every server with the contents of this file. All sessions are closed, and writes made since the backup are lost."),
      h("div.labelled", {}, field("Snapshot", file), size),
      field(`Type ${WORD} to confirm`, typed),
    ],
    action: "Replace everything",
    isDanger: true,
    async act() {
      if (typed.value !== WORD) throw new Refusal(`Type ${WORD} exactly to confirm.`);
      await call(await command("restore"), { method: "POST", body: file.files[0], patience_ms: PATIENCE_MS });
      done.textContent = `Restored ${file.files[0].name} at ${clock(Date.now())}. All sessions were closed.`;
      // The card is at the end of the page, and may be out of view.
      notify(done.textContent);
    },
  });
}

export function backup() {
  const problem = h("p.warning", { role: "status" });
  const done = h("p.done", { role: "status" });
  const take = h("button.button.plain", { type: "button", click: () => save(take, problem) }, "Download a backup");
  const actions = h("div.actions", {}, take, h("button.button.plain", { type: "button", click: () => restore(done) }, "Restore …"));
  const invitation = h("button.link", { type: "button", click: signIn }, "Sign in to download or restore a backup");
  const about = h("div", {}, h("h2", {}, "Backup"), h("p.quiet", {}, "A snapshot of the current tree, in one file."), problem, done);
  const refresh = () => {
    actions.hidden = !isSignedIn();
    invitation.hidden = isSignedIn();
  };
  refresh();
  return { element: h("section.card.backup", {}, about, actions, invitation), refresh };
}
