// The entry point of the console: its pages, and the controls that belong to none of them. No module imports this one.

import { showPages } from "./frame.js";
import { members } from "./members.js";
import { overview } from "./overview.js";
import { ignoreStrayRepeats } from "./repeats.js";
import { sessions } from "./sessions.js";
import { top } from "./top.js";
import { tree } from "./tree.js";

const theme = localStorage.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
document.documentElement.dataset.theme = theme;
document.getElementById("theme").addEventListener("click", () => {
  const next = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
  document.documentElement.dataset.theme = localStorage.theme = next;
});

// As elsewhere, a slash goes to the field in which one searches.
addEventListener("keydown", (event) => {
  const search = document.querySelector("main input[type=search]");
  if (event.key !== "/" || !search || document.querySelector("dialog") || event.target.closest("input, textarea, select")) return;
  event.preventDefault();
  search.focus();
});

ignoreStrayRepeats();
showPages({ overview, members, tree, sessions, top });
