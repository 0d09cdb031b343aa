// The browser's half of the dashboard: it streams the server-rendered page into the DOM, and handles links, keys, logs and actions.

const RETRY_MS = 2000;
const SEARCH_DELAY_MS = 150;
const TOAST_MS = 4000;
const MAX_LOG_LINES = 5000;
const MAX_LINE_CHARS = 16384;
const ANSI_ESCAPE = new RegExp(`${String.fromCharCode(27)}\\[[0-9;?]*[A-Za-z]`, "g");

/**
 * Returns an element of the shell.
 * @template {Element} T
 * @param {string} id
 * @param {new () => T} type
 */
function element(id, type) {
  const found = document.getElementById(id);
  if (!(found instanceof type)) throw new Error(`the page has no #${id}`);
  return found;
}

const app = element("app", HTMLElement);
const dialog = element("confirm", HTMLDialogElement);
const replicas = element("replicas", HTMLInputElement);
const proceed = element("proceed", HTMLButtonElement);

const here = () => location.pathname + location.search;
/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
/** @param {unknown} error */
const describe = (error) => (error instanceof Error ? error.message : String(error));

// Requests

class Unauthorized extends Error {}

/** Moves the token, or a ticket for it, from the URL fragment to storage, which unlike a cookie is private to this port. */
async function signIn() {
  const fragment = new URLSearchParams(location.hash.slice(1));
  const ticket = fragment.get("ticket");
  let token = fragment.get("token");
  if (!ticket && !token) return;
  history.replaceState(null, "", here());
  if (ticket) {
    const response = await fetch("/session", { method: "POST", body: ticket });
    if (response.ok) token = await response.text();
  }
  if (token) localStorage.setItem("token", token);
}

/**
 * @param {string} path
 * @param {RequestInit} options
 */
async function request(path, options) {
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
async function post(path, body) {
  return (await request(path, { method: "POST", body: JSON.stringify(body) })).text();
}

/**
 * Yields the lines of a response as they arrive, in batches. EventSource cannot send the token in a header.
 * @param {Response} response
 * @param {number} limit A line that grows beyond this is broken.
 */
async function* lines(response, limit) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const { done, value } = await reader.read();
    if (done) break;
    const batch = (rest + value).split("\n");
    rest = (batch.at(-1) ?? "").length > limit ? "" : (batch.pop() ?? "");
    yield batch;
  }
  if (rest) yield [rest];
}

// Live page

/** @param {Node} node */
const keyOf = (node) =>
  node instanceof Element ? `${node.nodeName} ${node.getAttribute("data-key") ?? node.id}` : node.nodeName;

/**
 * Makes the children of `live` equal those of `fresh`, reusing nodes so that focus, selection and scrolling survive.
 * @param {Element} live
 * @param {ParentNode} fresh
 */
function morph(live, fresh) {
  /** @type {Map<string, ChildNode[]>} */
  const spare = new Map();
  for (const node of live.childNodes) {
    const key = keyOf(node);
    if (!spare.get(key)?.push(node)) spare.set(key, [node]);
  }
  const wanted = [...fresh.childNodes].map((node) => {
    const old = spare.get(keyOf(node))?.shift();
    if (old instanceof Element && node instanceof Element) update(old, node);
    else if (old && old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
    return old ?? node;
  });
  for (const node of [...spare.values()].flat()) node.remove();
  let next = live.firstChild;
  for (const node of wanted) {
    if (node === next) next = node.nextSibling;
    else live.insertBefore(node, next);
  }
}

/**
 * @param {Element} live
 * @param {Element} fresh
 */
function update(live, fresh) {
  if (live.hasAttribute("data-keep")) return;
  const value = fresh instanceof HTMLInputElement || fresh instanceof HTMLSelectElement ? fresh.value : "";
  const changed = !live.isEqualNode(fresh);
  if (changed) {
    for (const name of live.getAttributeNames()) if (!fresh.hasAttribute(name)) live.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (live.getAttribute(name) !== value) live.setAttribute(name, value);
    morph(live, fresh);
  }
  if (live instanceof HTMLSelectElement && changed) live.value = value;
  if (live instanceof HTMLInputElement && live !== document.activeElement) live.value = value;
}

/** @param {string} html */
function show(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  morph(app, template.content);
  app.removeAttribute("aria-busy");
  document.title = `${app.querySelector("h1")?.firstChild?.textContent ?? "Dashboard"} · skiff`;
  syncLog();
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
      for await (const batch of lines(response, Number.POSITIVE_INFINITY)) {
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

// Logs

/** @type {{ view: HTMLElement, stream: AbortController } | undefined} */
let log;

/** Starts or stops following, to match the page. */
function syncLog() {
  const view = document.hidden ? null : app.querySelector("[data-log]");
  if (log?.view !== view) {
    log?.stream.abort();
    log = view instanceof HTMLElement ? { view, stream: new AbortController() } : undefined;
    if (log) follow(log.view, log.stream.signal);
  }
  filterLog(log?.view.children ?? []);
}

/** @param {Iterable<Element>} rows */
function filterLog(rows) {
  const search = new URLSearchParams(location.search).get("q")?.toLowerCase() ?? "";
  for (const row of rows) row.toggleAttribute("hidden", !row.textContent?.toLowerCase().includes(search));
}

/**
 * Follows a log, and opens it again when it ends: the container may restart.
 * @param {HTMLElement} view
 * @param {AbortSignal} signal
 */
async function follow(view, signal) {
  /** @param {string} text */
  const report = (text) => signal.aborted || document.getElementById("log-state")?.replaceChildren(text);
  let ended = false;
  while (!signal.aborted) {
    try {
      const response = await request(`/api/log?url=${encodeURIComponent(view.dataset.log ?? "")}`, { signal });
      if (!ended) report("Following");
      // Lines that the view already shows are kept, so that reopening does not disturb the reader.
      let known = view.firstElementChild;
      for await (const batch of lines(response, MAX_LINE_CHARS)) {
        const atEnd = view.scrollHeight - view.scrollTop - view.clientHeight < 40;
        const rows = [];
        for (const line of batch.slice(-MAX_LOG_LINES)) {
          const text = line.replace(ANSI_ESCAPE, "");
          if (known?.textContent === text) {
            known = known.nextElementSibling;
            continue;
          }
          while (known?.nextElementSibling) known.nextElementSibling.remove();
          known?.remove();
          known = null;
          rows.push(Object.assign(document.createElement("div"), { textContent: text }));
        }
        if (rows.length === 0) continue;
        report("Following");
        filterLog(rows);
        view.append(...rows);
        for (let excess = view.childElementCount - MAX_LOG_LINES; excess > 0; excess--) view.firstElementChild?.remove();
        if (atEnd) view.scrollTop = view.scrollHeight;
      }
      ended = true;
      report("End of log");
    } catch (error) {
      ended = false;
      report(describe(error));
    }
    await sleep(RETRY_MS);
  }
}

// Actions

let toastTimer = 0;

/** @param {string} text */
function toast(text) {
  const view = element("toast", HTMLElement);
  view.textContent = text;
  view.hidden = false;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => view.toggleAttribute("hidden", true), TOAST_MS);
}

/**
 * Asks before an action. What it acts on is fixed now, whatever happens to the page behind the dialog.
 * @param {HTMLElement} button
 */
function confirmAction(button) {
  const { verb, uid, revision, question, consequence } = button.dataset;
  const url = here();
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
      toast(await post("/api/action", { url, verb, uid, revision, replicas: replicas.valueAsNumber }));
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
    if (event.ctrlKey || event.metaKey || event.shiftKey || event.altKey || target.hash) return;
    event.preventDefault();
    if (!target.hasAttribute("data-stay")) scrollTo(0, 0);
    navigate(target.href);
  } else if (app.hasAttribute("aria-busy") && target.closest("main")) {
    // The button belongs to the page that is being left.
  } else if (target.dataset.verb) confirmAction(target);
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
document.addEventListener("visibilitychange", connect);
start();
