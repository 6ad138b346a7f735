// Keeps the rest of a double click, or a key that is held down, from acting on whatever the first click or press has put there.

function keepOnFirstTarget(type) {
  let firstTarget = null;

  function onMouse(event) {
    // `detail` counts the clicks in quick succession.
    if (event.detail <= 1) {
      firstTarget = event.target;
    } else if (event.target !== firstTarget) {
      event.preventDefault();
      event.stopPropagation();
    }
  }

  addEventListener(type, onMouse, { capture: true });
}

function onKey(event) {
  if (event.repeat && event.key === "Enter" && !event.target.matches("textarea")) event.preventDefault();
}

export function ignoreStrayRepeats() {
  // The press alone moves the focus, and so decides where the next keys go.
  keepOnFirstTarget("mousedown");
  keepOnFirstTarget("click");
  addEventListener("keydown", onKey, { capture: true });
}
