// @ts-check
// The stream of live requests from /tap.
import {byId, find, isInUse, setText} from './dom.js';
import {matchesSearch, repeatKey} from './request-groups.js';
import {createRequestRow, formatCount} from './request-row.js';

/** @typedef {import('./request-row.js').Request} Request */

const maxRows = 60;
const reconnectMillis = 2000;

/** @type {AbortController|undefined} */
let stream;

/** @param {string} text */
const setStatus = text => setText(byId('tap'), text);

/**
 * Adds r at the top of the list. A failure replaces the row of its previous occurrence.
 * @param {Request} r @param {boolean} atLeast whether the stream has skipped requests
 */
function addRow(r, atLeast) {
  const list = byId('requests');
  const key = repeatKey(r);
  const hasFailed = r.reason || r.failed_open || r.retried || (r.status || 0) >= 400;
  const rows = /** @type {HTMLElement[]} */ ([...list.children]);
  const previous = hasFailed ? rows.find(row => row.dataset.repeat === key) : undefined;
  const count = Number(previous?.dataset.count || 0) + 1;
  if (previous && isInUse(previous)) {
    previous.dataset.count = String(count);
    setText(find(previous, '.count'), formatCount(count, atLeast));
    return;
  }
  const row = createRequestRow({request: r, count, atLeast});
  Object.assign(row.dataset, {repeat: key, count});
  previous?.remove();
  list.prepend(row);
  // A row that the reader is using stays until they leave it.
  for (const old of /** @type {HTMLElement[]} */ ([...list.children]).slice(maxRows)) {
    if (!isInUse(old)) old.remove();
  }
}

function markCountsAsIncomplete() {
  for (const count of byId('requests').querySelectorAll('.count:not(:empty)')) {
    count.textContent = (count.textContent || '').replace(/\+?$/, '+');
  }
}

/** Shows the requests in body until it ends. @param {NonNullable<Response['body']>} body @param {boolean} hasGap whether earlier requests were missed */
async function showRequests(body, hasGap) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let incomplete = hasGap;
  let rest = '';
  for (;;) {
    const {done, value} = await reader.read();
    if (done) return;
    const lines = (rest + value).split('\n');
    rest = lines.pop() || '';
    for (const text of lines) {
      const line = /** @type {Request} */ (JSON.parse(text));
      if (line.missed && !incomplete) markCountsAsIncomplete();
      if (line.missed) incomplete = true;
      if (line.at && matchesSearch(line, 'text')) addRow(line, incomplete);
      if (line.missed) setStatus(`${line.missed} more requests were skipped. Use a filter to narrow the list.`);
      else if (line.at) setStatus('Showing requests as they complete.');
    }
  }
}

/** Streams requests until signal is aborted, and reconnects after an error. @param {string} query @param {AbortSignal} signal */
async function run(query, signal) {
  for (let hasGap = false; !signal.aborted; hasGap = true) {
    let reason = 'the waypoint closed the stream';
    try {
      const response = await fetch(`tap?${query}`, {signal});
      if (response.status === 400) { // the same filter would fail again
        setStatus(`Cannot show live requests: ${(await response.text()).trim()}`);
        return;
      }
      if (!response.ok || !response.body) throw new Error((await response.text()).trim());
      setStatus('Waiting for requests.');
      await showRequests(response.body, hasGap);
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

/** @param {string} query the parameters of /tap */
export function start(query) {
  stream = new AbortController();
  void run(query, stream.signal);
}
