// @ts-check
// The stream of live requests from /tap.
import {byId, find, isInUse, setText} from './dom.js';
import * as filterError from './filter-error.js';
import {matchesSearch, repeatKey} from './request-groups.js';
import {createRequestRow, formatCount} from './request-row.js';
import * as selection from './selection.js';

/** @typedef {import('./request-row.js').Request} Request */

const maxRows = 60;
const reconnectMillis = 2000;

/** @type {AbortController|undefined} */
let stream;
/** Whether the counts may lack requests, because the stream or the list has skipped some. */
let incomplete = false;

/** The state of the stream. A stream from a waypoint that hangs looks the same as an idle one. */
let status = '';
let isUnreachable = false;

function renderStatus() {
  const isRunning = stream !== undefined && !stream.signal.aborted;
  if (isRunning) setText(byId('tap'), isUnreachable ? 'No new requests are shown, because the waypoint is unreachable.' : status);
}

/** @param {string} text */
function setStatus(text) {
  status = text;
  renderStatus();
}

/** Says whether the page's polls reach the waypoint. @param {boolean} value */
export function setUnreachable(value) {
  isUnreachable = value;
  renderStatus();
}

/**
 * Adds r at the top of the list. A failure or would-be denial replaces the row of its previous occurrence.
 * @param {Request} r
 */
function addRow(r) {
  const list = byId('requests');
  const key = repeatKey(r);
  const hasFailed = r.reason || r.failed_open || r.retried || r.dry_run || (r.status || 0) >= 400;
  const rows = /** @type {HTMLElement[]} */ ([...list.children]);
  const previous = hasFailed ? rows.find(row => row.dataset.repeat === key) : undefined;
  const count = Number(previous?.dataset.count || 0) + 1;
  if (previous && isInUse(previous)) {
    previous.dataset.count = String(count);
    setText(find(previous, '.count'), formatCount(count, incomplete));
    return;
  }
  const row = createRequestRow({request: r, count, atLeast: incomplete});
  if (hasFailed) Object.assign(row.dataset, {repeat: key, count});
  previous?.remove();
  list.prepend(row);
  // A row that the reader is using stays until they leave it.
  for (const old of /** @type {HTMLElement[]} */ ([...list.children]).slice(maxRows)) {
    if (isInUse(old)) continue;
    old.remove();
    if (old.dataset.repeat) markCountsAsIncomplete(); // a repeat would count from one again
  }
}

function markCountsAsIncomplete() {
  incomplete = true;
  for (const count of byId('requests').querySelectorAll('.count:not(:empty)')) {
    count.textContent = (count.textContent || '').replace(/\+?$/, '+');
  }
}

/** Shows the requests in body until it ends. @param {NonNullable<Response['body']>} body */
async function showRequests(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const {done, value} = await reader.read();
    if (done) return;
    const lines = (rest + value).split('\n');
    rest = lines.pop() || '';
    for (const text of lines) {
      const line = /** @type {Request} */ (JSON.parse(text));
      if (line.missed) markCountsAsIncomplete();
      const isWanted = line.at && matchesSearch(line, 'text') && selection.includes(selection.current(), line);
      if (isWanted) addRow(line);
      if (line.missed) setStatus(`${line.missed} more requests were skipped. Use a filter to narrow the list.`);
      else if (line.at) setStatus('Showing requests as they complete.');
    }
  }
}

/** Streams requests until signal is aborted, and reconnects after an error. @param {string} query @param {AbortSignal} signal */
async function run(query, signal) {
  while (!signal.aborted) {
    let reason = 'the waypoint closed the stream';
    try {
      const response = await fetch(`tap?${query}`, {signal});
      if (response.status === 400) { // the same filter would fail again
        const message = (await response.text()).trim();
        if (!filterError.show(message)) setStatus(`Cannot show live requests: ${message}`);
        return;
      }
      if (!response.ok || !response.body) throw new Error((await response.text()).trim());
      setStatus('Waiting for requests.');
      await showRequests(response.body);
    } catch (e) {
      reason = e instanceof Error ? e.message : String(e);
    }
    if (signal.aborted) return;
    setStatus(`Cannot show live requests (${reason}). Reconnecting.`);
    markCountsAsIncomplete();
    await new Promise(resolve => setTimeout(resolve, reconnectMillis));
  }
}

export function stop() {
  stream?.abort();
}

/** @param {string} query the parameters of /tap @param {boolean} hasGap whether the list has missed requests during a pause */
export function start(query, hasGap) {
  incomplete = false;
  status = '';
  if (hasGap) markCountsAsIncomplete();
  stream = new AbortController();
  void run(query, stream.signal);
}
