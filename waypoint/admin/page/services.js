// @ts-check
// The table of Services. Selecting a Service opens its details below its row.
import {createChart, createSparkline, metrics, updateChart, updateSparkline} from './charts.js';
import {button, byId, element, find, setAttributes, setText, syncChildren} from './dom.js';
import {formatDuration, formatPercent, formatRate, formatTime, plural, shortHost, shortIdentity} from './format.js';
import {quantile} from './model.js';
import * as view from './view.js';

/**
 * An element of /services. It has policies, routes and details only if it was requested by host.
 * @typedef {{cluster: string, address: string, workload?: string, health: string, active: number, requests: number, errors: number}} Endpoint
 * @typedef {{host: string, endpoints: number, healthy: number, refused?: string[], policies?: string[], routes?: string[], details?: Endpoint[]}} Service
 */

/**
 * @typedef {import('./model.js').Traffic} Traffic
 * @typedef {{interval: import('./model.js').Interval, traffic: Map<string, Traffic>, edges: import('./model.js').Edge[],
 *   failing: Set<string>, history: import('./charts.js').History, details?: Service}} Data
 * @typedef {{rank: number, text: string, className: string}} Status
 * @typedef {{service: Service, status: Status, requests: number, denied: number, errors?: number, p50?: number, p99?: number}} Row
 */

/** The number of Services in the table. Searching and sorting reach the others. */
const maxRows = 50;
const maxCallers = 20;

/** @param {Service} s @param {Traffic|undefined} t @param {boolean} hasFailures @returns {Status} */
function statusOf(s, t, hasFailures) {
  if (hasFailures || t?.errors) return {rank: 0, text: '✕ failing', className: 'bad'};
  if (s.refused?.length) return {rank: 1, text: '✕ unsupported config', className: 'bad'};
  if (t?.denied && t.denied === t.requests) return {rank: 2, text: '! all denied', className: 'warn'};
  // A Service without endpoints can still work through routes to other Services.
  if (!s.endpoints && !t?.requests) return {rank: 3, text: '✕ no endpoints', className: 'bad'};
  if (s.healthy < s.endpoints) return {rank: 3, text: '! some endpoints unhealthy', className: 'warn'};
  return {rank: 4, text: '✓ ready', className: 'good'};
}

/** @param {Service} service @param {Data} data @returns {Row} */
function rowOf(service, {traffic, failing, interval}) {
  const t = traffic.get(service.host), allowed = t ? t.requests - t.denied : 0;
  // Right after the page opens, a failure can be older than the first sample.
  const errorsUnknown = !t || !allowed || failing.has(service.host) && !t.errors;
  return {
    service, status: statusOf(service, t, failing.has(service.host)),
    requests: (t?.requests || 0) / interval.seconds, denied: (t?.denied || 0) / interval.seconds,
    errors: errorsUnknown ? undefined : t.errors / allowed, p50: quantile(t?.durations, 0.5), p99: quantile(t?.durations, 0.99),
  };
}

/** @param {Service} s */
function createRow({host}) {
  const toggle = button(shortHost(host), () => view.set(view.get('open') === host ? {open: ''} : {open: host, 'map-service': host, 'map-caller': ''}), 'link');
  toggle.title = host;
  /** @param {string} className @param {string} [metric] */
  const cell = (className, metric) => element('td', className, element('span', 'value'), metric ? createSparkline(metric) : '');
  return element('tr', '', element('td', 'name', toggle), cell('status'), cell('n', 'rate'), cell('n', 'errors'), cell('n'),
    cell('n wide'), cell('n wide', 'p99'), cell('n wide'));
}

/** @param {HTMLElement} tr @param {Row} row @param {Data} data */
function updateRow(tr, {service, status, requests, errors, denied, p50, p99}, {history}) {
  setAttributes(find(tr, 'button'), {'aria-expanded': String(service.host === view.get('open'))});
  const cells = [
    [status.text, status.className], [formatRate(requests)], [errors === undefined ? '–' : formatPercent(errors), errors ? 'bad' : ''],
    [formatRate(denied), denied ? 'warn' : ''], ...[p50, p99].map(micros => [micros === undefined ? '–' : formatDuration(micros)]),
    [`${service.healthy} of ${service.endpoints}`],
  ];
  tr.querySelectorAll('.value').forEach((value, i) => setText(value, cells[i][0], `value ${cells[i][1] || ''}`));
  for (const name of Object.keys(metrics)) updateSparkline(find(tr, `svg.${name}`), history, service.host, name);
}

function createDetails() {
  const lists = ['Policies', 'Routes', 'Endpoints', 'Callers'].map(title =>
    element('div', '', element('h3', '', title), element('ul', title.toLowerCase())));
  const cell = element('td', '', element('ul', 'unsupported bad'), element('div', 'charts', ...Object.keys(metrics).map(createChart)),
    element('p', 'hint changes'), element('div', 'lists', ...lists));
  cell.colSpan = 8;
  return element('tr', 'open', cell);
}

/** @param {import('./model.js').Counts} counts @param {number} seconds */
const describeCounts = ({requests, errors, denied}, seconds) => [
  `${formatRate(requests / seconds)} requests/s`,
  errors && `${formatPercent(errors / (requests - denied))} errors`, denied && `${formatPercent(denied / requests)} denied`,
].filter(Boolean).join(', ');

/** @param {HTMLElement} tr @param {Service} s @param {Data} data */
function updateDetails(tr, s, {interval, traffic, edges, history}) {
  Object.keys(metrics).forEach((name, i) => updateChart(find(tr, '.charts').children[i], history, s.host, name));
  const changes = history.services?.[s.host]?.changes || [];
  setText(find(tr, '.changes'), !history.services?.[s.host] ? 'This Service has had no requests in the last 15 minutes.'
    : changes.length ? `Dashed lines mark changes to this Service's configuration or endpoints, most recently at ${formatTime(changes[changes.length - 1])}. Dotted lines mark other changes.`
      : history.changes?.length ? 'Dotted lines mark configuration changes to other Services.' : 'The configuration has not changed in this period.');

  /** @param {string} name @param {string[][]|undefined} items a stable label and a changing text each @param {string} [ifEmpty] */
  const list = (name, items, ifEmpty) => syncChildren(find(tr, `ul.${name}`), items?.length ? items : ifEmpty ? [[ifEmpty]] : [],
    item => item[0], () => element('li', ''), (li, item) => setText(li, item.join(': ')));
  /** @param {string} policy */
  const decisions = policy => (interval.now.policies || []).reduce((sum, p) => sum + (p.policy === policy ? p.decisions : 0), 0);
  const routes = traffic.get(s.host)?.routes || [];

  list('unsupported', s.refused?.map(reason => [reason]));
  list('policies', s.policies?.map(p => [p, `${plural(decisions(p), 'decision')} since startup`]),
    'None. Any client that can reach the waypoint is allowed.');
  list('routes', [
    ...routes.map(r => [`${r.route} on port ${r.port}${r.backend ? ` → ${shortHost(r.backend)}` : ''}`, describeCounts(r, interval.seconds)]),
    ...(s.routes || []).filter(name => !routes.some(r => r.route === (name || '-'))).map(name => [name || '-', '0 requests/s']),
  ].sort((a, b) => a[0].localeCompare(b[0])), 'None.');
  list('endpoints', s.details?.map(e => [
    `${e.workload || ''} ${e.address} (${e.cluster.split('|').slice(1, 3).join(' ')})`,
    `${e.health}, ${e.active} in flight, ${plural(e.requests, 'request')}, ${plural(e.errors, 'error')}`,
  ]), 'None. Check that the Service selector matches a ready pod.');
  list('callers', edges.filter(e => e.service === s.host).sort((a, b) => b.requests - a.requests).slice(0, maxCallers)
    .map(e => [shortIdentity(e.caller), describeCounts(e.recent, interval.seconds)]), 'None since this page was opened.');
}

/** Renders the table and returns the hosts in it. @param {Service[]} services @param {Data} data @returns {string[]} */
export function render(services, data) {
  const search = view.get('search').trim().toLowerCase(), open = view.get('open');
  const rows = services.filter(s => s.host.toLowerCase().includes(search)).sort((a, b) => a.host.localeCompare(b.host)).map(s => rowOf(s, data));
  view.sortRows(rows, byId('service-table'), 'sort', 'status', {
    name: r => r.service.host, status: r => r.status.rank, requests: r => r.requests, errors: r => r.errors, denied: r => r.denied,
    p50: r => r.p50, p99: r => r.p99, endpoints: r => r.service.healthy,
  });
  // A link to a Service must show it even if it sorts below the limit.
  const shown = [...rows.slice(maxRows).filter(r => r.service.host === open), ...rows.slice(0, maxRows)];
  const items = shown.flatMap(row => row.service.host === open && data.details?.host === open
    ? [{row, details: undefined}, {row, details: data.details}] : [{row, details: undefined}]);
  syncChildren(byId('services'), items, ({row, details}) => `${row.service.host}${details ? ' details' : ''}`,
    ({row, details}) => details ? createDetails() : createRow(row.service),
    (tr, {row, details}) => details ? updateDetails(tr, details, data) : updateRow(tr, row, data));
  setText(byId('more-services'), rows.length > shown.length ? `… and ${rows.length - shown.length} more. Search or sort to find them.`
    : rows.length ? '' : search ? 'No services match your search.' : 'No services use this waypoint.');
  return shown.map(row => row.service.host);
}
