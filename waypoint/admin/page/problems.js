// @ts-check
// The headline and the list of problems.
import {button, byId, copyText, element, find, setAttributes, setText, syncChildren, syncList} from './dom.js';
import {formatAge, formatRate, formatTime, plural, shortHost, shortIdentity} from './format.js';
import * as requests from './requests.js';
import * as view from './view.js';

/** @typedef {import('./model.js').Problem} Problem @typedef {import('./model.js').Top} Top @typedef {import('./model.js').Traffic} Traffic */

/** Causes that are not active get only a few rows, so that they do not push the Services off the screen. */
const maxProblems = 20, maxEarlierProblems = 3, maxServicesPerProblem = 60, maxClientsInSummary = 8;

/** The latest state of each problem's element, for its buttons. @type {WeakMap<Element, Problem>} */
const shownProblems = new WeakMap();

/** @param {Top} top @param {Problem[]} problems @param {number} serviceCount @param {Map<string, Traffic>} traffic */
function headline(top, problems, serviceCount, traffic) {
  if (top.waiting) return {text: `Not ready: ${top.waiting}`, className: 'bad'};
  /** @param {Problem['kind']} kind */
  const active = kind => problems.filter(p => p.active && p.kind === kind);
  const failures = active('failure'), own = active('proxy');
  const withErrors = [...traffic].filter(([, t]) => t.errors > 0).map(([host]) => host);
  if (failures.length || withErrors.length) {
    const n = new Set([...failures.flatMap(p => p.services), ...withErrors]).size;
    const subject = n ? `${n} of ${plural(Math.max(serviceCount, n), 'service')} ${n === 1 ? 'is' : 'are'}` : 'Requests are';
    return {text: `${subject} failing${failures.length ? ` (${plural(failures.length, 'cause')})` : ''}`, className: 'bad'};
  }
  if (active('failed_open').length) return {text: 'Requests are skipping a filter that fails', className: 'bad'};
  if (own.length) {
    return {text: `No services are failing, but the waypoint has ${own.length === 1 ? 'a problem' : `${own.length} problems`}`, className: 'bad'};
  }
  if (active('retried').length) return {text: 'Requests succeed only after retries', className: 'warn'};
  const ages = problems.filter(p => p.kind === 'failure' || p.kind === 'failed_open').map(p => p.age);
  const hasTraffic = [...traffic.values()].some(t => t.requests);
  if (ages.length) {
    return {text: `${hasTraffic ? 'No requests are failing now' : 'No traffic at the moment'}; the last failure was ${formatAge(Math.min(...ages))}`, className: ''};
  }
  if (problems.some(p => p.kind === 'denial')) {
    return {text: `No failures; some requests ${active('denial').length ? 'are' : 'were'} denied by policy`, className: ''};
  }
  if (active('application').length) return {text: 'No failures; some applications reject requests', className: ''};
  return {text: hasTraffic ? 'No requests are failing' : 'No failures; no traffic at the moment', className: ''};
}

/** @param {Problem} problem */
function describeOccurrence({latest, count, since}) {
  if (since) return `Since ${new Date(since).toLocaleString()}.`;
  const total = `${plural(count, 'request')} since startup.`;
  if (!latest) return total;
  return `${total} Most recent at ${formatTime(latest.last || '')}: ${latest.request || 'TCP'} from ${shortIdentity(latest.source || 'an unknown client')}.`;
}

/** Returns, for example, "Clients: shop/web, shop/cron". @param {Problem} problem @param {number} limit */
function describeClients({clients = []}, limit) {
  const names = clients.slice(0, limit).map(shortIdentity).join(', '), more = clients.length - limit;
  return names && `${clients.length === 1 ? 'Client' : 'Clients'}: ${names}${more > 0 ? ` and ${more} more` : ''}`;
}

/** @param {Problem} p */
const summaryOf = p => [
  `waypoint ${byId('name').textContent}: ${p.title}`, ...p.details, p.hint,
  p.services.length ? `Services: ${p.services.map(shortHost).join(', ')}` : '', describeClients(p, Infinity), describeOccurrence(p),
].filter(Boolean).join('\n');

/** @param {Problem} problem */
function createProblem(problem) {
  const actions = element('p', '');
  const details = element('details', '',
    element('summary', '', element('b', 'badge'), element('span', 'subject', element('span', 'title'), element('div', 'hint clients')), element('span', 'scope')),
    element('div', 'body', element('p', 'advice'), element('ul', 'reasons'), element('ul', 'names'), element('p', 'all-clients'), element('p', 'occurrence'), actions));
  const current = () => shownProblems.get(details) || problem;
  if (problem.filter) {
    actions.append(button('Show these requests', () => {
      const {services, filter} = current();
      requests.show({service: services.length === 1 ? services[0] : '', ...filter});
    }), ' ');
  }
  actions.append(button('Copy summary', () => void copyText(actions, summaryOf(current()))));
  return details;
}

/** @param {HTMLElement} details @param {Problem} p */
function updateProblem(details, p) {
  shownProblems.set(details, p);
  const tone = !p.active || p.kind === 'application' ? 'idle' : p.kind === 'denial' || p.kind === 'retried' ? 'warn' : 'bad';
  setAttributes(details, {class: tone});
  const seen = Number.isFinite(p.age) ? `seen ${formatAge(p.age)}` : 'seen earlier';
  const state = p.rate ? `${formatRate(p.rate)}/s` : p.since ? 'ongoing' : seen;
  setText(find(details, 'summary b'), state, `badge ${tone}`);
  setText(find(details, '.title'), p.title);
  setText(find(details, '.scope'), p.services.length === 1 ? shortHost(p.services[0]) : p.services.length ? plural(p.services.length, 'service') : '');
  setText(find(details, '.clients'), describeClients(p, maxClientsInSummary));
  setText(find(details, '.all-clients'), (p.clients?.length || 0) > maxClientsInSummary ? describeClients(p, Infinity) : '');
  setText(find(details, '.advice'), p.hint);
  syncList(find(details, '.reasons'), p.details.slice(0, maxProblems));
  const more = p.services.length - maxServicesPerProblem;
  syncList(find(details, '.names'), p.services.slice(0, maxServicesPerProblem).map(shortHost).concat(more > 0 ? `and ${more} more` : []));
  setText(find(details, '.occurrence'), describeOccurrence(p));
}

/** @param {Top} top @param {Problem[]} problems @param {number} serviceCount @param {Map<string, Traffic>} traffic */
export function render(top, problems, serviceCount, traffic) {
  const {text, className} = headline(top, problems, serviceCount, traffic);
  setText(byId('verdict'), text, className);
  const earlier = problems.filter(p => !p.active).sort((a, b) => a.age - b.age), expanded = view.get('earlier') !== '';
  const shown = [...problems.filter(p => p.active).slice(0, maxProblems), ...earlier.slice(0, expanded ? undefined : maxEarlierProblems)];
  syncChildren(byId('problems'), shown, p => p.key, createProblem, updateProblem);
  const label = expanded ? 'Show fewer earlier causes' : `Show ${plural(earlier.length - maxEarlierProblems, 'more earlier cause')}`;
  syncChildren(byId('more-problems'), earlier.length > maxEarlierProblems ? [label] : [], () => 'toggle',
    () => button('', () => view.set({earlier: view.get('earlier') ? '' : '1'}), 'link'), (toggle, text) => setText(toggle, text));
}
