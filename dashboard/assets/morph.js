// Merges HTML from the server into the DOM.

/**
 * @param {Element} live
 * @param {string} html
 */
export function morphTo(live, html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  morph(live, template.content);
}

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
