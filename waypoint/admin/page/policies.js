// @ts-check
// The table of policy decisions, with each policy's rules below it.
import {breakable, byId, element, setText, syncChildren} from './dom.js';
import {formatRate, plural, shortHost} from './format.js';
import {policyKey, policyRates} from './model.js';
import * as view from './view.js';

/**
 * The response of /policies.
 * @typedef {{policy: string, enforcement: string, index: number, conditions: string[], tcp_only?: boolean, matches?: number}} Rule
 * @typedef {{hosts: string[], more?: number}} Targets
 * @typedef {{rules?: Rule[], omitted?: number, targets?: Record<string, Targets>}} Rules
 */

/** More policies than this are found by searching or sorting. */
const maxPolicies = 20, maxTargets = 3;

/** @param {import('./model.js').Policy} p @param {string} targets */
const createPolicyRow = (p, targets) => element('tr', 'policy', element('td', 'text', p.policy === 'none' ? '(no policy matched)' : p.policy),
  element('td', 'text', targets), element('td', 'wide', p.action),
  element('td', '', element('span', `badge ${p.result === 'denied' ? 'warn' : 'good'}`, p.result), p.enforcement === 'dry_run' ? ' (dry run)' : ''),
  element('td', 'n wide'), element('td', 'n'));

/** @param {Rule} rule */
function createRuleRow(rule) {
  const conditions = element('div', '', ...rule.conditions.map(line => element('code', '', ...breakable(line))));
  if (rule.tcp_only) conditions.append(element('div', 'hint', 'As enforced on TCP ports, without any HTTP conditions.'));
  const text = element('td', 'text', element('div', 'conditions', element('span', 'idle', `rules[${rule.index}]`), conditions));
  text.colSpan = 3;
  return element('tr', 'rule', text, element('td', 'wide'), element('td', 'wide'), element('td', 'n'));
}

/** @param {Targets} targets */
function describeTargets({hosts, more = 0}) {
  const hidden = hosts.length + more - maxTargets;
  return hosts.slice(0, maxTargets).map(shortHost).join(', ') + (hidden > 0 ? ` and ${hidden} more` : '');
}

/** @param {import('./model.js').Interval} interval @param {Rules} response @param {string[]} allHosts */
export function render(interval, {rules = [], omitted, targets = {}}, allHosts) {
  /** @param {Rule|import('./model.js').Policy} p */
  const keyOf = p => `${p.policy} ${p.enforcement}`;
  const rulesOf = Map.groupBy(rules, keyOf), all = policyRates(interval).map(p => ({...p, ...targets[p.policy] || {hosts: []}}));
  // A policy with too many Services to list is one for the whole waypoint.
  const policies = all.filter(p => view.matches('policy-search', p.policy, ...p.more ? allHosts : p.hosts, ...(rulesOf.get(keyOf(p)) || []).flatMap(r => r.conditions)));
  // The policies that deny come first, unless the reader picks a column.
  policies.sort((a, b) => a.policy.localeCompare(b.policy, undefined, {numeric: true}));
  view.sortRows(policies, byId('policy-table'), 'policy-sort', 'decision', {
    name: p => p.policy, targets: p => p.hosts[0], action: p => p.action, rate: p => p.rate, total: p => p.decisions,
    decision: p => p.result !== 'denied' || !p.decisions ? 2 : p.rate ? 0 : 1,
  });
  const rows = policies.slice(0, maxPolicies).flatMap(p => {
    // A CUSTOM policy has a row for each result, but its rules appear once.
    const own = rulesOf.get(keyOf(p)) || [], hosts = describeTargets(p);
    rulesOf.delete(keyOf(p));
    return [
      {key: policyKey(p) + hosts, create: () => createPolicyRow(p, hosts), rate: formatRate(p.rate), total: String(p.decisions)},
      ...own.map(rule => ({
        key: JSON.stringify({...rule, matches: undefined}), create: () => createRuleRow(rule), rate: '', total: String(rule.matches ?? '–'),
      })),
    ];
  });
  syncChildren(byId('policies'), rows, row => row.key, row => row.create(), (tr, {rate, total}) => {
    const [rateCell, totalCell] = [...tr.children].slice(-2);
    setText(rateCell, rate);
    setText(totalCell, total);
  });
  setText(byId('policies-note'), !all.length ? 'No AuthorizationPolicy applies. Any client that can reach the waypoint is allowed.' : [
    !policies.length ? 'No policy matches your search.' : policies.length > maxPolicies ? `… and ${policies.length - maxPolicies} more. Search or sort to find them.` : '',
    'Totals are since startup, and only the first rule that matches counts. A request that DENY and ALLOW policies both check counts twice.',
    omitted ? `The list omits ${plural(omitted, 'more rule')}.` : '',
  ].join(' '));
}
