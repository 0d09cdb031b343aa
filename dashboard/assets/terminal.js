// The terminal's keyboard and display. The emulator runs in the dashboard's process, and sends rows of text.

import { element } from "./base.js";
import { keepAtEnd, styled, trim } from "./styled.js";

const MAX_PASTE_CHARS = 500_000;
const ESC = "\x1b";
/** @type {Record<string, string | undefined>} */
const LETTER_KEYS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };
/** @type {Record<string, number | undefined>} */
const NUMBER_KEYS = { Insert: 2, Delete: 3, PageUp: 5, PageDown: 6, F5: 15, F6: 17, F7: 18, F8: 19, F9: 20, F10: 21 };
/** @type {Record<string, string | undefined>} */
const FIXED_KEYS = { Enter: "\r", Tab: "\t", Backspace: "\x7f", Escape: ESC };
const IS_APPLE = /Mac|iP/.test(navigator.platform);

const dialog = element("terminal", HTMLDialogElement);
const choice = element("terminal-container", HTMLSelectElement);
const view = element("terminal-view", HTMLElement);
const scrollback = element("terminal-history", HTMLElement);
const display = element("terminal-screen", HTMLElement);
const input = element("terminal-input", HTMLTextAreaElement);

/** @typedef {{ spans: import("./styled.js").Span[], wraps: boolean }} Row */
/** @typedef {{ scrolled: Row[], rows: (Row | null)[], applicationCursor: boolean, bracketedPaste: boolean }} Frame */

/** @type {WebSocket | undefined} */
let socket;
/** @type {Frame | undefined} */
let modes;

export function openTerminal() {
  choice.replaceChildren();
  dialog.showModal();
  syncTerminal();
  start();
}

/** Offers the containers that run now. One that has ended stays only while it is the chosen one. */
export function syncTerminal() {
  if (!dialog.open) return;
  /** @type {{ pod: string, container: string }[]} */
  const shells = JSON.parse(document.querySelector("[data-shells]")?.getAttribute("data-shells") ?? "[]");
  const running = new Map(shells.map((shell) => [JSON.stringify(shell), `${shell.container} in ${shell.pod}`]));
  for (const option of [...choice.options]) {
    option.disabled = !running.delete(option.value);
    if (option.disabled && !option.selected) option.remove();
  }
  choice.append(...[...running].map(([value, text]) => new Option(text, value)));
}

/** @param {string} textContent */
function report(textContent, failed = false) {
  Object.assign(element("terminal-state", HTMLElement), { textContent, className: failed ? "bad" : "muted" });
}

function stop() {
  if (socket) socket.onopen = socket.onmessage = socket.onclose = null;
  socket?.close();
  socket = modes = undefined;
}

function start() {
  stop();
  choice.querySelector(":disabled")?.remove();
  if (!choice.value) return report("No container is running", true);
  scrollback.replaceChildren();
  display.replaceChildren();
  report("Connecting…");
  // A WebSocket has no other header that a script can set, and URLs end up in logs.
  socket = new WebSocket(`ws://${location.host}/api/terminal`, ["skiff", `token.${localStorage.getItem("token")}`]);
  socket.onopen = () => send({ ...JSON.parse(choice.value), size: size() });
  socket.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    if (message.end === undefined) return keepAtEnd(view, () => draw(message));
    stop();
    report(message.end, message.failed);
  };
  socket.onclose = () => {
    stop();
    report("No connection to skiff dashboard", true);
  };
  input.focus();
}

/** @param {unknown} command */
function send(command) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify(command));
}

function size() {
  // The element is 100 cells wide, for precision. The view has a margin of one cell on each side.
  const { width, height } = element("terminal-cell", HTMLElement).getBoundingClientRect();
  return { rows: Math.floor(view.clientHeight / height), columns: Math.max(Math.floor((view.clientWidth * 100) / width) - 2, 0) };
}

/** @param {Row} row */
function render({ spans, wraps }) {
  const node = document.createElement("div");
  node.toggleAttribute("data-wraps", wraps);
  node.append(...spans.map(styled));
  return node;
}

/** @param {Frame} frame */
function draw(frame) {
  if (!modes) report("Connected");
  modes = frame;
  scrollback.append(...frame.scrolled.map(render));
  if (frame.scrolled.length > 0) trim(scrollback);
  for (const [index, row] of frame.rows.entries()) {
    if (row && index < display.childElementCount) display.children[index].replaceWith(render(row));
    else if (row) display.append(render(row));
  }
  while (display.childElementCount > frame.rows.length) display.lastChild?.remove();
  send("drawn");
}

/** @param {string} text */
function type(text) {
  send({ input: text });
  view.scrollTop = view.scrollHeight;
}

/**
 * Returns what an xterm sends for a key, or nothing for plain text and for the browser's own keys.
 * @param {KeyboardEvent} event
 */
function encode(event) {
  const { key, ctrlKey, altKey, shiftKey } = event;
  if (event.metaKey || event.isComposing || event.getModifierState("AltGraph")) return;
  if (shiftKey && ["Tab", "Insert"].includes(key)) return;
  const modifiers = 1 + Number(shiftKey) + 2 * Number(altKey) + 4 * Number(ctrlKey);
  const prefix = altKey ? ESC : "";
  if (LETTER_KEYS[key])
    return ESC + (modifiers > 1 ? `[1;${modifiers}` : modes?.applicationCursor ? "O" : "[") + LETTER_KEYS[key];
  if (NUMBER_KEYS[key]) return `${ESC}[${NUMBER_KEYS[key]}${modifiers > 1 ? `;${modifiers}` : ""}~`;
  if (FIXED_KEYS[key]) return prefix + FIXED_KEYS[key];
  if (/^F[1-4]$/.test(key)) return `${ESC}O${"PQRS"[Number(key[1]) - 1]}`;
  if (key.length > 1) return;
  if (!ctrlKey) return altKey && !IS_APPLE ? ESC + key : undefined;
  // On a layout without Latin letters, the key's position counts.
  const letter = key > "~" ? event.code.replace("Key", "") : key.toUpperCase();
  if (!IS_APPLE && (letter === "V" || (letter === "C" && String(getSelection())))) return;
  if (/^[ @-_]$/.test(letter)) return prefix + String.fromCharCode(letter.charCodeAt(0) % 32);
}

view.addEventListener("keydown", (event) => {
  const text = socket && encode(event);
  if (text || (event.key.length === 1 && !event.ctrlKey && !event.metaKey)) input.focus({ preventScroll: true });
  if (!text) return;
  event.preventDefault();
  type(text);
});

for (const name of ["input", "compositionend"]) {
  input.addEventListener(name, (event) => {
    if (event instanceof InputEvent && event.isComposing) return;
    type(input.value);
    input.value = "";
  });
}

view.addEventListener("paste", (event) => {
  event.preventDefault();
  // Without control characters, the text cannot end the bracket and run as a command.
  const text = (event.clipboardData?.getData("text/plain") ?? "").replace(/\r?\n/g, "\r").replace(/(?![\t\r])\p{Cc}/gu, "");
  if (text.length > MAX_PASTE_CHARS) return report("The text is too long to paste; use kubectl cp", true);
  type(modes?.bracketedPaste ? `${ESC}[200~${text}${ESC}[201~` : text);
});

// Joins the rows of a wrapped line. Afterwards nothing is selected, so the next Ctrl-C interrupts.
view.addEventListener("copy", (event) => {
  const copy = getSelection()?.getRangeAt(0).cloneContents();
  for (const row of [...(copy?.querySelectorAll("div:not([id])") ?? [])].slice(0, -1)) {
    if (!row.hasAttribute("data-wraps")) row.append("\n");
  }
  event.clipboardData?.setData("text/plain", copy?.textContent ?? "");
  event.preventDefault();
  input.focus({ preventScroll: true });
});

view.addEventListener("click", () => String(getSelection()) || input.focus({ preventScroll: true }));
new ResizeObserver(() => {
  if (dialog.open) send({ resize: size() });
  view.scrollTop = view.scrollHeight;
}).observe(view);
choice.onchange = element("terminal-restart", HTMLElement).onclick = start;
element("terminal-close", HTMLElement).onclick = () => dialog.close();
dialog.onclose = () => dialog.open || stop();
// Browsers keep Ctrl-W for closing the tab.
addEventListener("beforeunload", (event) => socket && event.preventDefault());
addEventListener("pagehide", () => socket?.close());
