// @ts-check
// The lists of requests: the recent ones from /recent, and the live ones from /tap.
import {button, byId, setAttributes, setText, syncChildren} from './dom.js';
import {plural} from './format.js';
import {createRequestRow, requestKey} from './request-row.js';
import * as view from './view.js';

/** @typedef {import('./request-row.js').Request} Request */

/** The rows in a list, until the reader asks for more, and the rows in the overview. */
const pageRows = 30, overviewRows = 3;

/** The parameters of /tap and /recent, which are also the form's fields and the view's settings. @type {view.Setting[]} */
const filterNames = ['service', 'path', 'client', 'status', 'cause'];

/** @type {AbortController|undefined} */ let stream;
/** The source and filter that the list was last set up for. @type {string|undefined} */ let appliedView;
/** @type {Request[]} */ let recent = [];
let paused = false, maxRows = pageRows;

const isLive = () => view.get('live') !== '';
const filterQuery = () => String(new URLSearchParams(filterNames.filter(view.get).map(name => [name, view.get(name)])));

/** Returns the path of the recent requests that the current view shows, if it shows any. */
export function recentPath() {
  if (view.tab() === 'requests') return isLive() || paused ? undefined : `recent?${filterQuery()}`;
  return view.tab() === 'configuration' ? undefined : 'recent';
}

/** Returns the newest request of each kind. @param {Request[]} requests */
function distinct(requests) {
  /** @type {Map<string, Request>} */ const kinds = new Map();
  for (const r of requests) {
    // Quoted values and numbers vary between requests that have the same reason.
    const reason = [r.reason, r.failed_open, r.retried].join().replace(/"(?:[^"\\]|\\.)*"|\d/g, '');
    const key = JSON.stringify([r.service, r.status, r.policy, r.cause || reason]);
    if (!kinds.has(key)) kinds.set(key, r);
  }
  return [...kinds.values()];
}

/** Reports whether the reader is using an element of a list, which must then stay in place. @param {HTMLElement} list */
const isInUse = list => list.matches(':hover, :focus-within') && list.childElementCount > 0 ||
  !getSelection()?.isCollapsed && list.contains(getSelection()?.anchorNode || null);

/** @param {string} id @param {Request[]} requests @param {Request} [withCommand] the request whose command is open */
function renderList(id, requests, withCommand) {
  const unique = [...new Map(requests.map(r => [requestKey(r), r])).values()];
  syncChildren(byId(id), unique, requestKey, r => createRequestRow(r, r === withCommand));
}

function renderPage() {
  renderList('requests', recent.slice(0, maxRows));
  byId('more-requests').hidden = recent.length <= maxRows;
}

/** Shows the response to `recentPath`. @param {Request[]} requests */
export function renderRecent(requests) {
  if (view.tab() === 'requests') {
    if (isLive() || paused || isInUse(byId('requests'))) return;
    recent = requests;
    renderPage();
    setText(byId('tap'), requests.length ? `${plural(requests.length, 'request')}, newest first. Queries and header values are not kept.`
      : `No denied or failed requests${filterQuery() ? ' match the filter' : ' since the waypoint started'}. Select Live to see successful ones.`);
    return;
  }
  // An application's own 404 is less urgent than anything that the waypoint did.
  /** @param {Request} r */
  const isMinor = r => Number(!r.reason && !r.failed_open);
  const kinds = distinct(requests), latest = kinds.toSorted((a, b) => isMinor(a) - isMinor(b)).slice(0, overviewRows);
  const denied = kinds.filter(r => r.verdict === 'denied' && !r.cause).slice(0, pageRows);
  if (!isInUse(byId('latest'))) renderList('latest', latest, latest.find(r => r.explain));
  if (!isInUse(byId('denials'))) renderList('denials', denied);
  byId('latest-section').hidden = !latest.length;
  byId('denials-section').hidden = !denied.length;
}

/** @param {Request} r */
function addLiveRow(r) {
  const list = byId('requests');
  list.prepend(createRequestRow(r));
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
    for (let rest = ''; ;) {
      const {done, value} = await reader.read();
      if (done) throw new Error('the waypoint closed the stream');
      const lines = (rest + value).split('\n');
      rest = lines.pop() || '';
      for (const text of lines) {
        const line = /** @type {Request} */ (JSON.parse(text));
        if (line.at) addLiveRow(line);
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
  recent = [];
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
