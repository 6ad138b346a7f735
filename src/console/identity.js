// Signing in and out, and the button that shows who is signed in.

import { Refusal, ask, serverStatus } from "./api.js";
import { dropCredentials, isSignedIn, onCredentialsChange, storeCredentials, userName } from "./credentials.js";
import { dialog, field } from "./dialog.js";
import { h } from "./dom.js";
import { notify } from "./notice.js";

const button = document.getElementById("identity");
let isVerifying = false;

function show() {
  const user = userName();
  button.querySelector("span").textContent = user ?? "Sign in";
  button.title = user ? `Signed in as ${user}. Sign out` : "Sign in to make changes";
  button.setAttribute("aria-label", button.title);
  button.classList.toggle("known", Boolean(user));
}

/** Ends a sign-in that the server no longer accepts. The pages that need none would not notice. */
export async function verifySignIn() {
  if (isVerifying || !isSignedIn()) return;
  isVerifying = true;
  // The page's own request reports any other failure.
  await ask("identity").catch(() => {});
  isVerifying = false;
}

const base64 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));

/** Says which server this is, and where its token is. */
function tokenHint() {
  const hint = h("p.token", {}, "Each server has its own token, in the file ", h("code", {}, "token"), " of its data directory.");
  serverStatus().then(
    ({ id, host, token_file }) => hint.replaceChildren(`Each server has its own token. This is ${id ? `server ${id}` : "the server"} on ${host}, whose token is in `, h("code", {}, token_file)),
    // The general hint stays.
    () => {},
  );
  return hint;
}

export function signIn() {
  const user = h("input.field", { name: "username", autocomplete: "username", autocapitalize: "none", spellcheck: "false" });
  const password = h("input.field", { name: "password", type: "password", autocomplete: "current-password", required: true });
  return dialog({
    title: "Sign in",
    body: [
      tokenHint(),
      field("User", user, "Leave this empty to use the token."),
      field("Password or token", password),
      h("p.quiet", {}, "With a password, sign in as the super user, or as a digest user with all permissions in the ACL of /."),
    ],
    action: "Sign in",
    async act(signal) {
      // The browser would not send such a header.
      if (!user.value && /[^ -~]/.test(password.value.trim())) throw new Refusal("This is not a token. To sign in with a password, enter the user too.");
      const shown = user.value ? `Basic ${base64(`${user.value}:${password.value}`)}` : `Bearer ${password.value.trim()}`;
      const identity = await ask("identity", { authorization: shown, signal });
      storeCredentials(shown, identity.user);
    },
  });
}

/** Opens a dialog whose action needs the sign-in, and which offers to renew it. */
export const operatorDialog = (options) => dialog({ ...options, signIn });

onCredentialsChange((cause) => {
  show();
  notify(cause === "refusal" ? "Your sign-in has ended. A server issues a new token when it restarts." : "");
});
button.addEventListener("click", (event) => {
  // A double click would sign out, and then ask to sign in.
  if (event.detail > 1) return;
  if (isSignedIn()) dropCredentials("sign-out");
  else signIn();
});
show();
