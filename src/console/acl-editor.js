// The fields that edit an ACL. A digest entry takes a password or a hash, and the user says which: the text alone cannot tell.

import { Refusal } from "./api.js";
import { h } from "./dom.js";
import { PERMISSIONS } from "./node.js";

const SCHEMES = ["world", "digest", "ip", "x509", "sasl", "auth"];
const ID_HINTS = { digest: "User", ip: "10.0.0.0/8", x509: "CN=alice", sasl: "alice", auth: "the signed-in user" };
/** Base64 of 16, 20, 28, 32, 48 or 64 bytes, which are the sizes of the supported hash algorithms. */
const HASH = /^(?:X{22}==|X{27}=|X{38}==|X{43}=|X{64}|X{86}==)$/;
const PLAIN_TEXT = { spellcheck: "false", autocapitalize: "none", autocomplete: "off" };

const isHash = (text) => HASH.test(text.replace(/[A-Za-z0-9+/]/g, "X"));

/** Returns the fields for the password or hash of a digest entry. `read` returns the entry's id, and its password if it has one. */
function secretFields(storedUser, storedHash) {
  const kind = h("select.field", { "aria-label": "Kind of secret" },
    h("option", { value: "password" }, "Password"), h("option", { value: "hash", selected: Boolean(storedHash) }, "Hash"));
  const password = h("input.field.mono", { "aria-label": "Password", type: "password", autocomplete: "new-password" });
  const hash = h("input.field.mono", { "aria-label": "Hash", value: storedHash, ...PLAIN_TEXT });
  const shownHash = hash.value;
  const showKind = () => {
    password.hidden = kind.value !== "password";
    hash.hidden = !password.hidden;
  };
  kind.addEventListener("change", showKind);
  showKind();

  function read(user) {
    if (user.includes(":")) throw new Refusal("A user name has no colon. Enter the password or the hash in the field below it.");
    if (kind.value === "password") {
      if (!user || !password.value) throw new Refusal("A digest entry needs a user and a password.");
      return { id: user, password: password.value };
    }
    if (storedHash && hash.value === shownHash) {
      // The hash covers the user name, so it would match nobody under another name.
      if (user !== storedUser) throw new Refusal(`This hash belongs to ${storedUser}. Choose Password, and enter that of ${user}.`);
      return { id: `${user}:${storedHash}` };
    }
    if (!isHash(hash.value.trim())) throw new Refusal(`The text for ${user} is not a valid hash. To enter a password, choose Password.`);
    return { id: `${user}:${hash.value.trim()}` };
  }

  return { element: h("div.row", {}, kind, password, hash), read };
}

function entryRow({ scheme, id, perms }, onRemove) {
  const [storedName, storedHash = ""] = scheme === "digest" ? id.split(/:(.*)/s) : [id];
  const options = [...new Set([scheme, ...SCHEMES])].map((one) => h("option", { value: one, selected: one === scheme }, one));
  const schemes = h("select.field", { "aria-label": "Scheme" }, options);
  const name = h("input.field.mono", { "aria-label": "ID", value: storedName, ...PLAIN_TEXT });
  const secret = secretFields(storedName, storedHash);
  const boxes = PERMISSIONS.map(([letter, bit]) => h("input", { type: "checkbox", value: letter, checked: Boolean(perms & bit) }));
  const remove = h("button.button.plain", { type: "button", "aria-label": "Remove this entry", click: () => onRemove(row) }, "Remove");
  const row = h("li", { role: "group", "aria-label": "Entry" },
    h("div.row", {}, schemes, name, remove),
    secret.element,
    h("div.boxes", {}, PERMISSIONS.map(([, , words], index) => h("label", {}, boxes[index], words))));

  const showScheme = () => {
    name.placeholder = ID_HINTS[schemes.value] ?? "";
    secret.element.hidden = schemes.value !== "digest";
  };
  schemes.addEventListener("change", () => {
    name.value = schemes.value === "world" ? "anyone" : "";
    showScheme();
  });
  showScheme();

  // An input drops line breaks, so a name that was not edited is kept as it is.
  const shownName = name.value;
  row.read = () => {
    const who = name.value === shownName ? storedName : name.value.trim();
    const checked = PERMISSIONS.reduce((sum, [, bit], index) => (boxes[index].checked ? sum | bit : sum & ~bit), perms) >>> 0;
    return { scheme: schemes.value, perms: checked, ...(schemes.value === "digest" ? secret.read(who) : { id: who }) };
  };
  return row;
}

/** Returns the editor's elements, and a function that reads its entries or throws a `Refusal`. */
export function aclEditor(acl) {
  const rows = h("ul.entries");
  const add = h("button.button.plain", { type: "button", click: addEntry }, "Add entry");
  /** Tells the dialog that it holds an edit. */
  const announceEdit = () => rows.dispatchEvent(new Event("input", { bubbles: true }));

  function removeEntry(row) {
    row.remove();
    add.focus();
    announceEdit();
  }

  function addEntry() {
    rows.append(entryRow({ scheme: "digest", id: "", perms: 31 }, removeEntry));
    rows.lastChild.querySelector("input").focus();
    announceEdit();
  }

  function read() {
    if (!rows.childElementCount) throw new Refusal("An ACL needs at least one entry.");
    return [...rows.children].map((row, index) => {
      try {
        return row.read();
      } catch (error) {
        throw new Refusal(`ACL entry ${index + 1} is invalid. ${error.message}`);
      }
    });
  }

  rows.append(...acl.map((entry) => entryRow(entry, removeEntry)));
  return { elements: [rows, add], read };
}
