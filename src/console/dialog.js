// Questions that stand in front of the page: some fields, and a button that does something. What goes wrong is said there, and
// nothing that was typed is lost.

import { Refusal, h } from "./app.js";

let count = 0;

/** A field with its name above and perhaps a word on it below. */
export function field(name, input, hint = null) {
  input.id ||= `field-${++count}`;
  return h("div.labelled", {}, h("label", { for: input.id }, name), input, hint ? h("small", {}, hint) : null);
}

/**
 * Opens a dialog. `act` does what the button says, and the dialog closes when it has. `retry` may give another button after a
 * refusal: its text and what it does.
 */
export function dialog({ title, body, action, act, isDanger = false, retry = () => null }) {
  const problem = h("p.problem", { role: "alert", hidden: true });
  const submit = h(`button.button${isDanger ? ".danger" : ""}`, { type: "submit" }, action);
  const cancel = h("button.button.plain", { type: "button", click: () => box.close() }, "Cancel");
  const again = h("button.button.danger", { type: "button", hidden: true });
  const heading = h("h2", { id: `field-${++count}` }, title);
  const form = h("form", { submit: (event) => { event.preventDefault(); run(act); } },
    heading, body, problem, h("footer", {}, cancel, again, submit));
  const box = h("dialog", { "aria-labelledby": heading.id, close: () => box.remove() }, form);

  async function run(what) {
    problem.hidden = again.hidden = true;
    submit.disabled = true;
    try {
      await what();
      box.close();
    } catch (error) {
      problem.textContent = error instanceof Refusal ? error.message : "The server is not responding. Check whether the change was applied before you retry.";
      problem.hidden = false;
      const [text, other] = (error instanceof Refusal && retry(error)) || [];
      again.hidden = !text;
      again.textContent = text ?? "";
      again.onclick = () => run(other);
    } finally {
      submit.disabled = false;
    }
  }

  document.body.append(box);
  box.showModal();
  return box;
}
