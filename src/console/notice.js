// A sentence that is shown for a while, on whichever page is open.

const NOTICE_MS = 15000;

const notice = document.getElementById("notice");
let timer = 0;

/** The time does not run in a hidden tab, where nobody can read the notice. */
function restartTimer() {
  clearTimeout(timer);
  if (!document.hidden) timer = setTimeout(() => notify(""), NOTICE_MS);
}

/** Replaces the notice. An empty text removes it. */
export function notify(text) {
  Object.assign(notice, { textContent: text, hidden: !text });
  if (text) restartTimer();
}

document.addEventListener("visibilitychange", restartTimer);
