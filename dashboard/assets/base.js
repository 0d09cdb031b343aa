// Shared by all scripts: elements of the shell, requests and the toast.

export const RETRY_MS = 2000;
const TOAST_MS = 4000;

/**
 * Returns an element of the shell.
 * @template {Element} T
 * @param {string} id
 * @param {new () => T} type
 */
export function element(id, type) {
  const found = document.getElementById(id);
  if (!(found instanceof type)) throw new Error(`the page has no #${id}`);
  return found;
}

export const here = () => location.pathname + location.search;
/** @param {number} ms */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
/** @param {unknown} error */
export const describe = (error) => (error instanceof Error ? error.message : String(error));

export class Unauthorized extends Error {}

/**
 * Moves the token, or a ticket for it, from the URL fragment to storage, which unlike a cookie is private to this port.
 * The token of an earlier run is dropped, because all tabs share the storage.
 */
export async function signIn() {
  const fragment = new URLSearchParams(location.hash.slice(1));
  const ticket = fragment.get("ticket");
  const token = fragment.get("token");
  if (!ticket && !token) return;
  history.replaceState(null, "", here());
  const response = await (ticket
    ? fetch("/session", { method: "POST", body: ticket })
    : fetch("/api/token", { headers: { authorization: `Bearer ${token}` } }));
  if (response.ok) localStorage.setItem("token", ticket ? await response.text() : (token ?? ""));
}

/**
 * @param {string} path
 * @param {RequestInit} options
 */
export async function request(path, options) {
  const headers = { authorization: `Bearer ${localStorage.getItem("token")}`, "content-type": "application/json" };
  const response = await fetch(path, { ...options, headers });
  if (response.status === 401) throw new Unauthorized("The token is no longer valid.");
  if (!response.ok) throw new Error(await response.text());
  return response;
}

/**
 * @param {string} path
 * @param {object} body
 */
export async function post(path, body) {
  return (await request(path, { method: "POST", body: JSON.stringify(body) })).text();
}

/**
 * Yields the lines of a response as they arrive, in batches. EventSource cannot send the token in a header.
 * @param {Response} response
 */
export async function* lines(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const { done, value } = await reader.read();
    if (done) break;
    const batch = (rest + value).split("\n");
    rest = batch.pop() ?? "";
    yield batch;
  }
  if (rest) yield [rest];
}

let toastTimer = 0;

/** @param {string} text */
export function toast(text) {
  const view = element("toast", HTMLElement);
  view.textContent = text;
  view.hidden = false;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => view.toggleAttribute("hidden", true), TOAST_MS);
}
