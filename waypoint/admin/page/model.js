// @ts-check
// Derives rates and problems from consecutive responses of /top. A field that a
// response lacks counts as empty.

/**
 * The types of /top. All counts are totals.
 * @typedef {{requests: number, errors: number, denied: number}} Counts
 * @typedef {Counts & {service: string, port: number, route: string, backend?: string,
 *   durations?: {us: number, count: number}[]|null}} Route
 * @typedef {Counts & {caller: string, service: string, policy?: string}} Caller
 * @typedef {{policy: string, action: string, result: string, enforcement: string, decisions: number}} Policy
 * @typedef {{cause: string, id?: string, service?: string, backend?: string, cluster?: string, route?: string, reason: string,
 *   look_at?: string, request?: string, source?: string, status?: number, last?: string, count: number}} Failure
 * @typedef {{kind: string, reason: string, look_at?: string, error?: string, affects?: string, serves: string, since: string}} ProxyProblem
 * @typedef {{node?: string, at: string, since: string, state?: string, waiting?: string,
 *   control?: {connected: boolean, since: string, error?: string},
 *   replicas?: {covered: number, total: number, missing?: {pod: string, reason: string}[], error?: string},
 *   routes?: Route[]|null, callers?: Caller[]|null, policies?: Policy[]|null, failures?: Failure[]|null,
 *   application_responses?: Failure[]|null, problems?: ProxyProblem[]|null, causes?: Record<string, string>|null}} Top
 */

/**
 * The period that the page's rates cover. There is no `before` until the second response.
 * @typedef {{now: Top, before?: Top, seconds: number}} Interval
 */

/**
 * The traffic of one Service in an interval. `durations` has counts by microseconds.
 * @typedef {Counts & {durations: Map<number, number>, routes: Route[]}} Traffic
 */

/** The traffic from one caller to one Service: the totals, and the part in the interval. @typedef {Caller & {recent: Counts}} Edge */

/**
 * One cause of trouble, for all Services that it affects.
 * @typedef {{key: string, kind: 'proxy'|'failure'|'denial'|'application', active: boolean, title: string, hint: string,
 *   rate: number, count: number, services: string[], details: string[], filter?: {status?: string, cause?: string},
 *   latest?: Failure, since?: string}} Problem
 */

/**
 * The length of the interval, which is also how long a Service counts as failing
 * after its last failure. It is longer than most clients wait before they retry.
 */
const intervalMillis = 10_000;

/**
 * Appends top to samples, drops the samples that are no longer needed, and
 * returns the interval that they span.
 * @param {Top[]} samples @param {Top} top @returns {Interval}
 */
export function addSample(samples, top) {
  // After a restart, the totals are not comparable with earlier ones.
  if (samples.length && samples[0].since !== top.since) samples.length = 0;
  samples.push(top);
  while (samples.length > 2 && !(Date.parse(top.at) - Date.parse(samples[1].at) < intervalMillis && samples.length < 20)) samples.shift();
  const before = samples.length > 1 ? samples[0] : undefined;
  return {now: top, before, seconds: Math.max((Date.parse(top.at) - Date.parse(before?.at || top.since)) / 1000 || 0, 1)};
}

/** @param {Counts} now @param {Counts|undefined} before @returns {Counts} */
const subtract = (now, before) => ({
  requests: now.requests - (before?.requests || 0), errors: now.errors - (before?.errors || 0), denied: now.denied - (before?.denied || 0),
});

/** @param {Interval} interval @returns {Map<string, Traffic>} by the host name that clients called */
export function trafficByService({now, before}) {
  /** @type {Map<string, Traffic>} */ const traffic = new Map();
  /** @param {Route} r */
  const keyOf = r => JSON.stringify([r.service, r.port, r.route, r.backend]);
  const previous = new Map((before?.routes || []).map(r => [keyOf(r), r]));
  for (const route of now.routes || []) {
    const old = previous.get(keyOf(route)), counts = subtract(route, old);
    /** @type {Traffic} */
    const total = traffic.get(route.service) || {requests: 0, errors: 0, denied: 0, durations: new Map(), routes: []};
    traffic.set(route.service, total);
    total.requests += counts.requests;
    total.errors += counts.errors;
    total.denied += counts.denied;
    total.routes.push({...route, ...counts});
    const oldCounts = new Map((old?.durations || []).map(d => [d.us, d.count]));
    for (const d of route.durations || []) total.durations.set(d.us, (total.durations.get(d.us) || 0) + d.count - (oldCounts.get(d.us) || 0));
  }
  return traffic;
}

/** @param {Interval} interval @returns {Edge[]} */
export function edges({now, before}) {
  const previous = new Map((before?.callers || []).map(c => [`${c.caller} ${c.service}`, c]));
  return (now.callers || []).map(c => ({...c, recent: subtract(c, previous.get(`${c.caller} ${c.service}`))}));
}

/** @param {Policy} p */
export const policyKey = p => JSON.stringify([p.policy, p.result, p.enforcement, p.action]);

/** @param {Interval} interval @returns {(Policy & {rate: number})[]} */
export function policyRates({now, before, seconds}) {
  const previous = new Map((before?.policies || []).map(p => [policyKey(p), p.decisions]));
  return (now.policies || []).map(p => ({...p, rate: before ? Math.max(p.decisions - (previous.get(policyKey(p)) || 0), 0) / seconds : 0}));
}

/**
 * Returns a quantile in microseconds, or undefined if there are no durations.
 * @param {Map<number, number>|undefined} durations @param {number} fraction
 */
export function quantile(durations, fraction) {
  const buckets = [...durations || []].sort((a, b) => a[0] - b[0]);
  let remaining = buckets.reduce((sum, [, count]) => sum + count, 0) * fraction;
  if (remaining > 0) for (const [micros, count] of buckets) if ((remaining -= count) <= 0) return micros;
  return undefined;
}

/** Returns the problems, with the active and the more severe ones first. @param {Interval} interval @param {Map<string, Traffic>} traffic */
export function findProblems(interval, traffic) {
  const severity = ['proxy', 'failure', 'denial', 'application'];
  return [
    ...proxyProblems(interval.now), ...groupFailures(interval, 'failures'), ...denials(interval, traffic),
    ...groupFailures(interval, 'application_responses').filter(p => p.active),
  ].sort((a, b) => Number(b.active) - Number(a.active) || severity.indexOf(a.kind) - severity.indexOf(b.kind) ||
    b.services.length - a.services.length || a.key.localeCompare(b.key));
}

/** Groups failures by cause, or application responses by status. @param {Interval} interval @param {'failures'|'application_responses'} field */
function groupFailures({now, before, seconds}, field) {
  const isFailure = field === 'failures';
  /** @param {Failure} f */
  const keyOf = f => JSON.stringify([f.cause, f.cluster, f.service, f.route, f.id]);
  const previous = new Map((before?.[field] || []).map(f => [keyOf(f), f.count]));
  /** @type {Map<string, Failure[]>} */ const groups = new Map();
  for (const f of now[field] || []) {
    const key = isFailure ? f.cause : String(f.status);
    groups.set(key, [...groups.get(key) || [], f]);
  }
  return [...groups].map(/** @returns {Problem} */ ([key, all]) => {
    const active = all.filter(f => Date.parse(now.at) - Date.parse(f.last || '') < intervalMillis);
    const shown = active.length ? active : all;
    const reasons = [...new Set(shown.map(f => f.reason))];
    const summary = isFailure ? now.causes?.[key] || key : `applications responded with status ${key}`;
    return {
      key, kind: isFailure ? 'failure' : 'application', active: active.length > 0,
      title: reasons.length === 1 ? reasons[0] : summary, details: reasons.length === 1 ? [] : reasons,
      hint: shown[0].look_at || 'Check the service.', latest: shown[0], filter: isFailure ? {cause: key} : {status: key},
      rate: before ? all.reduce((sum, f) => sum + Math.max(f.count - (previous.get(keyOf(f)) || 0), 0), 0) / seconds : 0,
      count: all.reduce((sum, f) => sum + f.count, 0),
      services: [...new Set(shown.map(f => f.service || '').filter(Boolean))].sort(),
    };
  });
}

/** Returns the waypoint's own problems. Those of the configuration have their own section. @param {Top} now @returns {Problem[]} */
const proxyProblems = now => (now.problems || []).filter(p => !p.kind.startsWith('config_')).map(p => ({
  key: `${p.kind} ${p.reason} ${p.affects || ''}`, kind: 'proxy', active: true, title: p.reason, since: p.since,
  hint: p.look_at || "Check the waypoint's log.", rate: 0, count: 0, services: [],
  details: /** @type {string[]} */ ([p.affects, p.error].filter(Boolean)),
}));

/** @param {string} policy */
const describeDenial = policy =>
  !policy || policy === 'none' ? 'Requests are denied because no ALLOW policy matches' : `Policy ${policy} is denying requests`;

/**
 * Returns all denials as one problem, because they are often intended.
 * @param {Interval} interval @param {Map<string, Traffic>} traffic @returns {Problem[]}
 */
function denials(interval, traffic) {
  const all = policyRates(interval).filter(p => p.result === 'denied' && p.enforcement !== 'dry_run').sort((a, b) => b.rate - a.rate);
  if (!all.length) return [];
  const active = all.filter(p => p.rate > 0);
  const titles = [...new Set((active.length ? active : all).map(p => describeDenial(p.policy)))];
  return [{
    key: 'denied', kind: 'denial', active: active.length > 0, filter: {status: 'denied'},
    title: titles.length === 1 ? titles[0] : `${titles.length} policies are denying requests`, details: titles.length === 1 ? [] : titles,
    hint: 'Show the denied requests to see which condition each one failed, and compare them with the policies.',
    rate: all.reduce((sum, p) => sum + p.rate, 0), count: all.reduce((sum, p) => sum + p.decisions, 0),
    services: [...traffic].filter(([, t]) => t.denied > 0).map(([host]) => host).sort(),
  }];
}
