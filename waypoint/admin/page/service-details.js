// @ts-check
// The details of one Service: its charts, routes, endpoints, policies and callers.
import {createChart, metrics, updateChart} from './charts.js';
import {describeConnections, troubleFirst} from './connections.js';
import {element, find, setText, syncChildren} from './dom.js';
import {formatPercent, formatRate, formatTime, plural, shortCaller, shortHost} from './format.js';
import {addRequests, noRequests, unmatchedDenials} from './model.js';

/**
 * Parts of the response of /services for one host.
 * @typedef {{cluster: string, address: string, workload?: string, pod?: string, health: string, active: number,
 *   requests: number, errors: number, remote_cluster?: string, gateway?: boolean}} Endpoint
 * @typedef {{host: string, port?: string, subset?: string, percent: number}} Backend
 * @typedef {{name: string, port: string, source?: string, matches?: string[], backends?: Backend[], action?: string}} Rule
 */

/**
 * @typedef {import('./model.js').Counts} Counts
 * @typedef {import('./services.js').Data} Data
 * @typedef {import('./services.js').Service} Service
 * @typedef {{label: string, text?: string}} Item a stable label and a changing text
 */

const maxCallers = 20;
const outOfDate = 'out of date';

/** Returns the error rate that clients would see without retries. @param {Counts} counts */
export const attemptErrorRate = ({requests, errors, denied, retries = 0}) => (errors + retries) / (requests - denied + retries);

export function createDetails() {
  /** @param {string} title */
  const createList = title => element('div', '', element('h3', '', title), element('ul', `rows ${title.toLowerCase()}`));
  const cell = element('td', '',
    element('ul', 'rows unsupported bad'),
    element('div', 'charts', ...Object.keys(metrics).map(createChart)),
    element('p', 'hint changes'),
    element('div', 'lists', ...['Routes', 'Endpoints', 'Policies', 'Callers'].map(createList)));
  cell.colSpan = 8;
  return element('tr', 'open', cell);
}

/** @param {Counts} c @param {Data} data */
function describeCounts(c, {interval, stale}) {
  if (stale) return outOfDate;
  if (!interval.hasRates) return 'measuring…';
  const parts = [`${formatRate(c.requests / interval.seconds)} requests/s`];
  if (c.errors) parts.push(`${formatPercent(c.errors / (c.requests - c.denied))} errors`);
  if (c.retries) parts.push(`${formatPercent(attemptErrorRate(c))} errors before retries`);
  if (c.denied) parts.push(`${formatPercent(c.denied / c.requests)} denied`);
  return parts.join(', ');
}

/** @param {Backend} backend @param {boolean} withShare */
function describeBackend({host, port, subset, percent}, withShare) {
  const parts = [port ? `${shortHost(host)}:${port}` : shortHost(host)];
  if (withShare) parts.unshift(`${Number(percent.toFixed(2))}%`);
  if (subset) parts.push(`subset ${subset}`);
  return parts.join(' ');
}

/**
 * Describes a rule as, for example, "path /cart* → 90% cart.shop:80, 10% canary.shop:80",
 * with its source and traffic. The proxy counts requests by route name, so rules with
 * the same name share their counts.
 * @param {Rule} rule @param {Service} s @param {Data} data @returns {Item}
 */
function ruleItem(rule, s, data) {
  const {name, port, backends = []} = rule;
  const condition = rule.matches?.join(' and ') || 'Any request';
  const target = rule.action || backends.map(b => describeBackend(b, backends.length > 1)).join(', ');
  const counts = noRequests();
  for (const route of data.traffic.get(s.host)?.routes || []) {
    const isOfRule = route.route === (name || '-') && String(route.port) === port;
    if (isOfRule) addRequests(counts, route);
  }
  let traffic = describeCounts(counts, data);
  const sharing = (s.rules || []).filter(r => r.name === name && r.port === port).length;
  if (sharing > 1 && data.interval.hasRates) traffic += ` for ${sharing} rules together`;
  const source = rule.source || `route ${name || 'without a name'}`;
  return {label: `${condition} → ${target}`, text: `Port ${port} · ${source} · ${traffic}`};
}

/** @param {Endpoint} e @param {boolean} stale @returns {Item} */
function endpointItem(e, stale) {
  const [, port, kind = ''] = e.cluster.split('|');
  const address = e.address.replace(/^envoy:\/\/[^/]*\//, '');
  const name = e.gateway ? 'east-west gateway' : e.pod || e.workload;
  let label = name ? `${name} (${address})` : address;
  if (e.remote_cluster) label += ` in cluster ${e.remote_cluster}`;
  label += ` for ${kind.replace('/', ' subset ')} port ${port}`;
  const traffic = kind.startsWith('tcp') ? `${e.active} open, ${plural(e.requests, 'connection')}`
    : `${e.active} in flight, ${plural(e.requests, 'request')}`;
  const state = `${e.health}, ${traffic}, ${plural(e.errors, 'error')}`;
  return {label, text: stale ? outOfDate : state};
}

/** The proxy does not count a policy's decisions by Service. @param {string} policy @param {Data} data @returns {Item} */
function policyItem(policy, {interval, stale}) {
  const counters = (interval.now.policies || []).filter(p => p.policy === policy && p.decisions > 0);
  const counts = counters.map(p => `${p.decisions} ${p.result}${p.enforcement === 'dry_run' ? ' (dry run)' : ''}`);
  const text = counts.length ? `${counts.join(', ')} since startup, for all Services together` : 'No decisions since startup';
  return {label: policy, text: stale ? outOfDate : text};
}

/** @param {string} host @param {'enforced'|'dry_run'} enforcement @param {Data} data @returns {Item[]} */
function unmatchedItems(host, enforcement, {interval, stale}) {
  const unmatched = unmatchedDenials(interval, enforcement).find(u => u.service === host);
  if (!unmatched) return [];
  const isDryRun = enforcement === 'dry_run';
  const denials = plural(unmatched.denials, isDryRun ? 'would-be denial' : 'denial');
  const period = isDryRun ? 'under its current ALLOW policies' : 'since startup';
  const text = `${denials} of this Service ${period}, because no ALLOW rule matched`;
  return [{label: isDryRun ? '(no policy matched) in a dry run' : '(no policy matched)', text: stale ? outOfDate : text}];
}

/** Returns the Service's policies, and the denials that none of them accounts for. @param {Service} s @param {Data} data @returns {Item[]} */
function policyItems({host, policies = []}, data) {
  if (!policies.length) return [];
  return [
    ...policies.map(p => policyItem(p, data)),
    ...unmatchedItems(host, 'enforced', data),
    ...unmatchedItems(host, 'dry_run', data),
  ];
}

/** @param {import('./model.js').Edge} edge @param {Data} data @returns {Item} */
function callerItem(edge, data) {
  const parts = [];
  if (edge.usesHTTP) parts.push(describeCounts(edge.http, data));
  if (edge.tcpTotal.new) parts.push(describeConnections(edge, data.interval));
  return {label: shortCaller(edge.caller), text: data.stale ? outOfDate : parts.join(' · ')};
}

/** @param {Service} s @param {Data} data @returns {Item[]} */
function callerItems(s, data) {
  const callers = data.edges.filter(e => e.service === s.host);
  callers.sort((a, b) => b.http.requests - a.http.requests || troubleFirst(a, b));
  const items = callers.slice(0, maxCallers).map(e => callerItem(e, data));
  const more = callers.length - items.length;
  return more ? [...items, {label: `… and ${plural(more, 'more caller')}`}] : items;
}

/** @param {Service} s @param {import('./charts.js').History} history */
function describeChanges(s, history) {
  const own = history.services?.[s.host];
  if (!own) return 'No request or connection of this Service has ended in the last 15 minutes.';
  const latest = own.changes?.at(-1);
  if (latest) {
    return `Dashed lines mark changes to this Service's configuration or endpoints, most recently at ${formatTime(latest)}. ` +
      'Dotted lines mark other changes.';
  }
  if (history.changes?.length) return 'Dotted lines mark configuration changes to other Services.';
  return 'The configuration has not changed in this period.';
}

/** @param {HTMLElement} list @param {Item[]} items @param {string} [ifEmpty] */
function renderItems(list, items, ifEmpty) {
  /** @type {Item[]} */
  const shown = items.length || !ifEmpty ? items : [{label: ifEmpty}];
  syncChildren(list, shown.map((item, i) => ({...item, key: `${i} ${item.label}`})), item => item.key,
    item => element('li', '', item.label, element('div', 'hint')),
    (li, item) => setText(find(li, '.hint'), item.text || ''));
}

/** @param {HTMLElement} tr @param {Service} s @param {import('./charts.js').Protocol} protocol @param {Data} data */
export function updateDetails(tr, s, protocol, data) {
  const {refused = [], skipped = [], rules = [], details: endpoints = []} = s;
  Object.keys(metrics).forEach((name, i) => {
    updateChart(find(tr, '.charts').children[i], data.history, {host: s.host, protocol}, name);
  });
  setText(find(tr, '.changes'), describeChanges(s, data.history));
  renderItems(find(tr, 'ul.unsupported'), [...refused, ...skipped].map(label => ({label})));
  renderItems(find(tr, 'ul.policies'), policyItems(s, data),
    'None. Any client that can reach the waypoint is allowed.');
  renderItems(find(tr, 'ul.routes'), rules.map(rule => ruleItem(rule, s, data)), 'No HTTP routes.');
  renderItems(find(tr, 'ul.endpoints'), endpoints.map(e => endpointItem(e, data.stale)),
    "None. Check the Service's selector and targetPort, and that its pods are ready.");
  renderItems(find(tr, 'ul.callers'), callerItems(s, data), 'None seen.');
}
