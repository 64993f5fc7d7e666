// @ts-check
// The table of the loaded policies, with each policy's rules below it. The counters
// only add to it, because they outlive a policy.
import {breakable, byId, element, setText, syncChildren} from './dom.js';
import {formatRate, plural, shortHost, shortIdentity} from './format.js';
import {policyRates, unmatchedDenials} from './model.js';
import * as search from './search.js';
import * as view from './view.js';

/**
 * The response of /policies.
 * @typedef {import('./model.js').PolicyID} PolicyID
 * @typedef {PolicyID & {index: number, conditions: string[], tcp_only?: boolean, matches?: number}} Rule
 * @typedef {{hosts: string[], more?: number}} Targets
 * @typedef {{policies?: PolicyID[], rules?: Rule[], omitted?: number, targets?: Record<string, Targets>}} Loaded
 */

/**
 * One result of a policy. Only a CUSTOM policy has two.
 * @typedef {import('./model.js').Policy & Targets & {rate: number, rules: Rule[]}} Outcome
 * @typedef {import('./services.js').Service} Service
 * @typedef {{key: string, create: () => HTMLElement, rate: string, total: string}} Row
 */

/** More policies than this are found by searching or sorting. */
const maxPolicies = 20;
const maxTargets = 3;

/** @param {PolicyID} p */
const keyOf = p => JSON.stringify([p.policy, p.action, p.enforcement]);

/** @param {PolicyID} p */
const actionKeyOf = p => `${p.action} ${p.enforcement}`;

/**
 * Reports whether p counts the requests that no dry run would deny. That count includes
 * deleted dry runs, so it would make a new one look tested.
 * @param {import('./model.js').Policy} p
 */
const isPassedDryRun = p => p.policy === 'none' && p.enforcement === 'dry_run' && p.result === 'allowed';

/**
 * Returns the outcomes of the loaded policies, and of the requests that match none
 * of them.
 * @param {import('./model.js').Interval} interval @param {Loaded} loaded @returns {Outcome[]}
 */
function findOutcomes(interval, {policies = [], rules = [], targets = {}}) {
  const counters = policyRates(interval);
  const countersByPolicy = Map.groupBy(counters, keyOf);
  const counted = policies.flatMap(p => {
    const result = {DENY: 'denied', CUSTOM: ''}[p.action] ?? 'allowed';
    return countersByPolicy.get(keyOf(p)) || [{...p, result, decisions: 0, rate: 0}];
  });
  const loadedActions = new Set(policies.map(actionKeyOf));
  // The proxy counts the policies beyond its limit as "other".
  const unnamed = counters.filter(p => ['none', 'other'].includes(p.policy) && loadedActions.has(actionKeyOf(p)) && !isPassedDryRun(p));
  const rulesByPolicy = Map.groupBy(rules, keyOf);
  return [...counted, ...unnamed].map(p => ({
    ...p,
    ...targets[p.policy] || {hosts: []},
    rules: rulesByPolicy.get(keyOf(p)) || [],
  }));
}

/** @param {Targets} targets */
function describeTargets({hosts, more = 0}) {
  const names = hosts.slice(0, maxTargets).map(shortHost).join(', ');
  const hidden = hosts.length + more - maxTargets;
  return hidden > 0 ? `${names} and ${hidden} more` : names;
}

/** @param {PolicyID} p */
const nameOf = p => p.policy === 'none' ? '(no policy matched)' : p.policy;

/** @param {PolicyID} p */
const actionOf = p => p.action === 'LOG' ? 'AUDIT' : p.action;

/** Reports whether p stands for the denials that the proxy also counts by Service. @param {Outcome} p */
const isUnmatched = p => p.policy === 'none' && p.action === 'ALLOW';

/** Names a Service of /top as /policies does. @param {{service: string}} count */
const targetOf = ({service}) => ['direct-http', 'direct-tcp'].includes(service) ? 'pod IPs' : service;

/** Returns the texts of a rule's row, and its clients as the rest of the page names them. @param {Rule} rule */
function textsOfRule({index, conditions}) {
  const principals = conditions.flatMap(line => line.match(/[^\s[]*\/ns\/[^/]+\/sa\/[^\s,\]]+/g) || []);
  const identities = principals.map(principal => `spiffe://${principal}`);
  return [`rules[${index}]`, ...conditions, ...identities, ...identities.map(shortIdentity)];
}

/**
 * Returns the outcomes that match the search. The denials for which no policy matched
 * are narrowed to the Services that the search finds, by name or through a policy.
 * Those of dry runs get a row for each Service, because each is enforced by itself.
 * @param {Outcome[]} outcomes @param {import('./model.js').Interval} interval @param {Service[]} services
 * @returns {Outcome[]}
 */
function searchOutcomes(outcomes, interval, services) {
  const namesByHost = new Map(services.map(s => [s.host, search.namesOf(s)]));
  // A policy with too many Services to list is one for the whole waypoint.
  /** @param {Outcome} p */
  const hostsOf = p => p.more ? [...namesByHost.keys()] : p.hosts;
  /** @param {Outcome} p @param {string[]} hosts */
  const matchesSearch = (p, hosts) => search.matches('policy-search', [
    nameOf(p), actionOf(p), p.result, ...p.enforcement === 'dry_run' ? search.dryRunNames : [],
    ...hosts.flatMap(host => namesByHost.get(host) || [host]),
    ...p.rules.flatMap(textsOfRule),
  ]);
  const found = outcomes.filter(p => !isUnmatched(p) && matchesSearch(p, hostsOf(p)));

  /** @param {Outcome} unmatched @returns {Outcome[]} */
  const narrow = unmatched => {
    const all = unmatchedDenials(interval, unmatched.enforcement).sort((a, b) => b.denials - a.denials);
    const policies = found.filter(p => actionKeyOf(p) === actionKeyOf(unmatched));
    // A search for a Service also finds the policies of the whole waypoint, but not their other Services.
    /** @param {string} host */
    const isFound = host => matchesSearch(unmatched, [host]) ||
      policies.some(p => hostsOf(p).includes(host) && matchesSearch(p, [host]));
    const denials = all.filter(u => isFound(targetOf(u)));

    /** @param {typeof denials} counts @returns {Outcome} */
    const rowOf = counts => ({
      ...unmatched,
      hosts: [...new Set(counts.map(targetOf))],
      decisions: counts.reduce((sum, u) => sum + u.denials, 0),
      rate: counts.reduce((sum, u) => sum + u.rate, 0),
    });
    if (!denials.length) return matchesSearch(unmatched, []) ? [rowOf([])] : [];
    if (unmatched.enforcement !== 'dry_run') return [rowOf(denials)];
    return [...Map.groupBy(denials, targetOf).values()].map(rowOf);
  };
  return [...found, ...outcomes.filter(isUnmatched).flatMap(narrow)];
}

/** A dry run is never green, because what it allows does not show that it is safe to enforce. @param {Outcome} p */
function toneOf({result, enforcement}) {
  if (enforcement === 'dry_run') return result === 'denied' ? 'dry-run' : 'idle';
  return result === 'denied' ? 'warn' : 'good';
}

/** @param {Outcome} p */
function createPolicyRow(p) {
  const decision = element('td', 'decision');
  if (p.result) decision.append(element('span', `badge ${toneOf(p)}`, p.result));
  if (p.enforcement === 'dry_run') decision.append(' (dry run)');
  return element('tr', 'policy',
    element('td', 'text', nameOf(p)),
    element('td', 'text', describeTargets(p)),
    element('td', 'action', actionOf(p)),
    decision,
    element('td', 'n wide'),
    element('td', 'n'));
}

/** @param {Rule} rule */
function createRuleRow(rule) {
  const conditions = element('div', '', ...rule.conditions.map(line => element('code', '', ...breakable(line))));
  if (rule.tcp_only) conditions.append(element('div', 'hint', 'As enforced on TCP ports, without any HTTP conditions.'));
  const index = element('span', 'idle', `rules[${rule.index}]`);
  const text = element('td', 'text', element('div', 'conditions', index, conditions));
  text.colSpan = 4;
  return element('tr', 'rule', text, element('td', 'wide'), element('td', 'n'));
}

/** @param {Outcome[]} outcomes @param {boolean} hasRates @returns {Row[]} */
function rowsOf(outcomes, hasRates) {
  /** @type {Row[]} */
  const rows = [];
  const listed = new Set();
  for (const p of outcomes) {
    rows.push({
      key: keyOf(p) + p.result + describeTargets(p) + p.hosts[0],
      create: () => createPolicyRow(p),
      rate: hasRates ? formatRate(p.rate) : '–',
      total: String(p.decisions),
    });
    if (listed.has(keyOf(p))) continue; // the second result of a CUSTOM policy
    listed.add(keyOf(p));
    for (const rule of p.rules) {
      const key = JSON.stringify({...rule, matches: undefined});
      rows.push({key, create: () => createRuleRow(rule), rate: '', total: String(rule.matches ?? '–')});
    }
  }
  return rows;
}

/** Ranks the policies that deny now first, then those that have denied, and then those that would. @param {Outcome} p */
function decisionRank(p) {
  const hasDenied = p.result === 'denied' && p.decisions > 0;
  if (!hasDenied) return 3;
  if (p.enforcement === 'dry_run') return 2;
  return p.rate ? 0 : 1;
}

/** @param {Loaded} loaded @param {number} matching the number of outcomes that match the search */
function describeTable({policies = [], omitted}, matching) {
  if (!policies.length) return 'No AuthorizationPolicy applies.';
  const sentences = [];
  if (!matching) sentences.push('No policy matches your search.');
  if (matching > maxPolicies) sentences.push(`… and ${matching - maxPolicies} more. Search or sort to find them.`);
  sentences.push("A policy's total is since startup, and a rule's since it last changed or moved. Both cover all Services.");
  if (policies.some(p => p.action === 'ALLOW' && p.enforcement === 'dry_run')) {
    sentences.push("A dry run's row without a policy counts only under the Service's current ALLOW policies.");
  }
  sentences.push('Only the first rule that matches counts. A request that DENY and ALLOW policies both check counts twice.');
  if (omitted) sentences.push(`The list omits ${plural(omitted, 'more rule')}.`);
  return sentences.join(' ');
}

/**
 * @param {import('./model.js').Interval} interval @param {Loaded|undefined} loaded undefined if it is not known
 * @param {Service[]} services
 */
export function render(interval, loaded, services) {
  const outcomes = searchOutcomes(findOutcomes(interval, loaded || {}), interval, services);
  outcomes.sort((a, b) => a.policy.localeCompare(b.policy, undefined, {numeric: true}));
  view.sortRows(outcomes, byId('policy-table'), 'policy-sort', 'decision', {
    name: p => p.policy,
    targets: p => p.hosts[0],
    action: p => p.action,
    decision: decisionRank,
    rate: p => p.rate,
    total: p => p.decisions,
  });
  const rows = rowsOf(outcomes.slice(0, maxPolicies), interval.hasRates);
  syncChildren(byId('policies'), rows, row => row.key, row => row.create(), (tr, {rate, total}) => {
    const [rateCell, totalCell] = [...tr.children].slice(-2);
    setText(rateCell, rate);
    setText(totalCell, total);
  });
  setText(byId('policies-stale'), '');
  setText(byId('policies-note'), loaded ? describeTable(loaded, outcomes.length) : 'Loading the policies…');
}

/** Says why the table is old or empty. */
export function renderUnreachable() {
  const hasRows = byId('policies').childElementCount > 0;
  setText(byId('policies-stale'), `${hasRows ? 'Out of date' : 'The policies are unknown'}, because the waypoint is unreachable.`);
  if (!hasRows) setText(byId('policies-note'), '');
}
