// Drops the second click of a double click, which would land on whatever the first one has put under the pointer.

const DOUBLE_CLICK_MS = 500;
const DOUBLE_CLICK_PIXELS = 10;

export function ignoreRepeatedClicks() {
  /** The last click on a control, until the pointer leaves its place. */
  let last: { event: MouseEvent; label: string } | undefined;
  const track = ({ x, y }: MouseEvent) => {
    if (last && Math.hypot(x - last.event.x, y - last.event.y) > DOUBLE_CLICK_PIXELS) last = undefined;
  };
  const check = (event: MouseEvent) => {
    const control = (event.target as Element).closest("button, a");
    const isByKeyboard = event.detail === 0;
    if (!control || isByKeyboard) return;
    track(event);
    // `detail` follows the system's setting, but may start again at 1 on another button.
    const isOnAnotherButton =
      last &&
      control.matches("button") &&
      control.textContent !== last.label &&
      event.timeStamp - last.event.timeStamp < DOUBLE_CLICK_MS;
    if (event.detail > 1 || isOnAnotherButton) {
      event.preventDefault();
      event.stopPropagation();
    } else last = { event, label: control.textContent };
  };
  addEventListener("pointermove", track);
  addEventListener("click", check, { capture: true });
}
