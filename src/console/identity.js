// Who has signed in. What was typed stays in this tab of the browser, ends with it, and goes along with every question.

import { Refusal, ask, h, notify, rebuild, reopen } from "./app.js";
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

function signOut() {
  sessionStorage.removeItem("authorization");
  sessionStorage.removeItem("user");
  show();
  // The page may show names and values that only this user may read.
  rebuild();
}

/** Signs out because the server no longer accepts the credentials. */
export function onSignInEnded() {
  signOut();
  notify("Your sign-in has ended. A server issues a new token when it restarts.");
}

const base64 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));

export function signIn() {
  const user = h("input.field", { name: "username", autocomplete: "username", autocapitalize: "none", spellcheck: "false" });
  const password = h("input.field", { name: "password", type: "password", autocomplete: "current-password", required: true });
  return dialog({
    title: "Sign in",
    body: [
      field("User", user, "Leave this empty to use the token in the data directory."),
      field("Password or token", password),
      h("p.quiet", {}, "Sign in as the super user, or as a digest user with all permissions in the ACL of /."),
    ],
    action: "Sign in",
    isSignIn: true,
    async act() {
      // The browser would not send such a header.
      if (!user.value && /[^ -~]/.test(password.value.trim())) throw new Refusal("This is not a token. To sign in with a password, enter the user too.");
      const shown = user.value ? `Basic ${base64(`${user.value}:${password.value}`)}` : `Bearer ${password.value.trim()}`;
      const identity = await ask("identity", { authorization: shown });
      sessionStorage.authorization = shown;
      sessionStorage.user = identity.user;
      show();
      notify("");
      reopen();
    },
  });
}

button.addEventListener("click", () => {
  if (!isSignedIn()) return signIn();
  signOut();
});
show();
