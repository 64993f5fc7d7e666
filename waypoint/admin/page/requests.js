// @ts-check
// Requests as they end, for as long as somebody looks.
import {$, account, brief, duration, make} from './elements.js';

/**
 * A line of /tap.
 * @typedef {{at?: string, method?: string, path?: string, client?: string, service?: string, port?: number, status?: number, grpc_status?: number,
 *   flags?: string, ms?: number, verdict?: string, policy?: string, reason?: string, look_at?: string, endpoint?: string, missed?: number}} Line
 */

/** How many requests stay on the page: more than anybody scrolls through. */
const kept = 200;

/** @param {Line} l */
function show(l) {
  const denied = l.verdict === 'denied';
  const bad = denied || !l.status && l.method || (l.status || 0) >= 500;
  const result = denied ? `✕ denied ${l.status || ''}` : `${bad ? '✕ ' : ''}${l.method ? l.status || 'no response' : l.flags || 'closed'}`;
  const why = [denied && l.policy && l.policy !== 'none' ? `policy ${l.policy}` : '', l.reason, l.look_at, l.grpc_status && `gRPC status ${l.grpc_status}`, l.flags].filter(Boolean).join(' · ');
  const request = make('td', 'text', `${l.method || 'TCP'} ${brief(l.service || '')}:${l.port}${l.path || ''}`);
  request.title = `${l.service} ${l.endpoint || ''}`;
  const client = make('td', '', account(l.client || ''));
  client.title = l.client || '';
  $('requests').prepend(make('tr', '', make('td', 'n', new Date(l.at || '').toLocaleTimeString()), make('td', bad ? 'n bad' : 'n', result), request, client,
    make('td', 'n', duration(1000 * (l.ms || 0))), make('td', 'text', why)));
  while ($('requests').childElementCount > kept) $('requests').lastElementChild?.remove();
}

/** @type {AbortController|undefined} */ let looking;

/** Shows requests until it is stopped. */
export async function look() {
  looking?.abort();
  const mine = looking = new AbortController();
  const filter = new URLSearchParams();
  for (const [name, value] of new FormData(/** @type {HTMLFormElement} */ ($('filter')))) if (value) filter.set(name, String(value));
  try {
    const answer = await fetch(`tap?${filter}`, {signal: mine.signal});
    if (!answer.ok || !answer.body) throw new Error((await answer.text()).trim());
    $('tap').textContent = 'Waiting for requests.';
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ''; ;) {
      const {done, value} = await reader.read();
      if (done) throw new Error('the waypoint closed the stream');
      const lines = (rest + value).split('\n');
      rest = lines.pop() || '';
      for (const text of lines) {
        const line = /** @type {Line} */ (JSON.parse(text));
        if (line.at) show(line);
        if (line.at || line.missed) $('tap').textContent = line.missed ? `${line.missed} more requests were skipped. Use a filter to narrow the list.` : '';
      }
    }
  } catch (e) {
    if (!mine.signal.aborted) $('tap').textContent = `Cannot show live requests: ${e instanceof Error ? e.message : e}`;
  }
}

export function stop() {
  looking?.abort();
  $('tap').textContent = 'Stopped.';
}

/** Shows only certain requests, and goes there. @param {Record<string, string>} filter by the name of its field; others are emptied */
export function only(filter) {
  const form = /** @type {HTMLFormElement} */ ($('filter'));
  for (const field of form.querySelectorAll(/** @type {'input'} */ ('input, select'))) field.value = filter[field.name] || '';
  $('requests').replaceChildren();
  void look();
  $('requests-title').scrollIntoView({behavior: matchMedia('(prefers-reduced-motion: reduce)').matches ? 'auto' : 'smooth'});
  $('requests-title').focus({preventScroll: true});
}
