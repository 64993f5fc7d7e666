// @ts-check
// The map of callers and Services.
import {button, byId, element, find, setAttributes, setText, svg, syncChildren, syncList} from './dom.js';
import {formatRate, plural, shortHost, shortIdentity} from './format.js';
import * as requests from './requests.js';
import * as view from './view.js';

/** @typedef {import('./model.js').Edge} Edge @typedef {import('./services.js').Service} Service */

/** A map with more callers or Services than this is hard to read, so it shows only a part. */
const maxNodes = 12;

const severity = ['failing', 'denied', 'allowed'];

/** Returns the worst result in the interval. An idle edge keeps its earlier result. @param {Edge} edge */
function resultOf(edge) {
  const counts = edge.recent.requests ? edge.recent : edge;
  return counts.errors ? 'failing' : counts.denied ? 'denied' : 'allowed';
}

/** @param {Edge} edge */
const isSelected = edge =>
  ['', edge.caller].includes(view.get('map-caller')) && ['', edge.service].includes(view.get('map-service'));

/** Selects a node or an edge. @param {string} caller @param {string} service */
function select(caller, service) {
  if (caller === view.get('map-caller') && service === view.get('map-service')) caller = service = '';
  view.set({'map-caller': caller, 'map-service': service});
}

/**
 * Chooses what to draw. If the map is too large, that is the neighbors of the
 * selection, with the worst and busiest edges first.
 * @param {Edge[]} all
 */
function chooseEdges(all) {
  const fits = new Set(all.map(e => e.caller)).size <= maxNodes && new Set(all.map(e => e.service)).size <= maxNodes;
  const service = view.get('map-service');
  const candidates = fits ? [...all] : all.filter(e => service ? e.service === service : isSelected(e));
  candidates.sort((a, b) => Number(isSelected(b)) - Number(isSelected(a)) ||
    severity.indexOf(resultOf(a)) - severity.indexOf(resultOf(b)) || b.requests - a.requests);
  /** @type {Set<string>} */ const callers = new Set();
  /** @type {Set<string>} */ const services = new Set();
  const edges = candidates.filter(e => {
    const hasRoom = (callers.has(e.caller) || callers.size < maxNodes) && (services.has(e.service) || services.size < maxNodes);
    if (hasRoom) {
      callers.add(e.caller);
      services.add(e.service);
    }
    return hasRoom;
  });
  edges.sort((a, b) => a.caller.localeCompare(b.caller) || a.service.localeCompare(b.service));
  // Listing the Services in the order of their callers avoids most crossings.
  return {edges, callers: [...callers].sort(), services: [...new Set(edges.map(e => e.service))]};
}

/** @param {Edge} e @param {number} seconds */
function describe(e, seconds) {
  const policy = !e.policy ? 'No policy applies.' : e.policy === 'none' ? 'No policy matched the latest request.' : `Latest decision by policy ${e.policy}.`;
  return `${shortIdentity(e.caller)} → ${shortHost(e.service)}: ${resultOf(e)}. ${formatRate(e.recent.requests / seconds)} requests/s, ` +
    `of which ${formatRate(e.recent.errors / seconds)} fail and ${formatRate(e.recent.denied / seconds)} are denied. ${policy}`;
}

/** @param {Edge} edge */
function createEdge(edge) {
  // The wide, invisible path makes a thin line easy to click.
  const group = svg('g', {role: 'button', tabindex: 0}, svg('title', {}), svg('path', {class: 'target'}), svg('path', {class: 'edge'}));
  group.addEventListener('click', () => select(edge.caller, edge.service));
  group.addEventListener('keydown', event => {
    if (event.key !== 'Enter' && event.key !== ' ') return;
    event.preventDefault();
    select(edge.caller, edge.service);
  });
  return group;
}

/**
 * @param {Edge[]} all @param {number} seconds the length of the interval
 * @param {Service|undefined} details of the selected Service
 */
export function render(all, seconds, details) {
  const {edges, callers, services} = chooseEdges(all), rows = Math.max(callers.length, services.length, 1);
  const caller = view.get('map-caller'), service = view.get('map-service');

  /** @param {'caller'|'service'} side @param {string[]} names @param {string} selected @param {(name: string) => string} shorten */
  const renderNodes = (side, names, selected, shorten) => syncChildren(byId(`map-${side}s`), names, name => name,
    name => button(shorten(name), () => side === 'caller' ? select(name, '') : select('', name)),
    (node, name) => setAttributes(node, {
      title: name, 'aria-pressed': String(name === selected), class: edges.some(e => e[side] === name && isSelected(e)) ? 'node' : 'node dimmed',
    }));
  renderNodes('caller', callers, caller, shortIdentity);
  renderNodes('service', services, service, shortHost);

  // The SVG has the height of the node columns, in which the nodes are evenly spread.
  /** @param {string[]} names @param {string} name */
  const y = (names, name) => (100 * rows * (names.indexOf(name) + 0.5) / names.length).toFixed(1);
  setAttributes(byId('map-edges'), {viewBox: `0 0 100 ${100 * rows}`});
  syncChildren(byId('map-edges'), edges, e => `${e.caller} ${e.service}`, createEdge, (group, e) => {
    const from = y(callers, e.caller), to = y(services, e.service);
    setAttributes(group, {class: `${resultOf(e)}${isSelected(e) ? '' : ' dimmed'}`});
    setText(find(group, 'title'), describe(e, seconds));
    for (const path of group.querySelectorAll('path')) setAttributes(path, {d: `M0,${from}C50,${from} 50,${to} 100,${to}`});
  });

  byId('map').hidden = !edges.length;
  byId('map-actions').hidden = !caller && !service;
  setText(byId('map-note'),
    !edges.length ? `No requests${caller || service ? ' for this selection' : ''} since this page was opened.`
      : edges.length < all.length ? `Showing ${edges.length} of ${plural(all.length, 'connection')}. Select a caller or a Service to see its neighbors.`
        : 'Select a caller, a Service or a line to see its policy and requests.');
  syncList(byId('map-details'), !caller && !service ? [] : [
    ...details?.host === service ? [`Policies of ${shortHost(service)}: ${details.policies?.join(', ') || 'none'}.`] : [],
    ...edges.filter(isSelected).map(e => describe(e, seconds)),
  ]);
}

export function init() {
  const showRequests = () => requests.show({live: '1', service: view.get('map-service'), client: view.get('map-caller').replace(/^unknown$/, '')});
  byId('map-actions').append(button('Show live requests', showRequests), ' ', button('Clear the selection', () => select('', '')));
  byId('map-legend').append(...severity.toReversed().map(result =>
    element('li', '', svg('svg', {viewBox: '0 0 24 8'}, svg('g', {class: result}, svg('path', {class: 'edge', d: 'M0,4H24'}))), result)));
}
