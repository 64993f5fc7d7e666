// @ts-check
// DOM helpers. Data from the mesh is always inserted as text, never as HTML.
// Unchanged elements are left alone, so that updates do not disturb the text
// selection or the keyboard focus.

/** @param {string} id @returns {HTMLElement} */
export const byId = id => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {Element} parent @param {string} selector @returns {HTMLElement} */
export const find = (parent, selector) => /** @type {HTMLElement} */ (parent.querySelector(selector));

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag @param {string} className @param {...(string|Node)} content
 * @returns {HTMLElementTagNameMap[T]}
 */
export function element(tag, className, ...content) {
  const e = document.createElement(tag);
  if (className) e.className = className;
  e.append(...content);
  return e;
}

/**
 * Creates an SVG element.
 * @param {string} tag @param {Record<string, string|number>} attributes @param {...(string|Node)} content
 * @returns {SVGElement}
 */
export function svg(tag, attributes, ...content) {
  const e = document.createElementNS('http://www.w3.org/2000/svg', tag);
  setAttributes(e, attributes);
  e.append(...content);
  return e;
}

/** @param {Element} e @param {Record<string, string|number>} attributes */
export function setAttributes(e, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (e.getAttribute(name) !== String(value)) e.setAttribute(name, String(value));
  }
}

/** @param {string} text @param {() => void} onClick @param {string} [className] */
export function button(text, onClick, className = '') {
  const b = element('button', className, ...breakable(text));
  b.type = 'button';
  b.addEventListener('click', onClick);
  return b;
}

/**
 * Splits a name or URL so that lines break after punctuation and not inside words.
 * @param {string} text @returns {(string|Node)[]}
 */
export function breakable(text) {
  const parts = text.split(/(?<=[./?&])(?=.)/);
  return parts.flatMap((part, i) => i ? [element('wbr', ''), part] : [part]);
}

/** Sets the text, and optionally the class, of an element. @param {Element} e @param {string} text @param {string} [className] */
export function setText(e, text, className) {
  if (e.textContent !== text) e.textContent = text;
  if (className !== undefined) setAttributes(e, {class: className});
}

/**
 * Gives parent one child per item, in order. Children are reused by key.
 * @template T @template {HTMLElement|SVGElement} E
 * @param {Element} parent @param {T[]} items @param {(item: T) => string} keyOf
 * @param {(item: T) => E} create
 * @param {(child: E, item: T) => void} [update] called for new and reused children
 */
export function syncChildren(parent, items, keyOf, create, update) {
  const restoreFocus = rememberFocus(parent);
  const wanted = new Set(items.map(keyOf));
  /** @type {Map<string, E>} */
  const existing = new Map();
  for (const child of /** @type {E[]} */ ([...parent.children])) {
    const key = child.dataset.key;
    if (key !== undefined && wanted.has(key)) existing.set(key, child);
    else child.remove();
  }
  let next = parent.firstElementChild;
  for (const item of items) {
    const child = existing.get(keyOf(item)) || create(item);
    child.dataset.key = keyOf(item);
    if (child === next) next = next.nextElementSibling;
    else parent.insertBefore(child, next);
    update?.(child, item);
  }
  restoreFocus();
}

const focusable = 'button, summary, a[href], [tabindex]';

/**
 * Returns a function that gives the keyboard focus back to a child of parent that
 * has lost it by moving. If the child is gone, the control in its place gets it.
 * @param {Element} parent
 */
function rememberFocus(parent) {
  const focused = /** @type {HTMLElement|null} */ (document.activeElement);
  if (!focused || !parent.contains(focused)) return () => {};
  const controls = () => /** @type {HTMLElement[]} */ ([...parent.querySelectorAll(focusable)]);
  const position = controls().indexOf(focused);
  return () => {
    if (document.activeElement === focused) return;
    const remaining = controls();
    const successor = remaining[Math.min(position, remaining.length - 1)];
    const target = focused.isConnected ? focused : successor;
    target?.focus({preventScroll: true});
  };
}

/** Whether the reader's latest input was a touch. */
let usesTouch = false;
for (const type of /** @type {const} */ (['pointerdown', 'pointermove', 'keydown'])) {
  addEventListener(type, event => {
    usesTouch = event instanceof PointerEvent && event.pointerType === 'touch';
  }, {capture: true, passive: true});
}

/** Reports whether the reader is pointing at, focusing or selecting a part of e, which must then stay in place. @param {HTMLElement} e */
export function isInUse(e) {
  const selection = getSelection();
  const hasSelection = !selection?.isCollapsed && e.contains(selection?.anchorNode || null);
  // A tap leaves the hover and the focus behind, so it counts only while it keeps something open.
  const hasAttention = e.matches(usesTouch ? ':has(details[open]:focus-within)' : ':hover, :focus-within');
  return e.childElementCount > 0 && (hasSelection || hasAttention);
}

/** Shows each distinct text as an item of a list. @param {Element} list @param {string[]} texts */
export const syncList = (list, texts) => syncChildren(list, [...new Set(texts)], text => text, text => element('li', '', text));

/**
 * Copies text to the clipboard and says so at the end of parent. If the browser
 * forbids that, it shows the text there instead.
 * @param {HTMLElement} parent @param {string} text
 */
export async function copyText(parent, text) {
  parent.querySelector('output')?.remove();
  try {
    await navigator.clipboard.writeText(text);
    parent.append(element('output', '', ' Copied.'));
  } catch {
    parent.append(element('output', 'copy', text));
  }
}
