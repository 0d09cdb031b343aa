// The YAML editor. Only the user changes its text, and only text that has been reviewed can be saved.

import { describe, element, here, post, toast } from "./base.js";
import { highlight } from "./highlight.js";

const dialog = element("editor", HTMLDialogElement);
const editor = element("editor-text", HTMLTextAreaElement);
const review = element("editor-review", HTMLElement);
const [closeButton, checkButton, saveButton] = ["close", "check", "save"].map((id) => element(`editor-${id}`, HTMLButtonElement));

/** @type {{ url: string, uid?: string, namespace?: string, base: string, dialog?: string, receipts: string[] }} */
let edit = { url: "", base: "", receipts: [] };
const isChanged = () => editor.value !== edit.base;

/** @param {HTMLElement} button */
export async function openEditor(button) {
  const { uid, namespace, question, consequence } = button.dataset;
  const url = here();
  try {
    const base = uid ? await post("/api/open", { url, uid }) : "";
    if (dialog.open) return;
    edit = { url, uid, namespace, base, dialog: crypto.randomUUID(), receipts: [] };
  } catch (error) {
    return toast(describe(error));
  }
  element("editor-title", HTMLElement).textContent = question ?? "Create objects";
  const hint = consequence ?? `Objects that name no namespace go into ${namespace}.`;
  say(`Review (Ctrl-Enter) tries the text on the server and shows what would change. ${hint}`, "muted");
  editor.value = edit.base;
  editor.setSelectionRange(0, 0);
  offer("edit");
  dialog.showModal();
  highlight();
}

/**
 * @param {string} textContent
 * @param {string} className
 */
function say(textContent, className) {
  review.replaceChildren(Object.assign(document.createElement("p"), { textContent, className }));
}

/** @param {"wait" | "edit" | "save" | "overwrite" | "discard"} next */
function offer(next) {
  editor.readOnly = checkButton.disabled = closeButton.disabled = next === "wait";
  saveButton.disabled = next !== "save" && next !== "overwrite";
  saveButton.textContent = next === "overwrite" ? "Overwrite theirs" : edit.uid ? "Save" : "Create";
  saveButton.classList.toggle("danger", next === "overwrite");
  closeButton.textContent = next === "discard" ? "Discard my text" : "Close";
  closeButton.classList.toggle("danger", next === "discard");
}

/** @param {boolean} save */
async function submit(save) {
  offer("wait");
  try {
    const result = JSON.parse(await post(edit.uid ? "/api/edit" : "/api/create", { ...edit, text: editor.value, save }));
    edit.receipts = edit.uid ? result.receipts : [...new Set([...edit.receipts, ...result.receipts])];
    review.innerHTML = result.html;
    review.scrollTop = 0;
    if (result.next !== "close") return offer(result.next);
    toast(`${edit.uid ? "Saved" : "Created"} ${result.subject}`);
    discard();
  } catch (error) {
    say(describe(error), "bad");
    offer("edit");
  }
}

function discard() {
  editor.value = edit.base = "";
  highlight();
  review.replaceChildren();
  dialog.close();
}

const linesBeforeCaret = () => editor.value.slice(0, editor.selectionStart).split("\n");

editor.onkeydown = (event) => {
  if (event.key === "Escape" && !isChanged() && !editor.readOnly) discard();
  if (event.key !== "Enter" || event.isComposing) return;
  event.preventDefault();
  if (event.ctrlKey || event.metaKey) checkButton.click();
  // Keeps the indentation. Unlike its successors, this call can be undone.
  else document.execCommand("insertText", false, `\n${linesBeforeCaret().at(-1)?.match(/^ */)}`);
};
document.addEventListener("selectionchange", () => {
  const before = linesBeforeCaret();
  element("editor-position", HTMLElement).textContent = `Line ${before.length}, column ${(before.at(-1)?.length ?? 0) + 1}`;
});
editor.oninput = () => offer("edit");
checkButton.onclick = () => submit(false);
// The second click of a double click has not seen the button's new meaning.
saveButton.onclick = ({ detail }) => detail > 1 || submit(true);
closeButton.onclick = ({ detail }) =>
  isChanged() && (detail > 1 || !closeButton.matches(".danger")) ? offer("discard") : discard();
// Some browsers close a dialog on Escape whatever it says.
dialog.onclose = () => isChanged() && dialog.showModal();
addEventListener("beforeunload", (event) => isChanged() && event.preventDefault());
