// @ts-check
// The lists of requests: the recent ones from /recent, and the live ones from /tap.
import {button, byId, setAttributes, setText, syncChildren} from './dom.js';
import {plural, shortIdentity} from './format.js';
import {groupRequests, isDenial, repeatKey, variedFirst} from './request-groups.js';
import {createRequestRow, requestKey} from './request-row.js';
import * as view from './view.js';

/** @typedef {import('./request-row.js').Request} Request @typedef {import('./request-groups.js').Group} Group */

/** The rows in a list, until the reader asks for more, and the rows in the other views. */
const pageRows = 30, overviewRows = 3, denialRows = 5;

/** The parameters of /tap and /recent, which are also the form's fields and the view's settings. @type {view.Setting[]} */
const filterNames = ['service', 'path', 'client', 'status', 'cause'];

/** @type {AbortController|undefined} */ let stream;
/** The source and filter that the list was last set up for. @type {string|undefined} */ let appliedView;
/** The rows of the recent requests. @type {Group[]} */ let groups = [];
let paused = false, maxRows = pageRows;

const isLive = () => view.get('live') !== '';
const filterQuery = () => String(new URLSearchParams(filterNames.filter(view.get).map(name => [name, view.get(name)])));

/** Returns the path of the recent requests that the current view shows, if it shows any. */
export function recentPath() {
  if (view.tab() === 'requests') return isLive() || paused ? undefined : `recent?${filterQuery()}`;
  return view.tab() === 'configuration' ? undefined : 'recent';
}

/** Reports whether the reader is using an element of a list, which must then stay in place. @param {HTMLElement} list */
const isInUse = list => list.matches(':hover, :focus-within') && list.childElementCount > 0 ||
  !getSelection()?.isCollapsed && list.contains(getSelection()?.anchorNode || null);

/** @param {Group} group */
const groupKey = ({request, count, atLeast}) => requestKey(request) + count + atLeast;

/** @param {string} id @param {Group[]} rows @param {Group} [withCommand] the row whose command is open */
function renderList(id, rows, withCommand) {
  const unique = [...new Map(rows.map(g => [groupKey(g), g])).values()];
  syncChildren(byId(id), unique, groupKey, g => createRequestRow(g, g === withCommand));
}

function renderPage() {
  renderList('requests', groups.slice(0, maxRows));
  byId('more-requests').hidden = groups.length <= maxRows;
}

/** Shows the response to `recentPath`. @param {Request[]} requests */
export function renderRecent(requests) {
  if (view.tab() === 'requests') {
    if (isLive() || paused || isInUse(byId('requests'))) return;
    groups = groupRequests(requests);
    renderPage();
    setText(byId('tap'), requests.length ? `${plural(groups.reduce((sum, g) => sum + g.count, 0), 'request')} listed, newest first. Repeats share a row. Queries and header values are not kept.`
      : `No denied or failed requests${filterQuery() ? ' match the filter' : ' since the waypoint started'}. Select Live to see successful ones.`);
    return;
  }
  // An application's own 404 is less urgent than anything that the waypoint did.
  /** @param {Group} group */
  const isMinor = ({request: r}) => Number(!r.reason && !r.failed_open);
  const rows = groupRequests(requests);
  const latest = variedFirst(rows).sort((a, b) => isMinor(a) - isMinor(b)).slice(0, overviewRows);
  const denied = variedFirst(rows.filter(({request: r}) => isDenial(r) && view.matches('policy-search', r.service, shortIdentity(r.client || ''), r.path, r.policy, r.reason)));
  if (!isInUse(byId('latest'))) renderList('latest', latest, latest.find(g => g.request.explain));
  if (!isInUse(byId('denials'))) renderList('denials', denied.slice(0, denialRows));
  byId('latest-section').hidden = !latest.length;
  byId('denials-section').hidden = !denied.length;
}

/**
 * Adds r at the top of the live list. A failure replaces the row of its previous occurrence.
 * @param {Request} r @param {boolean} atLeast whether the stream has skipped requests
 */
function addLiveRow(r, atLeast) {
  const list = byId('requests'), key = repeatKey(r), failed = r.reason || r.failed_open || r.retried || (r.status || 0) >= 400;
  const previous = /** @type {HTMLElement[]} */ ([...list.children]).find(row => failed && row.dataset.repeat === key);
  const count = Number(previous?.dataset.count || 0) + 1;
  if (previous && isInUse(previous)) {
    previous.dataset.count = String(count);
    return;
  }
  const row = createRequestRow({request: r, count, atLeast});
  Object.assign(row.dataset, {repeat: key, count});
  previous?.remove();
  list.prepend(row);
  while (list.childElementCount > 2 * pageRows) list.lastElementChild?.remove();
}

/** Streams requests until the view changes. */
async function streamLive() {
  const current = new AbortController(), status = byId('tap');
  stream = current;
  try {
    const response = await fetch(`tap?${filterQuery()}`, {signal: current.signal});
    if (!response.ok || !response.body) throw new Error((await response.text()).trim());
    setText(status, 'Waiting for requests.');
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = '', skipped = false; ;) {
      const {done, value} = await reader.read();
      if (done) throw new Error('the waypoint closed the stream');
      const lines = (rest + value).split('\n');
      rest = lines.pop() || '';
      for (const text of lines) {
        const line = /** @type {Request} */ (JSON.parse(text));
        if (line.missed && !skipped) {
          skipped = true;
          for (const count of byId('requests').querySelectorAll('.count')) count.textContent = (count.textContent || '').replace(/\+?$/, '+');
        }
        if (line.at) addLiveRow(line, skipped);
        if (line.missed) setText(status, `${line.missed} more requests were skipped. Use a filter to narrow the list.`);
        else if (line.at) setText(status, 'Showing requests as they complete.');
      }
    }
  } catch (e) {
    if (!current.signal.aborted) setText(status, `Cannot show live requests: ${e instanceof Error ? e.message : e}`);
  }
}

/** Starts or stops the stream, which runs only while someone can see it. */
export function syncStream() {
  stream?.abort();
  setText(byId('pause'), paused ? 'Resume' : 'Pause');
  setText(byId('tap'), paused ? 'Paused.' : '');
  if (view.tab() === 'requests' && isLive() && !paused && !document.hidden) void streamLive();
}

/** @param {string} name */
const field = name => /** @type {HTMLInputElement} */ (byId('filter').querySelector(`[name=${name}]`));

/** Resets the list if the tab, the source or the filter in the URL has changed. */
export function applyView() {
  const wanted = [view.tab(), isLive(), filterQuery()].join();
  if (wanted === appliedView) return;
  appliedView = wanted;
  for (const name of filterNames) field(name).value = view.get(name);
  [...byId('sources').children].forEach((b, i) => {
    setAttributes(b, {'aria-pressed': String(Boolean(i) === isLive())});
  });
  paused = false;
  maxRows = pageRows;
  groups = [];
  renderPage();
  syncStream();
}

/** Opens the requests with a new filter. @param {view.Settings} filter */
export function show(filter) {
  view.set({...Object.fromEntries(filterNames.map(name => [name, filter[name] || ''])), tab: 'requests', live: filter.live || ''});
  byId('requests-title').focus({preventScroll: true});
}

export function init() {
  byId('sources').append(button('Recent denials and failures', () => view.set({live: ''})), button('Live', () => view.set({live: '1'})));
  byId('latest-all').append(button('Show all', () => show({}), 'link'));
  byId('denials-all').append(button('Show all', () => show({status: 'denied'}), 'link'));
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
    appliedView = undefined; // restarts a broken stream even if the filter is the same
    view.set(Object.fromEntries(filterNames.map(name => [name, field(name).value.trim()])));
  });
}
