// @ts-check
// The selection, sorting and filters. They live in the URL's fragment, so every
// view can be bookmarked and shared.
import {button, setAttributes} from './dom.js';

/**
 * @typedef {'tab'|'live'|'earlier'|'search'|'policy-search'|'open'|'sort'|'policy-sort'|'map-service'|'map-caller'|'service'|'path'|'client'|
 *   'status'|'cause'|'text'|'only-services'|'only-client'|'only-kind'} Setting
 * @typedef {Partial<Record<Setting, string>>} Settings
 */

/** @param {Setting} name */
export const get = name => new URLSearchParams(location.hash.slice(1)).get(name) || '';

/** Returns the name of the selected tab. */
export const tab = () => ['requests', 'policies', 'configuration'].includes(get('tab')) ? get('tab') : 'overview';

/** @type {string|undefined} */
let shownTab;

/** Shows the selected tab, and makes the links to the tabs keep the other settings. */
export function applyTab() {
  for (const link of document.querySelectorAll('nav a')) {
    const name = link.getAttribute('data-tab') || '';
    const settings = new URLSearchParams(location.hash.slice(1));
    settings.set('tab', name);
    setAttributes(link, {href: `#${settings}`, 'aria-current': name === tab() ? 'page' : 'false'});
  }
  for (const panel of document.querySelectorAll('[data-panel]')) {
    panel.toggleAttribute('hidden', panel.getAttribute('data-panel') !== tab());
  }
  if (shownTab && shownTab !== tab()) scrollTo(0, 0);
  shownTab = tab();
}

/**
 * Changes settings and notifies the page. An empty value removes a setting.
 * @param {Settings} changes
 * @param {boolean} [replace] replace the browser's history entry instead of adding one
 */
export function set(changes, replace = false) {
  const settings = new URLSearchParams(location.hash.slice(1));
  for (const [name, value] of Object.entries(changes)) {
    if (value) settings.set(name, value);
    else settings.delete(name);
  }
  history[replace ? 'replaceState' : 'pushState'](null, '', `#${settings}`);
  dispatchEvent(new HashChangeEvent('hashchange'));
}

/**
 * Turns the headers with a data-column attribute into sort buttons. The setting
 * holds the column, with a leading minus sign for descending order.
 * @param {HTMLElement} table @param {Setting} setting
 */
export function makeSortable(table, setting) {
  for (const th of table.querySelectorAll('th')) {
    const column = th.dataset.column;
    if (!column) continue;
    // The first click on a numeric column shows the highest values.
    const [first, second] = th.classList.contains('n') ? [`-${column}`, column] : [column, `-${column}`];
    const toggleOrder = () => set({[setting]: get(setting) === first ? second : first});
    th.replaceChildren(button(th.textContent || '', toggleOrder, 'sort'));
  }
}

/**
 * Sorts rows in place by the setting, and marks the sorted column. The sort is
 * stable, and rows without a value come last.
 * @template T
 * @param {T[]} rows @param {HTMLElement} table @param {Setting} setting @param {string} defaultColumn
 * @param {Record<string, (row: T) => string|number|undefined>} columns
 */
export function sortRows(rows, table, setting, defaultColumn, columns) {
  const isKnownColumn = Object.hasOwn(columns, get(setting).replace(/^-/, ''));
  const order = isKnownColumn ? get(setting) : defaultColumn;
  const column = order.replace(/^-/, '');
  const sign = order === column ? 1 : -1;
  const direction = sign > 0 ? 'ascending' : 'descending';
  for (const th of table.querySelectorAll('th')) {
    setAttributes(th, {'aria-sort': th.dataset.column === column ? direction : 'none'});
  }
  rows.sort((a, b) => {
    const x = columns[column](a);
    const y = columns[column](b);
    if (x === undefined || y === undefined) return Number(x === undefined) - Number(y === undefined);
    if (x === y) return 0;
    return x < y ? -sign : sign;
  });
}
