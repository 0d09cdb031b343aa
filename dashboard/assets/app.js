// The browser's half of the dashboard: it streams the server-rendered page into the DOM, and handles links, keys and actions.

import { describe, element, here, lines, post, RETRY_MS, request, signIn, sleep, toast, Unauthorized } from "./base.js";
import { openDrain } from "./drain.js";
import { openEditor } from "./editor.js";
import { downloadLog, syncLog } from "./logs.js";
import { morphTo } from "./morph.js";
import { openTerminal, syncTerminal } from "./terminal.js";

const SEARCH_DELAY_MS = 150;

const app = element("app", HTMLElement);
const dialog = element("confirm", HTMLDialogElement);
const replicas = element("replicas", HTMLInputElement);
const proceed = element("proceed", HTMLButtonElement);

// Live page

/** @param {string} html */
function show(html) {
  morphTo(app, html);
  app.removeAttribute("aria-busy");
  document.title = `${app.querySelector("h1")?.firstChild?.textContent ?? "Dashboard"} · skiff`;
  syncLog();
  syncTerminal();
}

/** @param {"live" | "offline" | "locked"} state */
function setConnection(state) {
  document.body.dataset.connection = state;
  element("offline", HTMLElement).hidden = state !== "offline";
  element("locked", HTMLElement).hidden = state !== "locked";
  if (state === "locked") app.replaceChildren();
}

let pageStream = new AbortController();

/** Streams the current URL's page. A hidden tab holds no stream: browsers allow only six connections to a port. */
async function connect() {
  pageStream.abort();
  pageStream = new AbortController();
  const { signal } = pageStream;
  syncLog();
  while (!signal.aborted && !document.hidden) {
    try {
      const response = await request(`/api/page?url=${encodeURIComponent(here())}`, { signal });
      for await (const batch of lines(response)) {
        const event = batch.findLast((line) => line.startsWith("data:"));
        if (!event || signal.aborted) continue;
        setConnection("live");
        show(JSON.parse(event.slice("data:".length)));
      }
    } catch (error) {
      if (error instanceof Unauthorized) return setConnection("locked");
    }
    if (signal.aborted) return;
    setConnection("offline");
    await sleep(RETRY_MS);
  }
}

/** @param {string} url */
function navigate(url) {
  history.pushState(null, "", url);
  app.setAttribute("aria-busy", "true");
  connect();
}

/** @param {HTMLInputElement | HTMLSelectElement} control */
function applyFilter(control) {
  const name = control.dataset.param;
  if (!name) return;
  const url = new URL(location.href);
  url.hash = "";
  url.searchParams.delete("page");
  if (control.value) url.searchParams.set(name, control.value);
  else url.searchParams.delete(name);
  if (name !== "q") return navigate(url.href);
  history.replaceState(null, "", url);
  connect();
}

// Actions

/** @type {Record<string, ((button: HTMLElement) => void) | undefined>} */
const tools = { terminal: openTerminal, edit: openEditor, create: openEditor, drain: openDrain, download: downloadLog };

/**
 * Asks before an action. What it acts on is fixed now, whatever happens to the page behind the dialog.
 * @param {HTMLElement} button
 */
function confirmAction(button) {
  const { verb, uid, revision, question, consequence } = button.dataset;
  const url = here();
  // A repeated request has the same time, and so takes effect once.
  const requested = new Date().toISOString();
  const refusal = element("refusal", HTMLElement);
  element("question", HTMLElement).textContent = question ?? "";
  element("consequence", HTMLElement).textContent = consequence ?? "";
  element("scaling", HTMLElement).hidden = replicas.disabled = verb !== "scale";
  refusal.textContent = "";
  replicas.value = button.dataset.replicas ?? "";
  proceed.textContent = button.textContent;
  proceed.classList.toggle("danger", verb === "delete");
  dialog.onsubmit = async (event) => {
    event.preventDefault();
    proceed.disabled = true;
    try {
      toast(await post("/api/action", { url, verb, uid, revision, requested, replicas: replicas.valueAsNumber }));
      dialog.close();
    } catch (error) {
      refusal.textContent = describe(error);
    }
    proceed.disabled = false;
  };
  dialog.showModal();
}

/** @param {HTMLElement} button */
async function toggleSecret(button) {
  const reveal = button.getAttribute("aria-pressed") !== "true";
  try {
    button.nextElementSibling?.replaceChildren(
      reveal ? await post("/api/secret", { url: here(), key: button.dataset.secret }) : "",
    );
    button.setAttribute("aria-pressed", String(reveal));
    button.textContent = reveal ? "Hide" : "Reveal";
  } catch (error) {
    toast(describe(error));
  }
}

function toggleTheme() {
  const root = document.documentElement;
  const isDark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
}

// Input

const showShortcuts = () => element("shortcuts", HTMLDialogElement).showModal();

document.addEventListener("click", (event) => {
  const target = event.target instanceof Element ? event.target.closest("a[href], button") : null;
  if (!(target instanceof HTMLElement)) return;
  if (target instanceof HTMLAnchorElement) {
    if (event.ctrlKey || event.metaKey || event.shiftKey || event.altKey || target.hash || target.target) return;
    event.preventDefault();
    if (!target.hasAttribute("data-stay")) scrollTo(0, 0);
    navigate(target.href);
  } else if (app.hasAttribute("aria-busy") && target.closest("main")) {
    // The button belongs to the page that is being left.
  } else if (target.dataset.verb) (tools[target.dataset.verb] ?? confirmAction)(target);
  else if (target.dataset.secret) toggleSecret(target);
  else if (target.id === "cancel") dialog.close();
  else if (target.id === "theme") toggleTheme();
  else if (target.id === "help") showShortcuts();
});

let searchTimer = 0;

app.addEventListener("input", ({ target }) => {
  if (!(target instanceof HTMLInputElement) || target.id !== "search") return;
  clearTimeout(searchTimer);
  searchTimer = setTimeout(() => applyFilter(target), SEARCH_DELAY_MS);
});

app.addEventListener("change", ({ target }) => {
  if (target instanceof HTMLSelectElement || (target instanceof HTMLInputElement && target.id !== "search")) applyFilter(target);
});

/** @param {number} step */
function focusRow(step) {
  const rows = [...app.querySelectorAll("main tbody tr, main li, main .lane")].filter((row) => row.querySelector("a[href]"));
  const current = rows.findIndex((row) => row.contains(document.activeElement));
  rows[Math.max(current + step, 0)]?.querySelector("a")?.focus();
}

/** @type {Record<string, (() => void) | undefined>} */
const shortcuts = {
  "/": () => document.getElementById("search")?.focus(),
  n: () => document.getElementById("namespace")?.focus(),
  j: () => focusRow(1),
  k: () => focusRow(-1),
  t: toggleTheme,
  "?": showShortcuts,
};
let afterG = false;

document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (target instanceof HTMLInputElement || target instanceof HTMLSelectElement) {
    if (key === "Escape" || (key === "Enter" && target instanceof HTMLInputElement)) target.blur();
    return;
  }
  const link = afterG ? app.querySelector(`[data-go="${CSS.escape(key)}"]`) : null;
  afterG = key === "g";
  const action = link instanceof HTMLElement ? () => link.click() : shortcuts[key];
  if (!action) return;
  event.preventDefault();
  action();
});

async function start() {
  await signIn().catch(() => setConnection("offline"));
  app.setAttribute("aria-busy", "true");
  connect();
}

const theme = localStorage.getItem("theme");
if (theme) document.documentElement.dataset.theme = theme;
// Also fires when a URL with a new token is pasted into this tab.
addEventListener("popstate", start);
// Another tab has received the token of a new run.
addEventListener("storage", ({ key }) => key === "token" && connect());
document.addEventListener("visibilitychange", connect);
start();
