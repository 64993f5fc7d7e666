// @ts-check
// The map of callers and Services.
import {describeConnections} from './connections.js';
import {button, byId, element, find, setAttributes, setText, svg, syncChildren, syncList} from './dom.js';
import {formatRate, plural, shortCaller, shortHost} from './format.js';
import {hasConnections, serviceErrors} from './model.js';
import * as requests from './requests.js';
import * as view from './view.js';

/**
 * @typedef {import('./model.js').Edge} Edge
 * @typedef {{interval: import('./model.js').Interval, stale: boolean}} Period
 */

/** A map with more callers or Services than this is hard to read, so it shows only a part. */
const maxNodes = 12;

const severity = ['failing', 'denied', 'allowed', 'idle'];

/** Returns the worst result in the interval. @param {Edge} edge */
function resultOf({http, tcp}) {
  if (serviceErrors(http, tcp)) return 'failing';
  // A request that is rejected for a fault of its own did not get through either.
  if (http.denied || tcp.denied || http.client_errors) return 'denied';
  return http.requests || hasConnections(tcp) ? 'allowed' : 'idle';
}

/** @param {Edge} edge */
function isSelected(edge) {
  const hasCaller = ['', edge.caller].includes(view.get('map-caller'));
  const hasService = ['', edge.service].includes(view.get('map-service'));
  return hasCaller && hasService;
}

/** Selects a node or an edge, or clears the selection if it is the same. @param {string} caller @param {string} service */
function select(caller, service) {
  const isSame = caller === view.get('map-caller') && service === view.get('map-service');
  view.set(isSame ? {'map-caller': '', 'map-service': ''} : {'map-caller': caller, 'map-service': service});
}

/**
 * Chooses what to draw. If the map is too large, that is the neighbors of the
 * selection, with the worst and busiest edges first.
 * @param {Edge[]} all
 */
function chooseEdges(all) {
  const nodeCount = Math.max(new Set(all.map(e => e.caller)).size, new Set(all.map(e => e.service)).size);
  const service = view.get('map-service');
  /** @param {Edge} e */
  const isNeighbor = e => service ? e.service === service : isSelected(e);
  const candidates = nodeCount <= maxNodes ? [...all] : all.filter(isNeighbor);
  candidates.sort((a, b) =>
    Number(isSelected(b)) - Number(isSelected(a)) ||
    severity.indexOf(resultOf(a)) - severity.indexOf(resultOf(b)) ||
    b.http.requests - a.http.requests);
  /** @type {Set<string>} */
  const callers = new Set();
  /** @type {Set<string>} */
  const services = new Set();
  /** @param {Set<string>} nodes @param {string} name */
  const hasRoom = (nodes, name) => nodes.has(name) || nodes.size < maxNodes;
  const edges = [];
  for (const e of candidates) {
    if (!hasRoom(callers, e.caller) || !hasRoom(services, e.service)) continue;
    callers.add(e.caller);
    services.add(e.service);
    edges.push(e);
  }
  edges.sort((a, b) => a.caller.localeCompare(b.caller) || a.service.localeCompare(b.service));
  // Listing the Services in the order of their callers avoids most crossings.
  return {edges, callers: [...callers].sort(), services: [...new Set(edges.map(e => e.service))]};
}

/** @param {string|undefined} policy */
function describeDecision(policy) {
  if (!policy) return 'No policy applies.';
  return policy === 'none' ? 'No policy matched the latest request.' : `Latest decision by policy ${policy}.`;
}

/** @param {Edge} e @param {Period} period */
function describe(e, {interval, stale}) {
  const ends = `${shortCaller(e.caller)} → ${shortHost(e.service)}`;
  if (stale) return `${ends}: out of date.`;
  if (!interval.hasRates) return `${ends}: measuring…`;
  /** @param {number} count */
  const rate = count => formatRate(count / interval.seconds);
  const sentences = [`${ends}: ${resultOf(e)}.`];
  if (e.http.requests) {
    sentences.push(`${rate(e.http.requests)} requests/s, of which ${rate(e.http.errors)} fail and ${rate(e.http.denied)} are denied.`);
    sentences.push(describeDecision(e.policy));
  }
  if (e.tcpTotal.new) sentences.push(`${describeConnections(e, interval)}.`);
  return sentences.join(' ');
}

/** @param {Edge} edge */
function createEdge(edge) {
  // The wide, invisible path makes a thin line easy to click.
  const target = svg('path', {class: 'target'});
  const group = svg('g', {role: 'button', tabindex: 0}, svg('title', {}), target, svg('path', {class: 'edge'}));
  group.addEventListener('click', () => select(edge.caller, edge.service));
  group.addEventListener('keydown', event => {
    if (event.key !== 'Enter' && event.key !== ' ') return;
    event.preventDefault();
    select(edge.caller, edge.service);
  });
  return group;
}

/** @param {'caller'|'service'} side @param {string[]} names @param {Edge[]} edges */
function renderNodes(side, names, edges) {
  /** @param {string} name */
  const create = name => side === 'caller'
    ? button(shortCaller(name), () => select(name, ''))
    : button(shortHost(name), () => select('', name));
  syncChildren(byId(`map-${side}s`), names, name => name, create, (node, name) => {
    const isInSelection = edges.some(e => e[side] === name && isSelected(e));
    setAttributes(node, {
      title: name,
      'aria-pressed': String(name === view.get(`map-${side}`)),
      class: isInSelection ? 'node' : 'node dimmed',
    });
  });
}

/** @param {number} shown @param {number} total @param {boolean} hasSelection */
function describeMap(shown, total, hasSelection) {
  if (!shown) return hasSelection ? 'No callers seen for this selection.' : 'No callers seen.';
  if (shown < total) return `Showing ${shown} of ${plural(total, 'connection')}. Select a caller or a Service to see its neighbors.`;
  return 'Select a caller, a Service or a line to see its policy and requests.';
}

/**
 * @param {Edge[]} all @param {Period} period
 * @param {import('./services.js').Service|undefined} details of the selected Service
 */
export function render(all, period, details) {
  const {edges, callers, services} = chooseEdges(all);
  renderNodes('caller', callers, edges);
  renderNodes('service', services, edges);

  // The SVG has the height of the node columns, in which the nodes are evenly spread.
  const height = 100 * Math.max(callers.length, services.length, 1);
  /** @param {string[]} names @param {string} name */
  const y = (names, name) => (height * (names.indexOf(name) + 0.5) / names.length).toFixed(1);
  setAttributes(byId('map-edges'), {viewBox: `0 0 100 ${height}`});
  syncChildren(byId('map-edges'), edges, e => `${e.caller} ${e.service}`, createEdge, (group, e) => {
    const from = y(callers, e.caller);
    const to = y(services, e.service);
    const result = period.stale ? 'idle' : resultOf(e);
    setAttributes(group, {class: isSelected(e) ? result : `${result} dimmed`});
    setText(find(group, 'title'), describe(e, period));
    for (const path of group.querySelectorAll('path')) setAttributes(path, {d: `M0,${from}C50,${from} 50,${to} 100,${to}`});
  });

  const service = view.get('map-service');
  const hasSelection = Boolean(view.get('map-caller') || service);
  byId('map').hidden = !edges.length;
  byId('map-actions').hidden = !hasSelection;
  setText(byId('map-note'), describeMap(edges.length, all.length, hasSelection));
  const lines = hasSelection ? edges.filter(isSelected).map(e => describe(e, period)) : [];
  if (details?.host === service) lines.unshift(`Policies of ${shortHost(service)}: ${details.policies?.join(', ') || 'none'}.`);
  syncList(byId('map-details'), lines);
}

function showLiveRequests() {
  const service = view.get('map-service');
  // The proxy does not remember which clients it counts as "other".
  const client = view.get('map-caller').replace(/^other$/, '');
  requests.show({live: '1'}, {services: service ? [service] : [], client});
}

export function init() {
  const clear = button('Clear the selection', () => {
    byId('map-title').focus({preventScroll: true}); // the button is about to be hidden
    select('', '');
  });
  byId('map-actions').append(button('Show live requests', showLiveRequests), ' ', clear);
  for (const result of severity.toReversed()) {
    const line = svg('g', {class: result}, svg('path', {class: 'edge', d: 'M0,4H24'}));
    byId('map-legend').append(element('li', '', svg('svg', {viewBox: '0 0 24 8'}, line), result));
  }
}
