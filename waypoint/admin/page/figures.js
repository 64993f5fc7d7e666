// @ts-check
// What the answers of the admin port mean. A part that an answer does not have counts as empty.

/** What is wrong with the waypoint itself, for as long as it lasts. @typedef {{kind: string, reason: string, look_at?: string, error?: string, affects?: string, serves: string, since: string}} Own */
/**
 * Totals since a time, of /top. The page shows the difference of two answers.
 * @typedef {{service: string, port: number, route: string, requests: number, errors: number, denied: number, durations?: {us: number, count: number}[]|null}} Route
 * @typedef {{policy: string, action: string, result: string, enforcement: string, decisions: number}} Policy
 * @typedef {{cause: string, id?: string, service?: string, cluster?: string, route?: string, reason: string, look_at?: string, request?: string, source?: string, last?: string, count: number}} Failure
 * @typedef {{node?: string, at: string, since: string, state?: string, waiting?: string, control?: {connected: boolean, since: string, error?: string},
 *   replicas?: {covered: number, total: number, missing?: {pod: string, reason: string}[], error?: string},
 *   routes?: Route[]|null, policies?: Policy[]|null, failures?: Failure[]|null, problems?: Own[]|null, causes?: Record<string, string>|null}} Top
 */

/** What happened at a service between two answers. @typedef {{requests: number, errors: number, denied: number, took: Map<number, number>, routes: Map<string, number>}} Traffic */

/**
 * One cause of trouble, however many services it befalls.
 * @typedef {{cause: string, denial: boolean, now: boolean, title: string, lookAt: string, rate: number, count: number, services: string[], details: string[], last?: Failure, own?: Own}} Problem
 */

/** For how long after the last failure a service counts as failing, in milliseconds: longer than most clients wait before they ask again. */
const lately = 10_000;

/** The seconds between two answers. @param {Top} now @param {Top} [before] */
export const secondsOf = (now, before) => before ? Math.max((Date.parse(now.at) - Date.parse(before.at)) / 1000, 0.1) : 1;

/** @param {Top} now @param {Top} [before] @returns {Map<string, Traffic>} by host name */
export function trafficOf(now, before) {
  /** @type {Map<string, Traffic>} */ const traffic = new Map();
  /** @param {Route} r */
  const key = r => `${r.service} ${r.port} ${r.route}`;
  const old = new Map((before && before.since === now.since && before.routes || []).map(r => [key(r), r]));
  for (const r of now.routes || []) {
    const was = old.get(key(r));
    const t = traffic.get(r.service) || {requests: 0, errors: 0, denied: 0, took: new Map(), routes: new Map()};
    traffic.set(r.service, t);
    const requests = r.requests - (was?.requests || 0);
    t.requests += requests;
    t.errors += r.errors - (was?.errors || 0);
    t.denied += r.denied - (was?.denied || 0);
    t.routes.set(r.route, (t.routes.get(r.route) || 0) + requests);
    const earlier = new Map((was?.durations || []).map(d => [d.us, d.count]));
    for (const d of r.durations || []) t.took.set(d.us, (t.took.get(d.us) || 0) + d.count - (earlier.get(d.us) || 0));
  }
  return traffic;
}

/** The duration within which a part of the requests were answered, in microseconds. @param {Map<number, number>} by count by duration @param {number} part of 1 */
export function within(by, part) {
  const all = [...by].sort((a, b) => a[0] - b[0]);
  let left = all.reduce((sum, [, count]) => sum + count, 0) * part;
  if (left > 0) for (const [us, count] of all) if ((left -= count) <= 0) return us;
  return undefined;
}

/** What is wrong, the worst first: what fails now, what policy refuses now, and what is over. @param {Top} now @param {Top|undefined} before @param {Map<string, Traffic>} traffic */
export function problemsOf(now, before, traffic) {
  const seconds = secondsOf(now, before);
  /** @param {Failure} f */
  const key = f => JSON.stringify([f.cause, f.cluster, f.service, f.route, f.id]);
  const failed = new Map((before?.failures || []).map(f => [key(f), f.count]));
  /** @type {Map<string, Failure[]>} */ const byCause = new Map();
  for (const f of now.failures || []) byCause.set(f.cause, [...byCause.get(f.cause) || [], f]);

  const list = [...byCause].map(([cause, all]) => {
    const current = all.filter(f => Date.parse(now.at) - Date.parse(f.last || '') < lately);
    const shown = current.length ? current : all;
    const reasons = [...new Set(shown.map(f => f.reason))];
    return /** @type {Problem} */ ({
      cause, denial: false, now: current.length > 0, title: reasons.length === 1 ? reasons[0] : now.causes?.[cause] || cause, lookAt: shown[0].look_at || 'Check the service.',
      rate: before ? all.reduce((sum, f) => sum + f.count - (failed.get(key(f)) || 0), 0) / seconds : 0, count: all.reduce((sum, f) => sum + f.count, 0),
      services: [...new Set(shown.map(f => f.service || '').filter(Boolean))].sort(), details: reasons.length === 1 ? [] : reasons, last: shown[0],
    });
  });
  return list.concat(denialsOf(now, before, traffic), ownOf(now)).sort((a, b) => Number(!!b.own) - Number(!!a.own) || Number(b.now) - Number(a.now) || Number(a.denial) - Number(b.denial) || b.services.length - a.services.length || a.cause.localeCompare(b.cause));
}

/** The waypoint's own trouble. Parts of the configuration have a place of their own on the page. @param {Top} now @returns {Problem[]} */
const ownOf = now => (now.problems || []).filter(p => !p.kind.startsWith('config_')).map(p => ({
  cause: `${p.kind} ${p.reason} ${p.affects || ''}`, denial: false, now: true, title: p.reason, lookAt: p.look_at || "Check the waypoint's log.", rate: 0, count: 0, services: [],
  details: /** @type {string[]} */ ([p.affects, p.error].filter(Boolean)), own: p,
}));

/** What policy refuses is one line: it is often meant so. @param {Top} now @param {Top|undefined} before @param {Map<string, Traffic>} traffic @returns {Problem[]} */
function denialsOf(now, before, traffic) {
  /** @param {Top|undefined} top */
  const denied = top => new Map((top?.policies || []).filter(p => p.result === 'denied' && p.enforcement !== 'dry_run').map(p => [p.policy, p.decisions]));
  const all = denied(now), old = denied(before);
  if (!all.size) return [];
  const seconds = secondsOf(now, before);
  const rates = [...all].map(([policy, n]) => ({policy, rate: before ? (n - (old.get(policy) || 0)) / seconds : 0})).sort((a, b) => b.rate - a.rate);
  const total = rates.reduce((sum, r) => sum + r.rate, 0);
  const busy = rates.filter(r => r.rate > 0);
  const who = busy.length ? busy : rates;
  return [{
    cause: 'denied', denial: true, now: total > 0, title: who.length === 1 ? refuser(who[0].policy) : `${who.length} policies are denying requests`,
    lookAt: 'Show the denied requests to see which condition each one failed, and compare them with the policies.', rate: total, count: [...all.values()].reduce((sum, n) => sum + n, 0),
    services: [...traffic].filter(([, t]) => t.denied > 0).map(([host]) => host).sort(), details: who.length === 1 ? [] : who.map(r => refuser(r.policy)),
  }];
}

/** @param {string} policy */
const refuser = policy => !policy || policy === 'none' ? 'Requests are denied because no ALLOW policy matches' : `Policy ${policy} is denying requests`;

/** The page's first sentence. @param {Top} now @param {Problem[]} problems @param {number} services how many there are @param {Map<string, Traffic>} traffic */
export function verdictOf(now, problems, services, traffic) {
  if (now.waiting) return {text: `Not ready: ${now.waiting}`, bad: true};
  const failing = problems.filter(p => p.now && !p.denial && !p.own), own = problems.filter(p => p.own);
  if (failing.length) {
    const hit = new Set(failing.flatMap(p => p.services)).size;
    const who = hit ? `${hit} of ${Math.max(services, hit)} service${services === 1 ? '' : 's'} ${hit === 1 ? 'is' : 'are'} failing` : 'Requests are failing';
    return {text: `${who} (${failing.length} cause${failing.length === 1 ? '' : 's'})`, bad: true};
  }
  if (own.length) return {text: `No services are failing, but the waypoint has ${own.length === 1 ? 'a problem' : `${own.length} problems`}`, bad: true};
  const requests = [...traffic.values()].reduce((sum, t) => sum + t.requests, 0);
  if (problems.some(p => p.now && p.denial)) return {text: 'No failures; some requests are denied by policy', bad: false};
  return {text: requests ? 'No requests are failing' : 'No failures; no traffic at the moment', bad: false};
}
