// @ts-check
// Derives the list of problems from /top.
import {capitalize} from './format.js';
import {ageOf, endOf, increases, isCurrent, policyRates} from './model.js';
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
 * was last seen `age` milliseconds ago, which does not mean that it was fixed.
 * @typedef {'proxy'|'failure'|'failed_open'|'retried'|'client'|'denial'|'application'} Kind
 * @typedef {'request'|'connection'} Unit
 * @typedef {{key: string, kind: Kind, active: boolean, age: number, title: string, hint: string,
 *   rate: number, count: number, services: string[], details: string[], filter?: {status?: string, cause?: string},
 *   latest?: {last?: string, request?: string, source?: string}, clients?: string[], since?: string, units?: Unit[]}} Problem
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
 * @param {Interval} interval @param {Request[]} denied the denials in /recent, which has more clients than /top
 */
export function findProblems(interval, denied) {
  const problems = [
    ...proxyProblems(interval.now),
    ...groupFailures(interval, 'failure', serviceFailures),
    ...groupFailures(interval, 'failed_open', top => top.failed_open),
    ...groupFailures(interval, 'retried', top => top.retried),
    ...groupFailures(interval, 'client', top => top.failures?.filter(f => f.client_error)),
    ...denials(interval, denied),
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

/**
 * Groups failures by cause, or application responses by status.
 * @param {Interval} interval @param {Kind} kind @param {(top: Top) => Failure[]|null|undefined} listOf
 */
function groupFailures({now, before, seconds}, kind, listOf) {
  const byStatus = kind === 'application';
  /** @param {Failure} f */
  const groupOf = f => byStatus ? String(f.status) : f.cause;
  const recent = increases(listOf(now), listOf(before), f => [f.cause, f.cluster, f.service, f.route, f.id], ['count']);
  const recentByGroup = Map.groupBy(recent, groupOf);
  return [...Map.groupBy(listOf(now) || [], groupOf)].map(/** @returns {Problem} */ ([key, all]) => {
    const active = all.filter(f => isActive(now, kind, f));
    const shown = active.length ? active : all;
    const reasons = distinct(shown.map(f => f.reason));
    const hasOneReason = reasons.length === 1;
    const summary = byStatus ? `applications responded with status ${key}` : now.causes?.[key] || key;
    return {
      key: `${kind} ${key}`,
      kind,
      active: active.length > 0,
      age: ageOf(now, shown[0].last),
      title: (titlePrefixes[kind] || '') + (hasOneReason ? reasons[0] : summary),
      details: hasOneReason ? [] : reasons,
      hint: shown[0].look_at || 'Check the service.',
      latest: shown[0],
      filter: byStatus ? {status: key} : {cause: key},
      rate: sumCounts(recentByGroup.get(key) || []) / seconds,
      count: sumCounts(all),
      units: unitsOf(all.map(f => Boolean(f.request || f.status))),
      services: distinct(shown.map(f => f.service)).sort(),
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
 * Returns all denials as one problem, because they are often intended.
 * @param {Interval} interval @param {Request[]} denied @returns {Problem[]}
 */
function denials(interval, denied) {
  const {now} = interval;
  /** @param {import('./model.js').Policy} p */
  const hasDenied = p => p.result === 'denied' && p.enforcement !== 'dry_run' && p.decisions > 0;
  const policies = policyRates(interval).filter(hasDenied);
  if (!policies.length) return [];
  const examples = [...now.denials || [], ...denied];
  const current = examples.filter(r => isCurrent(now, endOf(r)));
  const shown = current.length ? current : examples;
  const reasons = distinct(shown.length ? shown.map(describeDenial) : policies.map(describeDenial)).sort();
  const hasOneReason = reasons.length === 1;
  const rate = policies.reduce((sum, p) => sum + p.rate, 0);
  const [latest] = examples;
  const units = unitsOf(examples.map(isHTTP));
  return [{
    key: 'denied',
    kind: 'denial',
    active: rate > 0 || current.length > 0,
    age: ageOf(now, latest && endOf(latest)),
    filter: {status: 'denied'},
    title: hasOneReason ? `Denied: ${reasons[0]}` : `${capitalize(describeUnits(units))} are denied for ${reasons.length} reasons`,
    details: hasOneReason ? [] : reasons,
    hint: 'If a denial is not intended, compare the request with the rule that it names.',
    latest: latest && {last: endOf(latest), request: latest.method && `${latest.method} ${latest.path}`, source: latest.client},
    clients: distinct(shown.map(r => r.client)).sort(),
    rate,
    units,
    count: policies.reduce((sum, p) => sum + p.decisions, 0),
    services: distinct(shown.map(r => r.service)).sort(),
  }];
}
