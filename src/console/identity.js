// Who has signed in. What was typed stays in this tab of the browser, ends with it, and goes along with every question.

import { ask, h, reopen } from "./app.js";
import { dialog, field } from "./dialog.js";

const button = document.getElementById("identity");

/** The header that shows who asks; undefined: nobody in particular. */
export const authorization = () => sessionStorage.authorization;
export const isSignedIn = () => Boolean(authorization());

function show() {
  const { user } = sessionStorage;
  button.querySelector("span").textContent = user ?? "Sign in";
  button.title = user ? `Signed in as ${user}. Sign out` : "Sign in to make changes";
  button.setAttribute("aria-label", button.title);
  button.classList.toggle("known", Boolean(user));
}

/** Also when the server does not know somebody any more. */
export function signOut() {
  sessionStorage.removeItem("authorization");
  sessionStorage.removeItem("user");
  show();
}

const base64 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));

export function signIn() {
  const user = h("input.field", { name: "username", autocomplete: "username", autocapitalize: "none", spellcheck: "false" });
  const password = h("input.field", { name: "password", type: "password", autocomplete: "current-password", required: true });
  dialog({
    title: "Sign in",
    body: [
      field("User", user, "Leave this empty to use the token in the data directory."),
      field("Password or token", password),
      h("p.quiet", {}, "Sign in as the super user, or as a digest user with all permissions in the ACL of /."),
    ],
    action: "Sign in",
    async act() {
      const shown = user.value ? `Basic ${base64(`${user.value}:${password.value}`)}` : `Bearer ${password.value.trim()}`;
      const identity = await ask("identity", { authorization: shown });
      sessionStorage.authorization = shown;
      sessionStorage.user = identity.user;
      show();
      reopen();
    },
  });
}

button.addEventListener("click", () => {
  if (!isSignedIn()) return signIn();
  signOut();
  reopen();
});
show();
