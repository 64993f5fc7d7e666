// @ts-check
// The waypoint's own status: the header, the configuration and the certificates.
import {byId, element, setText, syncChildren, syncList} from './dom.js';
import {plural} from './format.js';

/**
 * The parts of /census and /certs that the page uses.
 * @typedef {{resource: string, reason: string}} ConfigPart
 * @typedef {{refusals?: ConfigPart[], behind?: ConfigPart[], fields?: {class: string, path: string, why: string, resource: string}[],
 *   notes?: {resource: string, text: string}[], settings?: {setting: string, value: string, why: string}[]}} Census
 * @typedef {{expiration_time: string, subject_alt_names?: {uri?: string, dns?: string}[]}} Certificate
 * @typedef {{certificates?: {cert_chain?: Certificate[]}[]}} Certs
 */

/** An item of the header. The sign conveys the state without relying on color. @typedef {{id: string, sign: '✓'|'✕'|'!'|'?', text: string, title?: string}} Fact */

const maxConfigParts = 60;

/** @param {Certificate[]} certificates @returns {Fact} */
function certificateFact(certificates) {
  const id = 'certificate', expiries = certificates.map(c => Date.parse(c.expiration_time)).filter(time => !Number.isNaN(time));
  const hours = (Math.min(...expiries) - Date.now()) / 36e5;
  if (!expiries.length) return {id, sign: '✕', text: 'no certificate'};
  if (hours < 0) return {id, sign: '✕', text: 'certificate has expired'};
  if (hours < 1) return {id, sign: '!', text: `certificate expires in ${Math.round(60 * hours)} min`};
  return {id, sign: '✓', text: `certificate expires in ${Math.floor(hours)} h`};
}

/** A part of the configuration that is not applied as written. @typedef {{label: string, tone: string, text: string, resource: string}} Part */

/** Returns the parts, the worst first. @param {Census} census @param {import('./model.js').Top} top @returns {Part[]} */
function configParts(census, top) {
  const skipped = (top.problems || []).filter(p => p.kind === 'extension_skipped');
  const notes = (census.notes || []).filter(n => !skipped.some(p => n.text.endsWith(p.reason)));
  return [
    ...(census.refusals || []).map(r => ({label: 'fails closed', tone: 'bad', text: r.reason, resource: r.resource})),
    ...skipped.map(p => ({label: 'skipped', tone: 'bad', text: p.reason, resource: p.affects || ''})),
    ...(top.problems || []).filter(p => p.kind === 'failing_open')
      .map(p => ({label: 'fails open', tone: 'bad', text: p.error || p.reason, resource: p.affects || ''})),
    ...(census.behind || []).map(b => ({label: 'update rejected', tone: 'warn', text: `${b.reason}. The last valid version is in use.`, resource: b.resource})),
    ...(census.fields || []).filter(f => f.class === 'reported').map(f => ({label: 'ignored', tone: 'warn', text: `${f.path}: ${f.why}`, resource: f.resource})),
    // One note can apply to every Service.
    ...[...new Map(notes.map(n => [n.text, n])).values()].map(n => ({label: 'note', tone: 'warn', text: n.text, resource: n.resource})),
  ];
}

/** @param {Part[]} parts @param {boolean} known whether the report was loaded @returns {Fact} */
function configFact(parts, known) {
  const id = 'configuration', [worst] = parts, n = parts.filter(p => p.label === worst.label).length;
  if (!worst) return known ? {id, sign: '✓', text: id} : {id, sign: '?', text: 'configuration unknown'};
  const text = {
    'fails closed': `${plural(n, 'configuration part')} failing closed`, skipped: `${plural(n, 'extension')} skipped`,
    'fails open': 'filter failing open', 'update rejected': `${plural(n, 'configuration update')} rejected`,
  }[worst.label];
  return {id, sign: worst.tone === 'bad' ? '✕' : '!', text: text || plural(parts.length, 'configuration warning')};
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

/** @param {Fact[]} facts */
function renderFacts(facts) {
  syncChildren(byId('facts'), facts, f => f.id, () => element('li', ''), (item, f) => {
    setText(item, `${f.sign} ${f.text}`, `badge ${{'✓': 'good', '!': 'warn', '✕': 'bad', '?': 'idle'}[f.sign]}`);
    item.title = f.title || '';
  });
}

/** Names the waypoint, because another one can start at the same address. @param {string} node the xDS node ID, or the name */
function renderName(node) {
  const parts = node.split('~');
  const name = parts.length === 4 ? parts[2] : node;
  setText(byId('name'), name);
  document.title = `waypoint ${name}`;
}

/** Withdraws every claim about the waypoint's health. */
export function renderUnreachable() {
  renderFacts([{id: 'state', sign: '✕', text: 'unreachable'}]);
  setText(byId('config-summary'), 'The current configuration is unknown, because the waypoint is unreachable.');
}

/** Returns the summary of a configuration from istiod that is applied as written. @param {Census|undefined} census */
function describeSupport(census) {
  if (!census) return 'The report could not be loaded.';
  const note = census.settings?.length ? ' Some startup settings are ignored, as listed below.' : '';
  return `All configuration is supported.${note}`;
}

/**
 * census and certs are undefined if they could not be loaded.
 * @param {import('./model.js').Interval} interval @param {Census|undefined} census @param {Certs|undefined} certs
 */
export function render(interval, census, certs) {
  const certificates = (certs?.certificates || []).flatMap(c => (c.cert_chain || []).slice(0, 1)), parts = configParts(census || {}, interval.now);
  if (interval.now.node) renderName(interval.now.node);
  renderFacts([
    ...proxyFacts(interval.now), certs ? certificateFact(certificates) : {id: 'certificate', sign: '?', text: 'certificate unknown'},
    configFact(parts, Boolean(census)),
  ]);

  setText(byId('config-summary'), parts.length > maxConfigParts ? `${parts.length} parts are not applied as written. The full report lists them all.`
    : parts.length ? 'Some configuration is not applied as written:' : describeSupport(census));
  syncChildren(byId('parts'), parts.slice(0, maxConfigParts), p => JSON.stringify(p),
    p => element('li', '', element('span', `badge ${p.tone}`, p.label), p.text, element('div', 'hint', p.resource)));
  syncList(byId('settings'), (census?.settings || []).map(s => `${s.setting}${s.value ? `=${s.value}` : ''}: ${s.why}`));
  byId('settings-section').hidden = !census?.settings?.length;
  syncList(byId('certificates'), certificates.map(c => {
    const name = c.subject_alt_names?.[0];
    return `${name?.uri || name?.dns || 'A certificate'} expires ${new Date(c.expiration_time).toLocaleString()}.`;
  }));
}
