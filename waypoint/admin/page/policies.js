// @ts-check
// The table of policy decisions, with each policy's rules below it.
import {breakable, byId, element, setText, syncChildren} from './dom.js';
import {formatRate, plural} from './format.js';
import {policyKey, policyRates} from './model.js';
import * as view from './view.js';

/**
 * The response of /policies.
 * @typedef {{policy: string, enforcement: string, index: number, conditions: string[], tcp_only?: boolean, matches?: number}} Rule
 * @typedef {{rules?: Rule[], omitted?: number}} Rules
 */

/** @param {import('./model.js').Policy} p */
const createPolicyRow = p => element('tr', 'policy', element('td', 'text', p.policy === 'none' ? '(no policy matched)' : p.policy),
  element('td', 'wide', p.action),
  element('td', '', element('span', `badge ${p.result === 'denied' ? 'warn' : 'good'}`, p.result), p.enforcement === 'dry_run' ? ' (dry run)' : ''),
  element('td', 'n'), element('td', 'n'));

/** @param {Rule} rule */
function createRuleRow(rule) {
  const conditions = element('div', '', ...rule.conditions.map(line => element('code', '', ...breakable(line))));
  if (rule.tcp_only) conditions.append(element('div', 'hint', 'As enforced on TCP ports, without any HTTP conditions.'));
  const text = element('td', 'text', element('div', 'conditions', element('span', 'idle', `rules[${rule.index}]`), conditions));
  text.colSpan = 3;
  return element('tr', 'rule', text, element('td', 'wide'), element('td', 'n'));
}

/** @param {import('./model.js').Interval} interval @param {Rules} response */
export function render(interval, {rules = [], omitted}) {
  const policies = policyRates(interval);
  view.sortRows(policies, byId('policy-table'), 'policy-sort', 'name',
    {name: p => p.policy, action: p => p.action, decision: p => p.result, rate: p => p.rate, total: p => p.decisions});
  /** @type {Map<string, Rule[]>} */ const unshown = new Map();
  for (const rule of rules) {
    const key = `${rule.policy} ${rule.enforcement}`;
    unshown.set(key, [...unshown.get(key) || [], rule]);
  }
  const rows = policies.flatMap(p => {
    // A CUSTOM policy has a row for each result, but its rules appear once.
    const key = `${p.policy} ${p.enforcement}`, own = unshown.get(key) || [];
    unshown.delete(key);
    return [
      {key: policyKey(p), create: () => createPolicyRow(p), rate: formatRate(p.rate), total: String(p.decisions)},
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
  setText(byId('policies-note'), !policies.length ? 'No AuthorizationPolicy applies. Any client that can reach the waypoint is allowed.' : [
    'Totals are since startup, and only the first rule that matches counts. A request that DENY and ALLOW policies both check counts twice.',
    omitted ? `The list omits ${plural(omitted, 'more rule')}.` : '',
  ].join(' '));
}
