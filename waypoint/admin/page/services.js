// @ts-check
// The table of services. Those that fail come first, and then rows stay where they are, by name. A click opens the service under its row.
import {$, brief, button, children, count, duration, make, rate, say} from './elements.js';
import {within} from './figures.js';

/**
 * An element of /services. What it has from policies on, it has when it is asked for alone.
 * @typedef {{cluster: string, address: string, workload?: string, health: string, active: number, requests: number, errors: number}} Endpoint
 * @typedef {{host: string, endpoints: number, healthy: number, refused?: string[], policies?: string[], routes?: string[], details?: Endpoint[]}} Service
 * @typedef {import('./figures.js').Traffic} Traffic
 */

/** How many services are shown at once. Find reaches the others. */
const shown = 50;

let chosen = '';
/** What is known of the chosen one. @type {{service: Service, callers: string[]}|undefined} */ let details;

/** @param {Service} s @param {Set<string>} failing */
function stateOf(s, failing) {
  if (failing.has(s.host)) return {rank: 0, text: '✕ failing', kind: 'bad'};
  if (s.refused?.length) return {rank: 1, text: '✕ unsupported config', kind: 'bad'};
  if (!s.endpoints) return {rank: 2, text: '✕ no endpoints', kind: 'bad'};
  if (s.healthy < s.endpoints) return {rank: 2, text: '! some endpoints unhealthy', kind: 'warn'};
  return {rank: 3, text: '✓ ready', kind: 'good'};
}

/** @typedef {{service: Service, key: string, open: boolean}} Row */

/** @param {Service[]} services @param {Set<string>} failing by host name @param {Map<string, Traffic>} traffic @param {number} seconds @param {Map<string, number>} decided by policy */
export function show(services, failing, traffic, seconds, decided) {
  const wanted = /** @type {HTMLInputElement} */ ($('find')).value.trim().toLowerCase();
  const list = services.filter(s => s.host.toLowerCase().includes(wanted)).map(s => ({s, state: stateOf(s, failing)}))
    .sort((a, b) => a.state.rank - b.state.rank || a.s.host.localeCompare(b.s.host));
  const states = new Map(list.map(({s, state}) => [s.host, state]));
  /** @type {Row[]} */ const rows = [];
  for (const {s} of list.slice(0, shown)) {
    rows.push({service: s, key: s.host, open: false});
    if (s.host === chosen && details?.service.host === chosen) rows.push({service: details.service, key: `${s.host} `, open: true});
  }
  children($('services'), rows, r => r.key, r => r.open ? opened() : row(r.service), (tr, r) => {
    if (r.open) fill(tr, r.service, traffic.get(r.service.host), seconds, decided);
    else update(tr, r.service, states.get(r.service.host) || stateOf(r.service, failing), traffic.get(r.service.host), seconds);
  });
  say($('more-services'), list.length > shown ? `… and ${list.length - shown} more. Use Search to find them.` : list.length ? '' : wanted ? 'No services match your search.' : 'No services use this waypoint.');
}

/** @param {Service} s */
function row(s) {
  const open = button(brief(s.host), () => void choose(s.host));
  open.className = 'link';
  open.title = s.host;
  return make('tr', '', make('td', 'text', open), ...Array.from({length: 7}, (_, i) => make('td', i > 2 ? 'n wide' : 'n')));
}

/** @param {HTMLElement} tr @param {Service} s @param {{text: string, kind: string}} state @param {Traffic|undefined} t @param {number} seconds */
function update(tr, s, state, t, seconds) {
  tr.querySelector('button')?.setAttribute('aria-expanded', String(s.host === chosen));
  const served = t ? t.requests - t.denied : 0, half = t && within(t.took, 0.5), most = t && within(t.took, 0.99);
  const cells = [state.text, rate((t?.requests || 0) / seconds), served ? `${Math.round(100 * (t?.errors || 0) / served)} %` : '–', rate((t?.denied || 0) / seconds),
    half === undefined ? '–' : duration(half), most === undefined ? '–' : duration(most), `${s.healthy} of ${s.endpoints}`];
  cells.forEach((text, i) => say(tr.children[i + 1], text));
  tr.children[1].className = `n ${state.kind}`;
}

/** A row for what is known of a service. */
function opened() {
  const cell = make('td', '');
  cell.colSpan = 8;
  for (const [part, title] of [['refused', ''], ['policies', 'Policies'], ['routes', 'Routes'], ['endpoints', 'Endpoints'], ['callers', 'Clients']]) {
    if (title) cell.append(make('h3', '', title));
    const list = make('ul', part === 'refused' ? 'bad' : '');
    list.dataset.part = part;
    cell.append(list);
  }
  return make('tr', 'open', cell);
}

/** @param {HTMLElement} tr @param {Service} s @param {Traffic|undefined} t @param {number} seconds @param {Map<string, number>} decided */
function fill(tr, s, t, seconds, decided) {
  /** @param {string} part @param {string[]|undefined} items each has a name, and behind a tab what changes @param {string} none */
  const list = (part, items, none) => {
    const ul = /** @type {HTMLElement} */ (tr.querySelector(`[data-part=${part}]`));
    children(ul, items?.length ? items : none ? [none] : [], i => i.split('\t')[0], () => make('li', ''), (li, i) => say(li, i.replace('\t', '')));
  };
  list('refused', s.refused, '');
  list('policies', s.policies?.map(p => `${p}\t: ${count(decided.get(p) || 0, 'decision')} since startup`), 'None. Any client that can reach the waypoint is allowed.');
  list('routes', s.routes?.map(r => `${r}\t: ${rate((t?.routes.get(r) || 0) / seconds)} requests/s`), 'None.');
  list('endpoints', s.details?.map(e => `${e.workload || ''} ${e.address} (${e.cluster})\t: ${e.health}, ${e.active} in flight, ${count(e.requests, 'request')}, ${count(e.errors, 'error')}`),
    'None. Check that the Service selector matches a ready pod.');
  list('callers', details?.callers, 'None yet, or the source labels were removed from the metrics.');
}

/** Opens a service, or closes it. @param {string} host */
async function choose(host) {
  chosen = chosen === host ? '' : host;
  details = undefined;
  await refresh();
}

/** Asks for what the open service needs, and has the page drawn. */
export async function refresh() {
  const host = chosen;
  if (host) {
    const [answer, metrics] = await Promise.all([fetch(`services?host=${encodeURIComponent(host)}`), fetch(`stats/prometheus?filter=${encodeURIComponent('^istio_(requests|tcp_connections_opened)_total')}`)]);
    const [service] = answer.ok ? /** @type {Service[]} */ (await answer.json()) : [];
    const callers = callersOf(host, metrics.ok ? await metrics.text() : '');
    if (host === chosen && service) details = {service, callers};
  }
  document.dispatchEvent(new Event('changed'));
}

/** @param {string} host @param {string} metrics in Prometheus's text format */
function callersOf(host, metrics) {
  /** @type {Map<string, number>} */ const by = new Map();
  for (const line of metrics.split('\n')) {
    /** @param {string} name */
    const label = name => line.match(new RegExp(`[{,]${name}="([^"]*)"`))?.[1] || '';
    if (label('destination_service') !== host) continue;
    const who = `${label('source_workload') || 'unknown'}.${label('source_workload_namespace') || 'unknown'}`;
    by.set(who, (by.get(who) || 0) + Number(line.slice(line.lastIndexOf(' '))));
  }
  return [...by].sort((a, b) => b[1] - a[1]).slice(0, 20).map(([who, n]) => `${who}\t: ${n}`);
}
