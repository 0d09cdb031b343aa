// The drain dialog: the plan, the consents and the progress.

import { describe, element, here, lines, request } from "./base.js";
import { morphTo } from "./morph.js";

const dialog = element("drain", HTMLDialogElement);
const pods = element("drain-pods", HTMLElement);
const failure = element("drain-error", HTMLElement);
const startButton = element("drain-start", HTMLButtonElement);
const closeButton = element("drain-close", HTMLButtonElement);
let stream = new AbortController();

/** @param {HTMLElement} button */
export function openDrain(button) {
  const node = { url: here(), uid: button.dataset.uid };
  element("drain-title", HTMLElement).textContent = button.dataset.question ?? "";
  pods.replaceChildren();
  dialog.onsubmit = (event) => {
    event.preventDefault();
    run(
      node,
      [...pods.querySelectorAll("input")].flatMap((box) => (box.checked ? box.value.split(" ") : [])),
    );
  };
  dialog.showModal();
  run(node);
}

/**
 * @param {object} node
 * @param {string[]} [consents] Without them, only the plan is shown.
 */
async function run(node, consents) {
  stream.abort();
  stream = new AbortController();
  const { signal } = stream;
  failure.textContent = "";
  startButton.disabled = true;
  closeButton.textContent = consents ? "Stop" : "Cancel";
  try {
    const response = await request("/api/drain", { method: "POST", body: JSON.stringify({ ...node, consents }), signal });
    for await (const batch of lines(response)) for (const html of batch) morphTo(pods, JSON.parse(html));
    startButton.disabled = Boolean(consents);
  } catch (error) {
    if (signal.aborted) return;
    failure.textContent = describe(error);
  }
  if (consents) closeButton.textContent = "Close";
}

closeButton.onclick = () => dialog.close();
dialog.onclose = () => dialog.open || stream.abort();
