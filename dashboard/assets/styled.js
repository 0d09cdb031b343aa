// Coloured output of containers. It only ever becomes text nodes.

/** @typedef {{ text: string, fg?: number, bg?: number, classes?: string[] }} Span */

/** @param {Span} span */
export function styled({ text, fg, bg, classes }) {
  if (fg === undefined && bg === undefined && !classes) return text;
  const node = Object.assign(document.createElement("span"), { textContent: text, className: classes?.join(" ") ?? "" });
  for (const [name, rgb] of Object.entries({ fg, bg })) {
    if (rgb !== undefined) node.style.setProperty(`--${name}`, `#${rgb.toString(16).padStart(6, "0")}`);
  }
  return node;
}

const MAX_ROWS = 5000;
const MAX_SPANS = 50_000;
const MAX_CHARS = 2_000_000;

/**
 * Removes the oldest rows until the rest is cheap to lay out.
 * @param {Element} view
 */
export function trim(view) {
  let [rows, spans, chars] = [0, 0, 0];
  for (const row of [...view.children].reverse()) {
    spans += row.getElementsByTagName("span").length;
    chars += row.textContent.length;
    if (++rows > MAX_ROWS || spans > MAX_SPANS || chars > MAX_CHARS) row.remove();
  }
}

/**
 * Makes a change, and keeps the view at its end if it was there.
 * @param {Element} view
 * @param {() => void} change
 */
export function keepAtEnd(view, change) {
  const atEnd = view.scrollHeight - view.scrollTop - view.clientHeight < 40;
  change();
  if (atEnd) view.scrollTop = view.scrollHeight;
}
