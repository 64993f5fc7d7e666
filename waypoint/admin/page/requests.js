// @ts-check
// The lists of recent requests from /recent, and the controls of the Requests tab.
import {button, byId, isInUse, setAttributes, setText, syncChildren} from './dom.js';
import * as filterError from './filter-error.js';
import {plural} from './format.js';
import * as live from './live-requests.js';
import {groupRequests, isDenial, matchesSearch, variedFirst} from './request-groups.js';
import {createRequestRow, isHTTP, requestKey} from './request-row.js';
import * as view from './view.js';

/** @typedef {import('./request-row.js').Request} Request @typedef {import('./request-groups.js').Group} Group */

/** The response of /recent. @typedef {{requests: Request[], omitted?: number}} Recent */

/** The rows in the Requests tab, until the reader asks for more. */
const pageRows = 30;
const overviewRows = 3;
const denialRows = 5;

/** This is tap.MaxRecent. */
const keptPerReplica = 200;

/** The parameters of /tap and /recent. @type {view.Setting[]} */
const parameterNames = ['service', 'path', 'client', 'status', 'cause'];
/** The form's fields, which are also the view's settings. The page itself searches for the text. @type {view.Setting[]} */
const filterNames = [...parameterNames, 'text'];

/** The source and filter that the list was last set up for. @type {string|undefined} */
let appliedView;
/** The rows of the recent requests. @type {Group[]} */
let groups = [];
/** The search that the list of denials was last filtered by. */
let appliedSearch = '';
let paused = false;
let maxRows = pageRows;

const isLive = () => view.get('live') !== '';

function filterQuery() {
  const parameters = parameterNames.filter(view.get).map(name => [name, view.get(name)]);
  return String(new URLSearchParams(parameters));
}

/** Returns the path of the recent requests that the current view shows, if it shows any. */
export function recentPath() {
  if (view.tab() === 'configuration') return undefined;
  if (view.tab() !== 'requests') return 'recent';
  return isLive() || paused ? undefined : `recent?${filterQuery()}`;
}

/** @param {Group} group */
const groupKey = ({request, count, atLeast}) => requestKey(request) + count + atLeast;

/** @param {string} id @param {Group[]} rows @param {Group} [withCommand] the row whose command is open */
function renderList(id, rows, withCommand) {
  const unique = [...new Map(rows.map(g => [groupKey(g), g])).values()];
  syncChildren(byId(id), unique, groupKey, g => createRequestRow(g, g === withCommand));
}

/** Reports whether a list must stay in place for the reader, and says so on the page. @param {string} id */
function holdIfInUse(id) {
  const inUse = isInUse(byId(id));
  setText(byId(`${id}-paused`), inUse ? 'Paused while you use the list' : '');
  return inUse;
}

function renderPage() {
  renderList('requests', groups.slice(0, maxRows));
  byId('more-requests').hidden = groups.length <= maxRows;
}

/** @param {number} omitted the number of requests that are neither kept nor counted @param {boolean} hasFilter */
function describeLimit(omitted, hasFilter) {
  const limit = `Each replica keeps ${keptPerReplica} requests`;
  if (!omitted) return `${limit}, and counts their repeats.`;
  const dropped = `${limit}, so the list omits ${plural(omitted, 'earlier request')}`;
  return hasFilter ? `${dropped}, which may or may not match the filter.` : `${dropped}.`;
}

/** Returns, for example, "3 requests and 1 connection", or '' if the list is empty. */
function describeListed() {
  const byUnit = Map.groupBy(groups, g => isHTTP(g.request) ? 'request' : 'connection');
  const parts = [...byUnit].map(([unit, rows]) => plural(rows.reduce((sum, g) => sum + g.count, 0), unit));
  return parts.join(' and ');
}

/** @param {number} omitted */
function describeRecent(omitted) {
  const hasFilter = filterNames.some(view.get);
  const limit = describeLimit(omitted, hasFilter);
  const listed = describeListed();
  if (listed) return `${listed} listed, newest first. Repeats share a row. ${limit} Queries and header values are not kept.`;
  const scope = hasFilter ? `match the filter. ${limit}` : 'since the waypoint started.';
  return `No denied or failed requests ${scope} Select Live to see successful ones.`;
}

/** @param {Recent} recent */
function renderRequestsTab({requests, omitted = 0}) {
  if (isLive() || paused) return;
  if (!holdIfInUse('requests')) {
    groups = groupRequests(requests.filter(r => matchesSearch(r, 'text')));
    renderPage();
  }
  setText(byId('tap'), describeRecent(omitted));
}

/** @param {Group[]} rows */
function renderLatest(rows) {
  if (holdIfInUse('latest')) return;
  // An application's own 404 is less urgent than anything that the waypoint did.
  /** @param {Group} group */
  const isMinor = ({request}) => !request.reason && !request.failed_open;
  const sorted = variedFirst(rows).sort((a, b) => Number(isMinor(a)) - Number(isMinor(b)));
  const latest = sorted.slice(0, overviewRows);
  renderList('latest', latest, latest.find(g => g.request.explain));
  byId('latest-section').hidden = !latest.length;
}

/** @param {Request[]} requests */
function renderDenials(requests) {
  const isNewSearch = appliedSearch !== view.get('policy-search');
  if (holdIfInUse('denials') && !isNewSearch) return;
  appliedSearch = view.get('policy-search');
  const denied = groupRequests(requests.filter(r => isDenial(r) && matchesSearch(r, 'policy-search')));
  renderList('denials', variedFirst(denied).slice(0, denialRows));
  byId('denials-section').hidden = !denied.length;
}

/** Shows the response to `recentPath`. @param {Recent} recent */
export function renderRecent(recent) {
  if (view.tab() === 'requests') {
    renderRequestsTab(recent);
    return;
  }
  renderLatest(groupRequests(recent.requests));
  renderDenials(recent.requests);
}

/** Says why the recent requests are missing or old. The stream reports its own state. */
export function renderUnreachable() {
  if (isLive() || paused) return;
  const state = groups.length ? 'Out of date' : 'The requests are unknown';
  setText(byId('tap'), `${state}, because the waypoint is unreachable.`);
}

/**
 * Starts or stops the stream, which runs only while someone can see it.
 * @param {boolean} [isNewList] whether the list starts now, and so has missed nothing
 */
export function syncStream(isNewList = false) {
  live.stop();
  setText(byId('pause'), paused ? 'Resume' : 'Pause');
  setText(byId('tap'), paused ? 'Paused.' : '');
  setText(byId('requests-paused'), '');
  const isVisible = view.tab() === 'requests' && !document.hidden;
  if (isVisible && isLive() && !paused) live.start(filterQuery(), !isNewList);
}

/** @param {string} name */
const field = name => /** @type {HTMLInputElement} */ (byId('filter').querySelector(`[name=${name}]`));

/** Resets the list if the tab, the source or the filter in the URL has changed. */
export function applyView() {
  const wanted = JSON.stringify([view.tab(), isLive(), filterNames.map(view.get)]);
  if (wanted === appliedView) return;
  appliedView = wanted;
  for (const name of filterNames) field(name).value = view.get(name);
  const [recentButton, liveButton] = byId('sources').children;
  setAttributes(recentButton, {'aria-pressed': String(!isLive())});
  setAttributes(liveButton, {'aria-pressed': String(isLive())});
  filterError.clear();
  paused = false;
  maxRows = pageRows;
  groups = [];
  renderPage();
  syncStream(true);
}

/** Opens the requests with a new filter. @param {view.Settings} filter */
export function show(filter) {
  const cleared = Object.fromEntries(filterNames.map(name => [name, '']));
  view.set({...cleared, live: '', ...filter, tab: 'requests'});
  byId('requests-title').focus({preventScroll: true});
}

export function init() {
  byId('sources').append(button('Recent denials and failures', () => view.set({live: ''})));
  byId('sources').append(button('Live', () => view.set({live: '1'})));
  byId('latest-all').append(button('Show all', () => show({}), 'link'));
  byId('denials-all').append(button('Show all', () => show({status: 'denied', text: view.get('policy-search')}), 'link'));
  byId('more-requests').append(button('Show more', () => {
    maxRows += pageRows;
    renderPage();
  }));
  byId('pause').addEventListener('click', () => {
    paused = !paused;
    syncStream();
  });
  byId('filter').addEventListener('submit', event => {
    event.preventDefault();
    view.set(Object.fromEntries(filterNames.map(name => [name, field(name).value.trim()])));
  });
}
