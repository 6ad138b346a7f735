// Questions that stand in front of the page: some fields, and a button that does something. What goes wrong is said there, and
// nothing that was typed is lost.

import { Refusal, explain, h } from "./app.js";
import { isSignedIn, signIn } from "./identity.js";

let count = 0;

/** A field with its name above and perhaps a word on it below. */
export function field(name, input, hint = null) {
  input.id ||= `field-${++count}`;
  return h("div.labelled", {}, h("label", { for: input.id }, name), input, hint ? h("small", {}, hint) : null);
}

/**
 * Opens a dialog. `act` does what the button says, and the dialog closes when it has. Its refusal may have `details` to show, and a
 * `retry` with the `label` and the `act` of another button. With `keepsInput`, Escape does not discard an edit.
 */
export function dialog({ title, body, action, act, isDanger = false, keepsInput = false, isSignIn = false }) {
  const problem = h("p.problem", { role: "alert", tabindex: -1, hidden: true });
  const details = h("section.other", { hidden: true });
  const kept = h("p.warning", { role: "status", hidden: true }, "Your input is not saved. Choose Cancel to discard it.");
  const submit = h(`button.button${isDanger ? ".danger" : ""}`, { type: "submit" }, action);
  const cancel = h("button.button.plain", { type: "button", click: close }, "Cancel");
  const again = h("button.button.danger", { type: "button", hidden: true });
  const signInAgain = h("button.button.plain", { type: "button", click: renewSignIn, hidden: true }, "Sign in again");
  const heading = h("h2", { id: `field-${++count}` }, title);
  let hasEdit = false;
  const form = h("form", { submit: (event) => { event.preventDefault(); run(act); }, input: () => { hasEdit = keepsInput; } },
    heading, body, problem, details, kept, h("footer", {}, cancel, signInAgain, again, submit));
  const box = h("dialog", { "aria-labelledby": heading.id, cancel: onEscape, close: onClosed }, form);

  function close() {
    hasEdit = false;
    box.close();
  }

  function onEscape(event) {
    // A file field fires this event too.
    if (!hasEdit || event.target !== box) return;
    event.preventDefault();
    kept.hidden = false;
  }

  /** A browser lets a page prevent only the first of several Escapes. */
  function onClosed() {
    if (hasEdit) box.showModal();
    else box.remove();
  }

  function renewSignIn() {
    signIn().addEventListener("close", () => {
      if (!isSignedIn()) return;
      problem.hidden = signInAgain.hidden = true;
      submit.focus();
    });
  }

  function showFailure(error) {
    const needsSignIn = error.status === 401 && !isSignIn;
    const mayBeApplied = !(error instanceof Refusal) && !isSignIn;
    problem.textContent = needsSignIn ? `Your sign-in has ended. Sign in again, and then choose “${action}”.` : explain(error);
    if (mayBeApplied) problem.append(" Check whether the change was applied before you retry.");
    problem.hidden = false;
    signInAgain.hidden = !needsSignIn;
    details.replaceChildren(...(error.details ?? []));
    details.hidden = !error.details;
    again.textContent = error.retry?.label ?? "";
    again.onclick = () => run(error.retry.act);
    again.hidden = !error.retry;
    submit.hidden = Boolean(error.retry);
    // A disabled button has lost the focus. It must not go to the retry, where a repeated Enter would overwrite unseen.
    if (error.retry || !form.contains(document.activeElement) || document.activeElement === submit) problem.focus();
  }

  async function run(what) {
    problem.hidden = kept.hidden = true;
    submit.disabled = again.disabled = true;
    try {
      await what();
      close();
    } catch (error) {
      showFailure(error);
    } finally {
      submit.disabled = again.disabled = false;
    }
  }

  document.body.append(box);
  box.showModal();
  return box;
}
