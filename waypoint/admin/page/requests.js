// @ts-check
// The lists of recent requests from /recent, and the controls of the Requests tab.
import {button, byId, isInUse, setAttributes, setText, syncChildren} from './dom.js';
import * as filterError from './filter-error.js';
import {plural} from './format.js';
import * as live from './live-requests.js';
import {groupRequests, isDenial, matchesSearch, variedFirst} from './request-groups.js';
import {createRequestRow, isHTTP, requestKey} from './request-row.js';
import * as selection from './selection.js';
import * as view from './view.js';

/** @typedef {import('./request-row.js').Request} Request @typedef {import('./request-groups.js').Group} Group */

/** The response of /recent. @typedef {{requests: Request[], omitted?: number, dry_run?: Request[], dry_run_omitted?: number}} Recent */

/** The rows in the Requests tab, until the reader asks for more. */
const pageRows = 30;
const overviewRows = 3;
const denialRows = 5;

/** This is tap.MaxRecent. */
const keptPerReplica = 200;

/** This is sampledDenialsPerSecond in package rbac. */
const wouldDenyPerSecond = 100;

/** The parameters of /tap and /recent. @type {view.Setting[]} */
const parameterNames = ['service', 'path', 'client', 'status', 'cause'];
/** The form's fields, which are also the view's settings. The page itself searches for the text. @type {view.Setting[]} */
const filterNames = [...parameterNames, 'text'];

/** The source and filter that the list was last set up for. @type {string|undefined} */
let appliedView;
/** The rows of the recent requests. @type {Group[]} */
let groups = [];
/** The search that each short list of denials was last filtered by. @type {Map<string, string>} */
const appliedSearches = new Map();
let paused = false;
let maxRows = pageRows;

const isLive = () => view.get('live') !== '';

function filterQuery() {
  const parameters = parameterNames.filter(view.get).map(name => [name, view.get(name)]);
  return String(new URLSearchParams(parameters));
}

/** Returns the parameters of /tap. A typed Service or client can be a part of a name, which an exact match would miss. */
function streamQuery() {
  const hasTypedName = view.get('service') || view.get('client');
  const selected = hasTypedName ? '' : String(new URLSearchParams(selection.streamParameters()));
  return [filterQuery(), selected].filter(Boolean).join('&');
}

/** Reports whether the main list has the would-be denials instead of the denials and failures. */
const listsDryRun = () => view.get('status').toLowerCase() === 'dry-run';

const hasFilter = () => [...filterNames, ...selection.settingNames].some(view.get);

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

/** @param {number} omitted the number of requests that are neither kept nor counted */
function describeLimit(omitted) {
  const limit = `Each replica keeps ${keptPerReplica} requests`;
  if (!omitted) return `${limit}, and counts their repeats.`;
  const dropped = `${limit}, so the list omits ${plural(omitted, 'earlier request')}`;
  return hasFilter() ? `${dropped}, which may or may not match the filter.` : `${dropped}.`;
}

/** Returns, for example, "3 requests and 1 connection", or '' if the list is empty. */
function describeListed() {
  const byUnit = Map.groupBy(groups, g => isHTTP(g.request) ? 'request' : 'connection');
  const parts = [...byUnit].map(([unit, rows]) => plural(rows.reduce((sum, g) => sum + g.count, 0), unit));
  return parts.join(' and ');
}

/** @param {number} omitted */
function describeRecent(omitted) {
  const limit = describeLimit(omitted);
  const listed = describeListed();
  if (listed) return `${listed} listed, newest first. Repeats share a row. ${limit} Queries and header values are not kept.`;
  const scope = hasFilter() ? `match the filter. ${limit}` : 'since the waypoint started.';
  return `No denied or failed requests ${scope} Select Live to see successful ones.`;
}

/** Says that the would-be denials are incomplete, if they are. @param {number} [omitted] */
function describeOmittedDryRun(omitted) {
  if (!omitted) return '';
  const limit = `Each replica records at most ${wouldDenyPerSecond} a second and keeps ${keptPerReplica}`;
  return `The list is incomplete. ${limit}, so it omits ${plural(omitted, 'would-be denial')} in all.`;
}

/** @param {number} [omitted] */
function describeDryRun(omitted) {
  const listed = describeListed();
  const content = listed ? `${listed} listed, newest first, that the current dry-run policies would deny. Repeats share a row.`
    : 'No request that the current dry-run policies would deny matches the filter.';
  return `${content} ${describeOmittedDryRun(omitted)}`.trim();
}

/** @param {Recent} recent */
function renderRequestsTab(recent) {
  if (isLive() || paused) return;
  const selected = selection.current();
  /** @param {Request} r */
  const isWanted = r => matchesSearch(r, 'text') && selection.includes(selected, r);
  const wouldDeny = (recent.dry_run || []).filter(isWanted);
  if (!holdIfInUse('requests')) {
    groups = groupRequests(listsDryRun() ? wouldDeny : recent.requests.filter(isWanted));
    renderPage();
  }
  setText(byId('tap'), listsDryRun() ? describeDryRun(recent.dry_run_omitted) : describeRecent(recent.omitted || 0));

  // A problem's button shows only what the problem counts.
  if (listsDryRun() || selected.kind) return;
  const mayMatchOmitted = wouldDeny.length > 0 || !(view.get('status') || view.get('cause'));
  renderWouldDeny('dry-run', wouldDeny, mayMatchOmitted ? recent.dry_run_omitted : 0, appliedView || '');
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

/**
 * Shows the first rows of requests in a section of their own. It returns the number of
 * rows that do not fit.
 * @param {string} id @param {Request[]} requests @param {string} search what has selected them
 */
function renderShortList(id, requests, search) {
  const rows = groupRequests(requests);
  const isNewSearch = (appliedSearches.get(id) || '') !== search;
  if (!holdIfInUse(id) || isNewSearch) {
    appliedSearches.set(id, search);
    renderList(id, variedFirst(rows).slice(0, denialRows));
    byId(`${id}-section`).hidden = !rows.length;
  }
  return Math.max(rows.length - denialRows, 0);
}

/** @param {string} id @param {Request[]} requests @param {number|undefined} omitted @param {string} search */
function renderWouldDeny(id, requests, omitted, search) {
  const more = renderShortList(id, requests, search);
  const sentences = [];
  if (!requests.length) sentences.push('No kept request matches.');
  if (more) sentences.push(`… and ${plural(more, 'more row')}.`);
  if (omitted) sentences.push(describeOmittedDryRun(omitted));
  setText(byId(`${id}-note`), sentences.join(' '));
  // An empty result must not pass for proof that nobody would be denied.
  if (omitted) byId(`${id}-section`).hidden = false;
}

/** Shows the response to `recentPath`. @param {Recent} recent */
export function renderRecent(recent) {
  if (view.tab() === 'requests') {
    renderRequestsTab(recent);
    return;
  }
  renderLatest(groupRequests(recent.requests));
  const search = view.get('policy-search');
  /** @param {Request} r */
  const isFound = r => matchesSearch(r, 'policy-search');
  renderShortList('denials', recent.requests.filter(isDenial).filter(isFound), search);
  renderWouldDeny('would-deny', (recent.dry_run || []).filter(isFound), recent.dry_run_omitted, search);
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
  if (isVisible && isLive() && !paused) live.start(streamQuery(), !isNewList);
}

/** @param {string} name */
const field = name => /** @type {HTMLInputElement} */ (byId('filter').querySelector(`[name=${name}]`));

/** Resets the list if the tab, the source or the filter in the URL has changed. */
export function applyView() {
  const wanted = JSON.stringify([view.tab(), isLive(), filterNames.map(view.get), selection.current()]);
  if (wanted === appliedView) return;
  appliedView = wanted;
  for (const name of filterNames) field(name).value = view.get(name);
  const [recentButton, liveButton] = byId('sources').children;
  setAttributes(recentButton, {'aria-pressed': String(!isLive())});
  setAttributes(liveButton, {'aria-pressed': String(isLive())});
  setText(byId('selection-text'), selection.describe());
  byId('selection').hidden = !selection.describe();
  byId('dry-run-section').hidden = true;
  filterError.clear();
  paused = false;
  maxRows = pageRows;
  groups = [];
  renderPage();
  syncStream(true);
}

/** Opens the requests with a new filter. @param {view.Settings} filter @param {selection.Selection} [selected] */
export function show(filter, selected = {}) {
  const cleared = Object.fromEntries(filterNames.map(name => [name, '']));
  view.set({...cleared, live: '', ...filter, ...selection.toSettings(selected), tab: 'requests'});
  byId('requests-title').focus({preventScroll: true});
}

export function init() {
  byId('sources').append(button('Recent denials and failures', () => view.set({live: ''})));
  byId('sources').append(button('Live', () => view.set({live: '1'})));
  byId('latest-all').append(button('Show all', () => show({}), 'link'));
  byId('denials-all').append(button('Show all', () => show({status: 'denied', text: view.get('policy-search')}), 'link'));
  byId('would-deny-all').append(button('Show all', () => show({status: 'dry-run', text: view.get('policy-search')}), 'link'));
  byId('dry-run-all').append(button('Show all', () => {
    view.set({status: 'dry-run'});
    byId('requests-title').focus();
  }, 'link'));
  byId('selection').append(button('Clear the selection', () => {
    byId('requests-title').focus({preventScroll: true}); // the button is about to be hidden
    view.set(selection.toSettings({}));
  }, 'link'));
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
