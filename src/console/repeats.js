// Keeps the rest of a double click, or a key that is held down, from acting on whatever the first click or press has put there.

export function ignoreStrayRepeats() {
  let firstTarget = null;

  function onClick(event) {
    // `detail` counts the clicks in quick succession.
    if (event.detail <= 1) {
      firstTarget = event.target;
    } else if (event.target !== firstTarget) {
      event.preventDefault();
      event.stopPropagation();
    }
  }

  function onKey(event) {
    if (event.repeat && event.key === "Enter" && !event.target.matches("textarea")) event.preventDefault();
  }

  addEventListener("click", onClick, { capture: true });
  addEventListener("keydown", onKey, { capture: true });
}
