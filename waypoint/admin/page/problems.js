// @ts-check
// The headline and the list of problems.
import {button, byId, copyText, element, find, setAttributes, setText, syncChildren, syncList} from './dom.js';
import {describeUnits} from './find-problems.js';
import {formatAge, formatRate, formatTime, plural, shortHost, shortIdentity} from './format.js';
import {isBusy, serviceErrors} from './model.js';
import * as requests from './requests.js';
import * as view from './view.js';

/**
 * @typedef {import('./find-problems.js').Problem} Problem
 * @typedef {import('./model.js').Interval} Interval
 * @typedef {import('./model.js').Traffic} Traffic
 */

const maxProblems = 20;
/** Causes that are not active get only a few rows, so that they do not push the Services off the screen. */
const maxEarlierProblems = 3;
const maxServicesPerProblem = 60;
const maxClientsInSummary = 8;

/** The latest state of each problem's element, for its buttons. @type {WeakMap<Element, Problem>} */
const shownProblems = new WeakMap();

/** Returns, for example, "2 of 9 services are failing (1 cause)". @param {Set<string>} hosts @param {number} serviceCount @param {number} causes */
function describeFailing({size}, serviceCount, causes) {
  const verb = size === 1 ? 'is' : 'are';
  const subject = size ? `${size} of ${plural(Math.max(serviceCount, size), 'service')}` : 'Requests';
  return causes ? `${subject} ${verb} failing (${plural(causes, 'cause')})` : `${subject} ${verb} failing`;
}

/** @param {Interval} interval @param {Problem[]} problems @param {number} serviceCount @param {Map<string, Traffic>} traffic */
function headline({now, hasRates}, problems, serviceCount, traffic) {
  if (now.waiting) return {text: `Not ready: ${now.waiting}`, className: 'bad'};
  /** @param {Problem['kind']} kind */
  const active = kind => problems.filter(p => p.active && p.kind === kind);
  const failures = active('failure');
  const failing = new Set(failures.flatMap(p => p.services));
  for (const [host, t] of traffic) {
    if (serviceErrors(t, t.tcp)) failing.add(host);
  }
  if (failures.length || failing.size) return {text: describeFailing(failing, serviceCount, failures.length), className: 'bad'};
  if (active('failed_open').length) return {text: 'Requests are skipping a filter that fails', className: 'bad'};
  const own = active('proxy').length;
  if (own) {
    const object = own === 1 ? 'a problem' : `${own} problems`;
    return {text: `No services are failing, but the waypoint has ${object}`, className: 'bad'};
  }
  if (active('retried').length) return {text: 'Requests succeed only after retries', className: 'warn'};
  if (active('client').length) return {text: "No services are failing; some clients' requests are rejected", className: ''};
  const isIdle = hasRates && ![...traffic.values()].some(isBusy);
  const ages = problems.filter(p => p.kind === 'failure' || p.kind === 'failed_open').map(p => p.age);
  if (ages.length) {
    const state = isIdle ? 'No traffic at the moment' : 'No requests are failing now';
    return {text: `${state}; the last failure was ${formatAge(Math.min(...ages))}`, className: ''};
  }
  const denial = problems.find(p => p.kind === 'denial');
  if (denial) {
    return {text: `No failures; some ${describeUnits(denial.units)} ${denial.active ? 'are' : 'were'} denied by policy`, className: ''};
  }
  if (active('application').length) return {text: 'No failures; some applications reject requests', className: ''};
  return {text: isIdle ? 'No failures; no traffic at the moment' : 'No requests are failing', className: ''};
}

/** @param {Problem} problem */
function describeOccurrence({latest, count, since, units = ['request']}) {
  if (since) return `Since ${new Date(since).toLocaleString()}.`;
  const counted = count === 1 ? plural(count, units[0]) : `${count} ${describeUnits(units)}`;
  const total = `${counted} since startup.`;
  if (!latest) return total;
  const client = shortIdentity(latest.source || 'an unknown client');
  return `${total} Most recent at ${formatTime(latest.last || '')}: ${latest.request || 'TCP'} from ${client}.`;
}

/** Returns, for example, "Clients: shop/web, shop/cron". @param {Problem} problem @param {number} limit */
function describeClients({clients = []}, limit) {
  if (!clients.length) return '';
  const label = clients.length === 1 ? 'Client' : 'Clients';
  const names = clients.slice(0, limit).map(shortIdentity).join(', ');
  const more = clients.length - limit;
  return more > 0 ? `${label}: ${names} and ${more} more` : `${label}: ${names}`;
}

/** @param {Problem} p */
const summaryOf = p => [
  `waypoint ${byId('name').textContent}: ${p.title}`, ...p.details, p.hint,
  p.services.length ? `Services: ${p.services.map(shortHost).join(', ')}` : '', describeClients(p, Infinity), describeOccurrence(p),
].filter(Boolean).join('\n');

/** @param {Problem} problem */
function createProblem(problem) {
  const actions = element('p', '');
  const subject = element('span', 'subject', element('span', 'title'), element('div', 'hint clients'));
  const summary = element('summary', '', element('b', 'badge'), subject, element('span', 'scope'));
  const body = element('div', 'body',
    element('p', 'advice'), element('ul', 'reasons'), element('ul', 'names'),
    element('p', 'all-clients'), element('p', 'occurrence'), actions);
  const details = element('details', '', summary, body);
  const current = () => shownProblems.get(details) || problem;
  if (problem.filter) {
    actions.append(button(`Show these ${describeUnits(problem.units)}`, () => {
      const {filter = {}, selection} = current();
      requests.show(filter, selection);
    }), ' ');
  }
  actions.append(button('Copy summary', () => void copyText(actions, summaryOf(current()))));
  return details;
}

/** @param {Problem} p */
function toneOf({active, kind}) {
  if (!active || kind === 'application') return 'idle';
  return ['denial', 'retried', 'client'].includes(kind) ? 'warn' : 'bad';
}

/** @param {Problem} p */
function describeState({rate, since, age}) {
  if (rate) return `${formatRate(rate)}/s`;
  if (since) return 'ongoing';
  return Number.isFinite(age) ? `seen ${formatAge(age)}` : 'seen earlier';
}

/** @param {Problem} p */
function describeScope({services, mayHaveMoreServices}) {
  if (services.length && mayHaveMoreServices) return `${services.length} or more services`;
  if (services.length === 1) return shortHost(services[0]);
  return services.length ? plural(services.length, 'service') : '';
}

/** @param {HTMLElement} details @param {Problem} p */
function updateProblem(details, p) {
  shownProblems.set(details, p);
  setAttributes(details, {class: toneOf(p)});
  setText(find(details, 'summary b'), describeState(p), `badge ${toneOf(p)}`);
  setText(find(details, '.title'), p.title);
  setText(find(details, '.scope'), describeScope(p));
  setText(find(details, '.clients'), describeClients(p, maxClientsInSummary));
  const hasMoreClients = (p.clients?.length || 0) > maxClientsInSummary;
  setText(find(details, '.all-clients'), hasMoreClients ? describeClients(p, Infinity) : '');
  setText(find(details, '.advice'), p.hint);
  syncList(find(details, '.reasons'), p.details.slice(0, maxProblems));
  const names = p.services.slice(0, maxServicesPerProblem).map(shortHost);
  if (p.services.length > names.length) names.push(`and ${p.services.length - names.length} more`);
  syncList(find(details, '.names'), names);
  setText(find(details, '.occurrence'), describeOccurrence(p));
}

const toggleEarlier = () => view.set({earlier: view.get('earlier') ? '' : '1'});

/** @param {Interval} interval @param {Problem[]} problems @param {number} serviceCount @param {Map<string, Traffic>} traffic */
export function render(interval, problems, serviceCount, traffic) {
  const {text, className} = headline(interval, problems, serviceCount, traffic);
  setText(byId('verdict'), text, className);
  const active = problems.filter(p => p.active).slice(0, maxProblems);
  const earlier = problems.filter(p => !p.active).sort((a, b) => a.age - b.age);
  const expanded = view.get('earlier') !== '';
  const shown = [...active, ...expanded ? earlier : earlier.slice(0, maxEarlierProblems)];
  syncChildren(byId('problems'), shown, p => p.key, createProblem, updateProblem);
  const more = earlier.length - maxEarlierProblems;
  const label = expanded ? 'Show fewer earlier causes' : `Show ${plural(more, 'more earlier cause')}`;
  syncChildren(byId('more-problems'), more > 0 ? [label] : [], () => 'toggle',
    () => button('', toggleEarlier, 'link'), (toggle, text) => setText(toggle, text));
}
