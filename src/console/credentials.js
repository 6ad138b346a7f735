// The credentials of the signed-in operator. They stay in this tab of the browser, and end with it.

const listeners = [];

/** Returns the value of the Authorization header, or undefined. */
export const authorization = () => sessionStorage.authorization;
export const isSignedIn = () => Boolean(authorization());
export const userName = () => sessionStorage.user;

/** The listener gets the cause: "sign-in", "sign-out", or "refusal" if the server no longer accepts the credentials. */
export function onCredentialsChange(listener) {
  listeners.push(listener);
}

export function storeCredentials(header, user) {
  sessionStorage.authorization = header;
  sessionStorage.user = user;
  for (const listener of listeners) listener("sign-in");
}

export function dropCredentials(cause) {
  sessionStorage.removeItem("authorization");
  sessionStorage.removeItem("user");
  for (const listener of listeners) listener(cause);
}
