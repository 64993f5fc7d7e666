// @ts-check
// The list of live requests, streamed from /tap.
import {breakable, byId, element} from './dom.js';
import {formatDuration, formatTime, shortHost, shortIdentity} from './format.js';
import * as view from './view.js';

/**
 * A line of /tap.
 * @typedef {{at?: string, method?: string, path?: string, client?: string, service?: string, port?: number, backend?: string,
 *   rewritten_path?: string, responded_by?: string, status?: number, grpc_status?: number, flags?: string, ms?: number,
 *   verdict?: string, policy?: string, cause?: string, reason?: string, look_at?: string, endpoint?: string, missed?: number}} TapLine
 */

/** The number of requests on the page, which is more than a reader scrolls through. */
const maxRows = 200;

/** The parameters of /tap, which are also the form's fields and the view's settings. @type {view.Setting[]} */
const filterNames = ['service', 'path', 'client', 'status', 'cause'];

/** @type {AbortController|undefined} */ let stream;
/** The query string of the current stream. @type {string|undefined} */ let streamQuery;

/** @param {TapLine} line */
function addRow(line) {
  const denied = line.verdict === 'denied', status = line.status || 0;
  const failed = denied || !!line.cause || !status && !!line.method || status >= 500;
  const outcome = denied ? `denied ${status || ''}` : line.method ? status || 'no response' : line.flags || 'closed';
  const details = [
    denied && line.policy && line.policy !== 'none' && !line.reason?.includes(line.policy) && `policy ${line.policy}`,
    status >= 300 && !line.reason && line.responded_by && `response from the ${line.responded_by}`,
    line.reason, line.grpc_status && `gRPC status ${line.grpc_status}`, line.flags,
  ];
  const request = element('td', '', ...breakable(`${line.method || 'TCP'} ${shortHost(line.service || '')}:${line.port}${line.path || ''}`));
  if (line.backend || line.rewritten_path) {
    request.append(element('div', 'hint', ...breakable(`→ ${shortHost(line.backend || '')}${line.rewritten_path || ''}`)));
  }
  request.title = `${line.service} ${line.endpoint || ''}`;
  const client = element('td', '', ...breakable(shortIdentity(line.client || '')));
  client.title = line.client || '';
  const detailCell = element('td', '', details.filter(Boolean).join(' · '));
  if (line.look_at) detailCell.append(element('div', 'hint', line.look_at));

  const list = byId('requests');
  list.prepend(element('tr', '', element('td', 'n', formatTime(line.at || '')),
    element('td', failed ? 'bad' : status >= 400 ? 'warn' : '', `${failed ? '✕ ' : ''}${outcome}`), request, client,
    element('td', 'n', formatDuration(1000 * (line.ms || 0))), detailCell));
  while (list.childElementCount > maxRows) list.lastElementChild?.remove();
}

/** Streams requests until `stop` is called or the filter changes. */
export async function start() {
  stream?.abort();
  const current = stream = new AbortController(), status = byId('tap');
  status.textContent = '';
  try {
    const response = await fetch(`tap?${streamQuery}`, {signal: current.signal});
    if (!response.ok || !response.body) throw new Error((await response.text()).trim());
    status.textContent = 'Waiting for requests.';
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ''; ;) {
      const {done, value} = await reader.read();
      if (done) throw new Error('the waypoint closed the stream');
      const lines = (rest + value).split('\n');
      rest = lines.pop() || '';
      for (const text of lines) {
        const line = /** @type {TapLine} */ (JSON.parse(text));
        if (line.at) addRow(line);
        if (line.missed) status.textContent = `${line.missed} more requests were skipped. Use a filter to narrow the list.`;
        else if (line.at) status.textContent = '';
      }
    }
  } catch (e) {
    if (!current.signal.aborted) status.textContent = `Cannot show live requests: ${e instanceof Error ? e.message : e}`;
  }
}

export function stop() {
  stream?.abort();
  byId('tap').textContent = 'Stopped.';
}

/** @param {string} name */
const field = name => /** @type {HTMLInputElement} */ (byId('filter').querySelector(`[name=${name}]`));

/** Restarts the stream if the filter in the URL has changed. */
export function applyView() {
  const query = String(new URLSearchParams(filterNames.filter(view.get).map(name => [name, view.get(name)])));
  if (query === streamQuery) return;
  streamQuery = query;
  for (const name of filterNames) field(name).value = view.get(name);
  byId('requests').replaceChildren();
  void start();
}

/** Replaces the filter and scrolls to the requests. @param {view.Settings} filter */
export function show(filter) {
  view.set(Object.fromEntries(filterNames.map(name => [name, filter[name] || ''])));
  const title = byId('requests-title');
  title.scrollIntoView({behavior: matchMedia('(prefers-reduced-motion: reduce)').matches ? 'auto' : 'smooth'});
  title.focus({preventScroll: true});
}

export function init() {
  byId('pause').addEventListener('click', stop);
  byId('filter').addEventListener('submit', event => {
    event.preventDefault();
    streamQuery = undefined; // restarts a stopped stream even if the filter is the same
    view.set(Object.fromEntries(filterNames.map(name => [name, field(name).value.trim()])));
  });
}
