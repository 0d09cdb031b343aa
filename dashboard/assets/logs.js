// Fills the page's log view with the lines of its containers, in order of time.

import { describe, here, lines, RETRY_MS, request, sleep, toast } from "./base.js";
import { keepAtEnd, styled, trim } from "./styled.js";

const BATCH_MS = 50;
const MAX_SOURCES = 1000;

/** @typedef {{ pod: string, container: string, order: string, spans: import("./styled.js").Span[], error?: string }} Line */

/** @type {{ view: HTMLElement, stream: AbortController } | undefined} */
let log;
/**
 * The colour and the last line of each container in a view. A stream that is opened again repeats lines.
 * @type {WeakMap<Element, Map<string, { hue: number, order: string }>>}
 */
const known = new WeakMap();
let hue = 0;
let errorTimer = 0;

/** Starts or stops following, to match the page. */
export function syncLog() {
  const view = document.hidden ? null : document.querySelector("[data-log]");
  if (log?.view !== view) {
    log?.stream.abort();
    report("");
    log = view instanceof HTMLElement ? { view, stream: new AbortController() } : undefined;
    if (log) follow(log.view, log.stream.signal);
  }
  filter(log?.view.children ?? []);
}

/** @param {Iterable<Element>} rows */
function filter(rows) {
  const search = new URLSearchParams(location.search).get("q")?.toLowerCase() ?? "";
  for (const row of rows) row.toggleAttribute("hidden", !row.lastChild?.textContent?.toLowerCase().includes(search));
}

/** @param {string} error Shown for as long as it repeats. */
function report(error) {
  document.getElementById("log-error")?.replaceChildren(...(error ? [error] : []));
  clearTimeout(errorTimer);
  if (error) errorTimer = setTimeout(() => report(""), 2 * RETRY_MS);
}

/**
 * @param {HTMLElement} view
 * @param {AbortSignal} signal
 */
async function follow(view, signal) {
  while (!signal.aborted) {
    try {
      const response = await request(`/api/log?url=${encodeURIComponent(view.dataset.log ?? "")}`, { signal });
      for await (const batch of lines(response)) {
        keepAtEnd(view, () => add(view, batch));
        await sleep(BATCH_MS);
      }
    } catch (error) {
      if (!signal.aborted) report(describe(error));
    }
    await sleep(RETRY_MS);
  }
}

/**
 * @param {Element} view
 * @param {string[]} batch
 */
function add(view, batch) {
  const sources = known.get(view) ?? new Map();
  known.set(view, sources);
  const rows = [];
  for (const text of batch) {
    /** @type {Line} */
    const line = JSON.parse(text);
    const name = `${line.pod}/${line.container}`;
    if (line.error) report(`${name}: ${line.error}`);
    if (!sources.has(name)) {
      // The golden angle keeps successive colours apart.
      hue = (hue + 137.5) % 360;
      sources.set(name, { hue, order: "" });
      if (sources.size > MAX_SOURCES) sources.delete(sources.keys().next().value);
    }
    const source = sources.get(name);
    if (line.error || line.order <= source.order) continue;
    source.order = line.order;
    rows.push(row(line, source.hue));
  }
  filter(rows);
  /** @param {Element} row */
  const order = (row) => row.getAttribute("data-order") ?? "";
  let earlier = view.lastElementChild;
  for (const row of rows.sort((a, b) => (order(a) < order(b) ? 1 : -1))) {
    while (earlier && order(earlier) > order(row)) earlier = earlier.previousElementSibling;
    view.insertBefore(row, earlier ? earlier.nextSibling : view.firstChild);
  }
  trim(view);
}

/**
 * @param {Line} line
 * @param {number} hue
 */
function row({ pod, container, order, spans }, hue) {
  const [row, message] = [document.createElement("div"), document.createElement("samp")];
  const prefixes = Object.entries({ time: `${order.slice(0, 23)}Z`, pod, container });
  row.dataset.order = order;
  row.style.setProperty("--hue", String(hue));
  message.append(...spans.map(styled));
  row.append(...prefixes.map(([name, text]) => styled({ text: `${text} `, classes: [`log-${name}`] })), message);
  return row;
}

export async function downloadLog() {
  const download = `${location.pathname.split("/").at(-1)}.log`;
  try {
    const response = await request(`/api/download?url=${encodeURIComponent(here())}`, {});
    const href = URL.createObjectURL(await response.blob());
    Object.assign(document.createElement("a"), { href, download }).click();
    URL.revokeObjectURL(href);
  } catch (error) {
    toast(describe(error));
  }
}
