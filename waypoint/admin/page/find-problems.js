// @ts-check
// Derives the list of problems from /top.
import {capitalize} from './format.js';
import {ageOf, denialsByService, endOf, increases, isCurrent} from './model.js';
import {isDenial} from './request-groups.js';
import {isHTTP} from './request-row.js';

/**
 * @typedef {import('./model.js').Failure} Failure
 * @typedef {import('./model.js').Interval} Interval
 * @typedef {import('./model.js').ProxyProblem} ProxyProblem
 * @typedef {import('./model.js').Top} Top
 * @typedef {import('./request-row.js').Request} Request
 */

/**
 * One cause of trouble, for all Services that it affects. One that is not active
 * was last seen `age` milliseconds ago, which does not mean that it was fixed. Its
 * text, its figures and the requests that `filter` and `selection` find all cover the
 * same Services.
 * @typedef {'proxy'|'failure'|'failed_open'|'retried'|'client'|'denial'|'application'} Kind
 * @typedef {'request'|'connection'} Unit
 * @typedef {{key: string, kind: Kind, active: boolean, age: number, title: string, hint: string,
 *   rate: number, count: number, services: string[], details: string[], filter?: {status?: string, cause?: string},
 *   latest?: {last?: string, request?: string, source?: string}, clients?: string[], since?: string, units?: Unit[],
 *   selection?: import('./selection.js').Selection, mayHaveMoreServices?: boolean}} Problem
 */

/** @type {Kind[]} */
const kindsBySeverity = ['proxy', 'failure', 'failed_open', 'retried', 'client', 'denial', 'application'];

/** @type {Partial<Record<Kind, string>>} */
const titlePrefixes = {failed_open: 'Failing open: ', retried: 'Hidden by retries: ', client: 'Rejected: '};

/** @type {Record<string, string>} */
const proxyTitlePrefixes = {
  config_refused: 'Failing closed: ',
  config_behind: 'Update not applied: ',
  extension_skipped: 'Not running: ',
};

/** Returns the failures that do not lie in a client's own request. @param {Top} top */
export const serviceFailures = top => top.failures?.filter(f => !f.client_error);

/**
 * Returns the problems, with the active and the more severe ones first.
 * @param {Interval} interval @param {Request[]} requests those of /recent, which has more clients and pods than /top
 */
export function findProblems(interval, requests) {
  const problems = [
    ...proxyProblems(interval.now),
    ...groupFailures(interval, 'failure', serviceFailures, requests),
    ...groupFailures(interval, 'failed_open', top => top.failed_open),
    ...groupFailures(interval, 'retried', top => top.retried),
    ...groupFailures(interval, 'client', top => top.failures?.filter(f => f.client_error)),
    ...denials(interval, requests.filter(isDenial)),
    ...groupFailures(interval, 'application', top => top.application_responses),
  ];
  return problems.sort((a, b) =>
    Number(b.active) - Number(a.active) ||
    kindsBySeverity.indexOf(a.kind) - kindsBySeverity.indexOf(b.kind) ||
    b.services.length - a.services.length ||
    a.key.localeCompare(b.key));
}

/**
 * Reports whether f still counts as active. A guard that fails open does so for
 * as long as the waypoint reports it as a problem.
 * @param {Top} now @param {Kind} kind @param {Failure} f
 */
export function isActive(now, kind, f) {
  /** @param {ProxyProblem} p */
  const isOngoing = p => kind === 'failed_open' && p.kind === 'failing_open' && p.affects === f.service;
  return isCurrent(now, f.last) || (now.problems || []).some(isOngoing);
}

/** @param {(string|undefined)[]} texts */
const distinct = texts => [...new Set(texts.map(text => text || ''))].filter(Boolean);

/** Returns what a list counts, given whether each item is HTTP. @param {boolean[]} areHTTP @returns {Unit[]} */
function unitsOf(areHTTP) {
  if (!areHTTP.includes(false)) return ['request'];
  return areHTTP.includes(true) ? ['request', 'connection'] : ['connection'];
}

/** Returns, for example, "requests and connections". @param {Unit[]} [units] */
export const describeUnits = (units = ['request']) => units.map(unit => `${unit}s`).join(' and ');

/** @param {{count: number}[]} failures */
const sumCounts = failures => failures.reduce((sum, f) => sum + f.count, 0);

/** @param {{rate: number}[]} entries */
const sumRates = entries => entries.reduce((sum, entry) => sum + entry.rate, 0);

/**
 * Reports whether all requests that f counts name its Service. A connection to an unknown
 * port names only an address.
 * @param {Failure} f
 */
const hasOneService = f => Boolean(f.service) && !f.mixed && f.cause !== 'no_service';

/**
 * Returns the entries of one cause that its problem covers: all those of the Services
 * for which it is active, or all if there are none.
 * @template {Failure} F @param {F[]} all @param {F[]} active
 */
function coveredFailures(all, active) {
  if (!active.length || !active.every(hasOneService)) return all;
  const services = new Set(active.map(f => f.service));
  return all.filter(f => services.has(f.service) && hasOneService(f));
}

/**
 * Returns the reasons of failures. An entry counts all pods of a Service but names the
 * latest, so the others come from the recent requests.
 * @param {Failure[]} failures @param {Request[]} requests newest first
 */
function reasonsOf(failures, requests) {
  const reasons = failures.map(f => f.reason);
  const services = new Set(failures.map(f => f.service));
  const related = requests.filter(r => r.cause === failures[0].cause && services.has(r.service));
  for (const [pod, [latest]] of Map.groupBy(related, r => r.endpoint_pod || '')) {
    /** @param {string} [reason] */
    const namesPod = reason => reason?.includes(`pod ${pod}`);
    if (pod && namesPod(latest.reason) && !reasons.some(namesPod)) reasons.push(latest.reason || '');
  }
  return distinct(reasons);
}

/**
 * Groups failures by cause, or application responses by status.
 * @param {Interval} interval @param {Kind} kind @param {(top: Top) => Failure[]|null|undefined} listOf
 * @param {Request[]} [requests] recent ones, if they can add reasons
 */
function groupFailures({now, before, seconds}, kind, listOf, requests = []) {
  const byStatus = kind === 'application';
  /** @param {Failure} f */
  const groupOf = f => byStatus ? String(f.status) : f.cause;
  const totals = listOf(now) || [];
  const recent = increases(totals, listOf(before), f => [f.cause, f.cluster, f.service, f.route, f.id], ['count']);
  const entries = totals.map((f, i) => ({...f, rate: recent[i].count / seconds}));
  return [...Map.groupBy(entries, groupOf)].map(/** @returns {Problem} */ ([key, all]) => {
    const active = all.filter(f => isActive(now, kind, f));
    const covered = coveredFailures(all, active);
    const [latest] = covered;
    const services = distinct(covered.map(f => f.service)).sort();
    const reasons = reasonsOf(covered, requests);
    const isMixed = covered.some(f => f.mixed);
    const hasOneReason = reasons.length === 1 && !isMixed;
    const summary = byStatus ? `applications responded with status ${key}` : now.causes?.[key] || key;
    return {
      key: `${kind} ${key}`,
      kind,
      active: active.length > 0,
      age: ageOf(now, latest.last),
      title: (titlePrefixes[kind] || '') + (hasOneReason ? reasons[0] : summary),
      details: hasOneReason ? [] : reasons,
      hint: latest.look_at || 'Check the service.',
      latest,
      filter: byStatus ? {status: key} : {cause: key},
      selection: {kind, services: covered.every(hasOneService) ? services : []},
      rate: sumRates(covered),
      count: sumCounts(covered),
      units: unitsOf(covered.map(f => Boolean(f.request || f.status))),
      services,
      mayHaveMoreServices: isMixed,
    };
  });
}

/**
 * Returns the entry of problems for key, and adds it if necessary.
 * @param {Map<string, Problem>} problems @param {string} key @param {{title: string, hint: string, since: string}} text
 */
function proxyProblem(problems, key, text) {
  /** @type {Problem} */
  const added = {key, kind: 'proxy', active: true, age: 0, rate: 0, count: 0, services: [], details: [], ...text};
  const problem = problems.get(key) || added;
  problems.set(key, problem);
  return problem;
}

/**
 * Adds a mistake of p to problems. Its ports, Services and replicas share one entry.
 * @param {Map<string, Problem>} problems @param {ProxyProblem} p @param {import('./model.js').Mistake} mistake
 */
function addMistake(problems, p, {source, detail, effect, action}) {
  const title = `${capitalize(source)}: ${detail}.`;
  const problem = proxyProblem(problems, title, {title, hint: action, since: p.since});
  if (!problem.title.includes(effect)) problem.title += ` ${effect}.`;
  problem.services = distinct([...problem.services, ...p.services || []]);
}

/**
 * Returns the waypoint's own problems, with one entry for each reason. Ignored
 * settings are shown with the configuration, and filters that fail open with
 * their requests.
 * @param {Top} now
 */
function proxyProblems(now) {
  /** @type {Map<string, Problem>} */
  const problems = new Map();
  for (const p of now.problems || []) {
    if (p.kind === 'config_not_exactly' || p.kind === 'failing_open') continue;
    if (p.mistakes) {
      for (const mistake of p.mistakes) addMistake(problems, p, mistake);
      continue;
    }
    const problem = proxyProblem(problems, `${p.kind} ${p.reason}`, {
      title: (proxyTitlePrefixes[p.kind] || '') + p.reason,
      hint: p.look_at || "Check the waypoint's log.",
      since: p.since,
    });
    const host = p.affects?.match(/\|([^|\s]+)$/)?.[1];
    // A skipped extension names only one of its Services.
    if (p.kind !== 'extension_skipped') problem.services = distinct([...problem.services, host]);
    if (p.affects && !host) problem.details.push(p.affects);
    if (p.error) problem.details.push(p.error);
  }
  return [...problems.values()];
}

/** @param {{policy?: string, reason?: string}} denial */
function describeDenial({policy = 'none', reason}) {
  if (reason) return reason;
  return policy === 'none' ? 'Requests are denied because no ALLOW policy matches' : `Policy ${policy} is denying requests`;
}

/**
 * Returns the denials of each Service. For a replica that does not report them, its recent
 * requests give a lower bound.
 * @param {Interval} interval @param {Request[]} denied
 */
function countDenials(interval, denied) {
  const counts = denialsByService(interval, 'denied');
  const counted = new Set(counts.map(c => c.service));
  for (const [service, requests] of Map.groupBy(denied, r => r.service || '')) {
    const denials = requests.reduce((sum, r) => sum + 1 + (r.repeats || 0), 0);
    if (!counted.has(service)) counts.push({service, denials, rate: 0});
  }
  return counts;
}

/**
 * Returns the denials as one problem, because they are often intended. It covers the
 * Services that deny requests now, or all if there are none.
 * @param {Interval} interval @param {Request[]} denied @returns {Problem[]}
 */
function denials(interval, denied) {
  const {now} = interval;
  const counts = countDenials(interval, denied);
  if (!counts.length) return [];
  const allExamples = [...now.denials || [], ...denied];
  const current = new Set(allExamples.filter(r => isCurrent(now, endOf(r))).map(r => r.service));
  const active = counts.filter(c => c.rate > 0 || current.has(c.service));
  const covered = active.length ? active : counts;
  const services = covered.map(c => c.service).sort();

  const examples = allExamples.filter(r => services.includes(r.service || ''));
  const reasons = distinct(examples.map(describeDenial)).sort();
  const [latest] = examples;
  const units = unitsOf(examples.map(isHTTP));
  return [{
    key: 'denied',
    kind: 'denial',
    active: active.length > 0,
    age: ageOf(now, latest && endOf(latest)),
    filter: {status: 'denied'},
    selection: {kind: 'denial', services},
    title: denialTitle(reasons, units),
    details: reasons.length === 1 ? [] : reasons,
    hint: 'If a denial is not intended, compare the request with the rule that it names.',
    latest: latest && {last: endOf(latest), request: latest.method && `${latest.method} ${latest.path}`, source: latest.client},
    clients: distinct(examples.map(r => r.client)).sort(),
    rate: sumRates(covered),
    units,
    count: covered.reduce((sum, c) => sum + c.denials, 0),
    services,
  }];
}

/** @param {string[]} reasons @param {Unit[]} units */
function denialTitle(reasons, units) {
  if (reasons.length === 1) return `Denied: ${reasons[0]}`;
  const subject = capitalize(describeUnits(units));
  return reasons.length ? `${subject} are denied for ${reasons.length} reasons` : `${subject} are denied by policy`;
}
