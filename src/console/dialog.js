// A modal dialog: some fields, and a button that does something. What goes wrong is said there, and nothing that was typed is lost.
//
// Two rules hold for every dialog. It does not close while its request may still take effect. And a button that has just appeared
// ignores input, which was aimed at what was there before.

import { Refusal, explain } from "./api.js";
import { isSignedIn } from "./credentials.js";
import { h } from "./dom.js";
import { notify } from "./notice.js";

/** How long a new button is disabled. It is longer than a double click, and than the time to notice a change. */
const SETTLE_MS = 700;
/** An action that has not stopped within this time after Cancel is past stopping. */
const CANCEL_MS = 300;
const UNSAVED = "Your input is not saved. Choose Cancel to discard it.";
const TOO_LATE = "It is too late to cancel: the request has been sent.";

let count = 0;

/** A field with its name above and perhaps a word on it below. */
export function field(name, input, hint = null) {
  input.id ||= `field-${++count}`;
  return h("div.labelled", {}, h("label", { for: input.id }, name), input, hint ? h("small", {}, hint) : null);
}

function say(element, text) {
  Object.assign(element, { textContent: text, hidden: !text });
}

/**
 * Opens a dialog, and returns its element. Besides `title`, `body` and the label `action`, it takes:
 *
 * - `act(signal)`, which does what the button says. Cancel aborts the signal. An action passes it only to requests that change nothing
 *   if they are aborted. Its refusal may have `details` to show, and a `retry` with the `label` and the `act` of another button.
 * - `prepare()`, which fetches what the user must see first, and returns the final label.
 * - `keepsInput`, with which Escape does not discard an edit.
 * - `signIn`, which opens the dialog to sign in again. A dialog without it changes nothing on the server.
 */
export function dialog({ title, body, action, act, prepare, isDanger = false, keepsInput = false, signIn }) {
  const heading = h("h2", { id: `field-${++count}` }, title);
  const fields = h("fieldset", {}, body);
  const problem = h("p.problem", { role: "alert", tabindex: -1, hidden: true });
  const details = h("section.other", { hidden: true });
  const warning = h("p.warning", { role: "status", hidden: true });
  const submit = h(`button.button${isDanger ? ".danger" : ""}`, { type: "submit" }, action);
  const cancel = h("button.button.plain", { type: "button", click: () => (running ? requestCancel() : close()) }, "Cancel");
  const again = h("button.button.danger", { type: "button", click: () => run(retry.act) });
  const signInAgain = h("button.button.plain", { type: "button", click: renewSignIn, hidden: true }, "Sign in again");
  const footer = h("footer", {}, cancel, signInAgain, again, submit);
  const form = h("form", { submit: onSubmit, input: onInput }, heading, fields, problem, details, warning, footer);
  const box = h("dialog", { "aria-labelledby": heading.id, cancel: onEscape, close: onClosed, pointerdown: onPointerDown }, form);
  let isPrepared = !prepare;
  let hasEdit = false;
  /** The controller of the action in progress. */
  let running = null;
  /** Replaces the action after a conflict. */
  let retry = null;
  let settleTimer = 0;
  /** Where the pointer was last pressed. */
  let pointer = null;

  function updateControls() {
    const isLocked = Boolean(running || settleTimer || !isPrepared);
    // What is typed during a request would be lost when the dialog closes.
    fields.disabled = Boolean(running);
    submit.hidden = Boolean(retry);
    submit.disabled = isLocked || submit.hidden;
    say(again, retry?.label ?? "");
    again.disabled = isLocked;
  }

  function settle() {
    clearTimeout(settleTimer);
    settleTimer = setTimeout(endSettling, SETTLE_MS);
    updateControls();
  }

  function endSettling() {
    clearTimeout(settleTimer);
    settleTimer = 0;
    updateControls();
  }

  /** On a slow link people click again after seconds, which no delay covers. So no other button may come to lie under the pointer. */
  function avoidPointer() {
    if (isOtherButtonUnderPointer()) footer.classList.toggle("shifted");
    // A dialog that is scrolled to its end keeps the buttons in place when it shrinks.
    if (isOtherButtonUnderPointer()) box.scrollBy(0, -footer.offsetHeight);
  }

  function isOtherButtonUnderPointer() {
    const under = pointer && document.elementFromPoint(pointer.x, pointer.y);
    return under?.parentElement === footer && under !== submit;
  }

  function onPointerDown(event) {
    pointer = { x: event.clientX, y: event.clientY };
    // However long a series of clicks lasts, it confirms no retry.
    if (settleTimer && event.target === again) settle();
  }

  function onInput() {
    hasEdit = keepsInput;
    // Whoever types here has seen the dialog, but perhaps not its conflict.
    if (!retry) endSettling();
  }

  function onSubmit(event) {
    event.preventDefault();
    run(act);
  }

  function close() {
    hasEdit = false;
    box.close();
  }

  function requestCancel() {
    const own = running;
    own.abort();
    setTimeout(() => running === own && say(warning, TOO_LATE), CANCEL_MS);
  }

  function onEscape(event) {
    // A file field fires this event too.
    if (event.target !== box || !(running || hasEdit)) return;
    event.preventDefault();
    if (running) requestCancel();
    else say(warning, UNSAVED);
  }

  /** The dialog belongs to the page that was left. */
  function onNavigation() {
    if (!running && !hasEdit) close();
  }

  function onClosed() {
    // A browser lets a page prevent only the first of several Escapes.
    if (running || hasEdit) return box.showModal();
    removeEventListener("hashchange", onNavigation);
    box.remove();
  }

  function renewSignIn() {
    signIn().addEventListener("close", () => {
      settle();
      if (!isSignedIn()) return;
      problem.hidden = signInAgain.hidden = true;
      if (!isPrepared) load();
    });
  }

  function showFailure(error) {
    const needsSignIn = Boolean(signIn) && error.status === 401;
    const mayBeApplied = Boolean(signIn) && isPrepared && !(error instanceof Refusal);
    say(problem, needsSignIn ? `Your sign-in has ended. Sign in again, and then choose “${retry?.label ?? submit.textContent}”.` : explain(error));
    if (mayBeApplied) problem.append(" Check whether the change was applied before you retry.");
    say(warning, "");
    signInAgain.hidden = !needsSignIn;
    if (error.retry) {
      retry = error.retry;
      details.replaceChildren(...error.details);
      details.hidden = false;
      settle();
    }
    updateControls();
    // The focus must not go to the retry, where a second Enter would confirm what has not been read.
    problem.focus();
    avoidPointer();
  }

  async function run(what) {
    const focused = document.activeElement;
    running = new AbortController();
    const { signal } = running;
    problem.hidden = warning.hidden = true;
    updateControls();
    const failure = await what(signal).then(() => null, (error) => error);
    running = null;
    if (failure && failure.name !== "AbortError") {
      showFailure(failure);
      if (!retry && fields.contains(focused)) focused.focus();
      return;
    }
    if (!failure && signal.aborted) notify("It was too late to cancel. The change has been applied.");
    close();
  }

  async function load() {
    try {
      submit.textContent = await prepare();
      isPrepared = true;
      settle();
    } catch (error) {
      showFailure(error);
    }
  }

  addEventListener("hashchange", onNavigation);
  settle();
  document.body.append(box);
  box.showModal();
  if (prepare) load();
  return box;
}
