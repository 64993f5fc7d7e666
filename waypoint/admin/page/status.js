// @ts-check
// The waypoint's own status: the header, the policies, the configuration and the certificates.
import {byId, element, setText, syncChildren, syncList} from './dom.js';
import {formatRate, plural} from './format.js';
import {policyKey, policyRates} from './model.js';
import * as view from './view.js';

/**
 * The parts of /census and /certs that the page uses.
 * @typedef {{resource: string, reason: string}} ConfigPart
 * @typedef {{refusals?: ConfigPart[], behind?: ConfigPart[], fields?: {class: string, path: string, why: string, resource: string}[]}} Census
 * @typedef {{expiration_time: string, subject_alt_names?: {uri?: string, dns?: string}[]}} Certificate
 * @typedef {{certificates?: {cert_chain?: Certificate[]}[]}} Certs
 */

/** An item of the header. The sign conveys the state without relying on color. @typedef {{id: string, sign: '✓'|'✕'|'!', text: string, title?: string}} Fact */

const maxConfigParts = 60;

/** @param {Certificate[]} certificates @returns {Fact} */
function certificateFact(certificates) {
  const id = 'certificate', expiries = certificates.map(c => Date.parse(c.expiration_time)).filter(time => !isNaN(time));
  const hours = (Math.min(...expiries) - Date.now()) / 36e5;
  if (!expiries.length) return {id, sign: '✕', text: 'no certificate'};
  if (hours < 0) return {id, sign: '✕', text: 'certificate has expired'};
  if (hours < 1) return {id, sign: '!', text: `certificate expires in ${Math.round(60 * hours)} min`};
  return {id, sign: '✓', text: `certificate expires in ${Math.floor(hours)} h`};
}

/** @param {Census} census @returns {Fact} */
function configFact({refusals, behind}) {
  const id = 'configuration';
  if (refusals?.length) return {id, sign: '✕', text: `${plural(refusals.length, 'configuration part')} failing closed`};
  if (behind?.length) return {id, sign: '!', text: `${plural(behind.length, 'configuration update')} rejected`};
  return {id, sign: '✓', text: id};
}

/** @param {import('./model.js').Top} top @returns {Fact[]} */
function proxyFacts({state, waiting, replicas, control}) {
  /** @type {Fact[]} */
  const facts = [{id: 'state', sign: state === 'LIVE' ? '✓' : '✕', text: (state || 'unknown').toLowerCase().replaceAll('_', ' '), title: waiting}];
  if (replicas) {
    const {covered, total, missing, error} = replicas;
    facts.push({
      id: 'replicas', sign: !covered ? '✕' : covered < total || error ? '!' : '✓', text: `${covered} of ${plural(total, 'replica')}`,
      title: [...(missing || []).map(m => `${m.pod}: ${m.reason}`), error].filter(Boolean).join('\n'),
    });
  }
  if (control?.connected) facts.push({id: 'istiod', sign: '✓', text: 'istiod'});
  else if (control) facts.push({id: 'istiod', sign: '✕', text: 'istiod unreachable: configuration may be stale', title: control.error});
  return facts;
}

/** @param {import('./model.js').Interval} interval */
function renderPolicies(interval) {
  const policies = policyRates(interval);
  view.sortRows(policies, byId('policy-table'), 'policy-sort', 'name',
    {name: p => p.policy, decision: p => p.result, rate: p => p.rate, total: p => p.decisions});
  syncChildren(byId('policies'), policies, policyKey,
    p => element('tr', '', element('td', 'text', p.policy === 'none' ? '(no policy matched)' : p.policy),
      element('td', p.result === 'denied' ? 'warn' : '', p.result + (p.enforcement === 'dry_run' ? ' (dry run)' : '')),
      element('td', 'n'), element('td', 'n')),
    (row, p) => {
      setText(row.children[2], formatRate(p.rate));
      setText(row.children[3], String(p.decisions));
    });
}

/** @param {import('./model.js').Interval} interval @param {Census} census @param {Certs} certs */
export function render(interval, census, certs) {
  const certificates = (certs.certificates || []).flatMap(c => (c.cert_chain || []).slice(0, 1));
  syncChildren(byId('facts'), [...proxyFacts(interval.now), certificateFact(certificates), configFact(census)], f => f.id,
    () => element('li', ''), (item, f) => {
      setText(item, `${f.sign} ${f.text}`, {'✓': 'good', '!': 'warn', '✕': 'bad'}[f.sign]);
      item.title = f.title || '';
    });
  renderPolicies(interval);

  const parts = [
    ...(census.refusals || []).map(r => `✕ ${r.resource} fails closed: ${r.reason}`),
    ...(census.behind || []).map(b => `! ${b.resource} still uses its last valid version. The latest update was rejected: ${b.reason}`),
    ...(census.fields || []).filter(f => f.class === 'reported').map(f => `! ${f.path} is ignored: ${f.why} (${f.resource})`),
  ];
  setText(byId('config-summary'), parts.length ? 'Some configuration is invalid or unsupported:' : 'All configuration is supported.');
  syncList(byId('parts'), parts.slice(0, maxConfigParts));
  syncList(byId('certificates'), certificates.map(c => {
    const name = c.subject_alt_names?.[0];
    return `Certificate ${name?.uri || name?.dns || ''} expires ${new Date(c.expiration_time).toLocaleString()}.`;
  }));
}
