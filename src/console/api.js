// Requests to the server, with the operator's credentials.

import { authorization, dropCredentials } from "./credentials.js";

const NOT_RESPONDING = "The server is not responding.";
let lastResponseMs = 0;

/** The server, or the console itself, declines to do something. Nothing has changed, unless the message says otherwise. */
export class Refusal extends Error {
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/** Returns the sentence for a failed request. */
export const explain = (error) => (error instanceof Refusal ? error.message : NOT_RESPONDING);

/** Returns the time since the last response to any request. */
export const silenceMs = () => performance.now() - lastResponseMs;

/** Returns a route with its query. */
export function question(name, query) {
  return `${name}?${Object.entries(query).map(([key, value]) => `${key}=${encodeURIComponent(value)}`).join("&")}`;
}

/** Returns the error for a response with an error status. `sent` is the Authorization header of its request. */
export function refusalOf({ status, statusText }, body, sent) {
  // A late refusal of earlier credentials, or a failed attempt to sign in, must not end the current sign-in.
  if (status === 401 && sent && sent === authorization()) dropCredentials("refusal");
  let why = body.trim();
  try {
    why = JSON.parse(body).error;
  } catch {
    // It is a line of text.
  }
  return new Refusal(why || statusText, status);
}

/** Sends a request, and returns the response if it has succeeded. */
export async function call(url, { method = "GET", body, authorization: sent = authorization(), patience_ms = 20000, signal = AbortSignal.timeout(patience_ms) } = {}) {
  const headers = sent ? { Authorization: sent } : {};
  const response = await fetch(url, { method, body, headers, cache: "no-store", signal });
  lastResponseMs = performance.now();
  if (!response.ok) throw refusalOf(response, await response.text(), sent);
  return response;
}

/** Returns the JSON of a route below /api. */
export const ask = async (path, how) => (await call(`api/${path}`, how)).json();

export const serverStatus = async (how) => (await call("statusz", how)).json();

/** Returns the URL of an AdminServer command, whose prefix is configurable. */
export const commandUrl = async (name, how) => `.${(await serverStatus(how)).command_url}/${name}`;
