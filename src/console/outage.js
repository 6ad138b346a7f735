// The headline for a server that does not answer. It links to the other servers' consoles, whose addresses are collected beforehand.

import { ask, serverStatus } from "./api.js";
import { h, renew } from "./dom.js";
import { clock } from "./format.js";

const DISCOVERY_INTERVAL_MS = 60_000;

const banner = document.getElementById("lost");
/** The host and the admin listener of each member, as it last reported them. */
const listeners = new Map();
let ownId = null;
let discoveredMs = 0;

const splitAddress = (address) => address.match(/^(.*):(\d+)$/)?.slice(1) ?? [address, ""];
const isLoopback = (host) => host === "localhost" || host === "[::1]" || host.startsWith("127.");
const isWildcard = (host) => host === "0.0.0.0" || host === "[::]";

/** Notes the consoles that a response of `/api/ensemble` names. A member that is silent keeps its last one. */
export function rememberConsoles({ servers }) {
  for (const id of listeners.keys()) {
    if (!servers.some((server) => server.id === id)) listeners.delete(id);
  }
  for (const { id, address, status } of servers) {
    if (status?.admin?.address) listeners.set(id, { host: splitAddress(address)[0], admin: status.admin });
  }
}

/** Fetches the consoles' addresses now and then, whichever page is open. */
export async function discoverConsoles() {
  if (Date.now() - discoveredMs < DISCOVERY_INTERVAL_MS) return;
  discoveredMs = Date.now();
  try {
    const [own, ensemble] = await Promise.all([serverStatus(), ask("ensemble")]);
    ownId = own.id;
    rememberConsoles(ensemble);
  } catch {
    // The page's own request reports the failure.
    discoveredMs = 0;
  }
}

function consoleOf([id, { host, admin }]) {
  const [boundHost, port] = splitAddress(admin.address);
  const isOnThisHost = isLoopback(location.hostname) && (isLoopback(host) || host === listeners.get(ownId)?.host);
  if (isLoopback(boundHost) && !isOnThisHost) {
    return h("li", {}, `Server ${id} accepts only local callers: `, h("code", {}, `ssh -L ${port}:${boundHost}:${port} ${host}`));
  }
  const scheme = admin.https_only || (admin.https && location.protocol === "https:") ? "https" : "http";
  // A certificate usually names the host, and not its address.
  const usesName = isWildcard(boundHost) || (scheme === "https" && !isLoopback(boundHost));
  const url = `${scheme}://${usesName ? host : boundHost}:${port}/`;
  return h("li", {}, `Server ${id}: `, h("a.link", { href: url + location.hash, id: `console-${id}` }, url));
}

/** Says that the state is unknown, and why. The page's data is from the time `dataMs`, if it has any. */
export function showOutage(reason, dataMs) {
  const others = [...listeners].filter(([id]) => id !== ownId).sort(([a], [b]) => a - b);
  const age = dataMs ? ` The data below is from ${clock(dataMs)}.` : "";
  renew(banner,
    h("i"),
    h("h1", {}, "The state is unknown."),
    h("p", {}, reason + age),
    others.length ? h("div", {}, h("p", {}, "Try the console of another server:"), h("ul.facts", {}, others.map(consoleOf))) : null);
  banner.hidden = false;
}

export function hideOutage() {
  banner.hidden = true;
  banner.replaceChildren();
}
