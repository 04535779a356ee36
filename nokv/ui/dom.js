// Building and updating elements, and the address of the page. Strings always become text, never markup.

/** @param {Element} element @param {Values} attributes @param {Child[]} children */
function complete(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value != null) element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...nodes(children));
}

/** @param {Child} child @returns {Node[]} */
function nodes(child) {
  if (Array.isArray(child)) return child.flatMap(nodes);
  if (child === false || child == null) return [];
  return [child instanceof Node ? child : new Text(String(child))];
}

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag @param {Values} [attributes] @param {Child[]} children
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  complete(element, attributes, children);
  return element;
}

/**
 * @template {keyof SVGElementTagNameMap} T
 * @param {T} tag @param {Values} [attributes] @param {Child[]} children
 */
export function svg(tag, attributes = {}, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  complete(element, attributes, children);
  return element;
}

/**
 * Makes the content of `parent` equal to `children`. Elements are updated in place, so that focus, selection and scroll
 * positions survive a refresh; event listeners of `children` are therefore lost.
 * @param {Element} parent @param {Child[]} children
 */
export function fill(parent, ...children) {
  const [before, after] = [[...parent.childNodes], nodes(children)];
  before.slice(after.length).forEach((node) => node.remove());
  after.forEach((node, index) => {
    const old = before.at(index);
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Element && node instanceof Element) update(old, node);
    else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  });
}

/** @param {Element} old @param {Element} model */
function update(old, model) {
  old.getAttributeNames().filter((name) => !model.hasAttribute(name)).forEach((name) => old.removeAttribute(name));
  for (const { name, value } of model.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  fill(old, [...model.childNodes]);
}

/** The page and the parameters in the address, as in `#/regions?store=2`. */
export function here() {
  const [, name, query] = /^#?\/?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  return { name: name || "overview", parameters: Object.fromEntries(new URLSearchParams(query)) };
}

/** @param {Values} parameters Those without a value are left out. */
export function queryOf(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value != null && value !== "" && value !== false);
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

/** @param {string} page @param {Values} [parameters] */
export const addressOf = (page, parameters = {}) => `#/${page}${queryOf(parameters)}`;

/** The current address with some parameters changed. @param {Values} changes */
export const changed = (changes) => addressOf(here().name, { ...here().parameters, ...changes });
