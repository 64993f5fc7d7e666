// @ts-check
// The headline and the list of problems.
import {button, byId, element, find, setAttributes, setText, syncChildren, syncList} from './dom.js';
import {formatRate, formatTime, plural, shortHost, shortIdentity} from './format.js';
import * as requests from './requests.js';

/** @typedef {import('./model.js').Problem} Problem @typedef {import('./model.js').Top} Top @typedef {import('./model.js').Traffic} Traffic */

const maxProblems = 20, maxServicesPerProblem = 60;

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
  if (own.length) {
    return {text: `No services are failing, but the waypoint has ${own.length === 1 ? 'a problem' : `${own.length} problems`}`, className: 'bad'};
  }
  if (active('denial').length) return {text: 'No failures; some requests are denied by policy', className: ''};
  if (active('application').length) return {text: 'No failures; some applications respond with 404 or 429', className: ''};
  return {text: [...traffic.values()].some(t => t.requests) ? 'No requests are failing' : 'No failures; no traffic at the moment', className: ''};
}

/** @param {Problem} problem */
function describeOccurrence({latest, count, since}) {
  if (since) return `Since ${new Date(since).toLocaleString()}.`;
  const total = `${plural(count, 'request')} since startup.`;
  if (!latest) return total;
  return `${total} Most recent at ${formatTime(latest.last || '')}: ${latest.request || 'TCP'} from ${shortIdentity(latest.source || 'an unknown client')}.`;
}

/** Copies a summary to the clipboard. If the browser forbids that, it shows the text instead. @param {HTMLElement} actions @param {Problem} p */
async function copySummary(actions, p) {
  const text = [
    `waypoint ${byId('name').textContent}: ${p.title}`, p.hint,
    p.services.length ? `Services: ${p.services.map(shortHost).join(', ')}` : '', describeOccurrence(p),
  ].filter(Boolean).join('\n');
  actions.querySelector('output')?.remove();
  try {
    await navigator.clipboard.writeText(text);
    actions.append(element('output', '', ' Copied.'));
  } catch {
    actions.append(element('output', 'copy', text));
  }
}

/** @param {Problem} problem */
function createProblem(problem) {
  const actions = element('p', '');
  const details = element('details', '',
    element('summary', '', element('b', 'n'), element('span', 'title'), element('span', 'scope')),
    element('div', 'body', element('p', 'advice'), element('ul', 'reasons'), element('ul', 'names'), element('p', 'occurrence'), actions));
  const current = () => shownProblems.get(details) || problem;
  if (problem.filter) {
    actions.append(button('Show these requests', () => {
      const {services, filter} = current();
      requests.show({service: services.length === 1 ? services[0] : '', ...filter});
    }), ' ');
  }
  actions.append(button('Copy summary', () => void copySummary(actions, current())));
  return details;
}

/** @param {HTMLElement} details @param {Problem} p */
function updateProblem(details, p) {
  shownProblems.set(details, p);
  setAttributes(details, {class: p.active ? p.kind : 'resolved'});
  setText(find(details, 'summary b'), !p.active ? 'resolved' : p.rate ? `${formatRate(p.rate)}/s` : 'active');
  setText(find(details, '.title'), p.title);
  setText(find(details, '.scope'), p.services.length === 1 ? shortHost(p.services[0]) : p.services.length ? plural(p.services.length, 'service') : '');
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
  syncChildren(byId('problems'), problems.slice(0, maxProblems), p => p.key, createProblem, updateProblem);
}
