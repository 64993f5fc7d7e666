// @ts-check
// The table of TCP connections, by port of a Service and by client.
import {breakable, byId, element, find, setAttributes, setText, syncChildren} from './dom.js';
import {formatBytes, formatRate, plural, shortCaller, shortHost} from './format.js';
import {addTCPTraffic, connections, hasConnections, noTCPTraffic} from './model.js';
import * as search from './search.js';

/**
 * @typedef {import('./model.js').Interval} Interval
 * @typedef {import('./model.js').PortTraffic} PortTraffic
 * @typedef {import('./model.js').TCPCounts} TCPCounts
 * @typedef {import('./model.js').TCPTraffic} TCPTraffic
 * @typedef {TCPTraffic & {key: string, label: string, className: string}} Row
 */

const maxPorts = 20;
const maxClientsPerPort = 10;

/** Returns, for example, "2 open connections, 0 new/s, 1.5 kB/s in, 12 kB/s out". @param {TCPCounts} c @param {Interval} interval */
function describeRates(c, {seconds, hasRates}) {
  const parts = [plural(c.open, 'open connection')];
  if (hasRates) {
    parts.push(`${formatRate(c.new / seconds)} new/s`);
    parts.push(`${formatBytes(c.received / seconds)}/s in`);
    parts.push(`${formatBytes(c.sent / seconds)}/s out`);
  }
  if (c.denied) parts.push(`${formatRate(c.denied / seconds)} denied/s`);
  if (c.errors) parts.push(`${formatRate(c.errors / seconds)} failed/s`);
  return parts.join(', ');
}

/** Returns, for example, "3 connections since startup, 300 kB in, 12 kB out". @param {TCPCounts} c */
function describeTotals(c) {
  const parts = [`${plural(c.new, 'connection')} since startup`, `${formatBytes(c.received)} in`, `${formatBytes(c.sent)} out`];
  if (c.denied) parts.push(`${c.denied} denied`);
  if (c.errors) parts.push(`${c.errors} failed`);
  return parts.join(', ');
}

/** Describes the totals, and the rates if there is any traffic now. @param {TCPTraffic} traffic @param {Interval} interval */
export function describeConnections({tcp, tcpTotal}, interval) {
  const totals = describeTotals(tcpTotal);
  return hasConnections(tcp) ? `${totals} · ${describeRates(tcp, interval)}` : totals;
}

/** @param {TCPCounts} c */
const hasTrouble = c => Number(c.errors + c.denied > 0);

/** @param {TCPCounts} c */
const bytesOf = c => c.received + c.sent;

/** Orders traffic by current trouble, then by current activity, and then by its totals. @param {TCPTraffic} a @param {TCPTraffic} b */
export const troubleFirst = (a, b) =>
  hasTrouble(b.tcp) - hasTrouble(a.tcp) ||
  b.tcp.open - a.tcp.open ||
  Number(hasConnections(b.tcp)) - Number(hasConnections(a.tcp)) ||
  hasTrouble(b.tcpTotal) - hasTrouble(a.tcpTotal) ||
  bytesOf(b.tcpTotal) - bytesOf(a.tcpTotal);

/** @param {PortTraffic} c */
const portOf = c => c.port ? `${shortHost(c.service)}:${c.port}` : '(other Services)';

/** @param {PortTraffic} c */
const matchesSearch = c =>
  search.matches('search', [...search.namesOf({host: c.service, ports: [c.port]}), shortCaller(c.caller), 'TCP']);

/** Returns the row of a port, followed by those of the clients that match the search. @param {string} port @param {PortTraffic[]} clients @returns {Row[]} */
function rowsOfPort(port, clients) {
  const sum = noTCPTraffic();
  for (const client of clients) addTCPTraffic(sum, client);
  const shown = clients.filter(matchesSearch).sort(troubleFirst).slice(0, maxClientsPerPort);
  const more = clients.length - shown.length;
  const label = more ? `${port} (${plural(more, 'more client')})` : port;
  return [
    {...sum, key: label, label, className: 'port'},
    ...shown.map(c => ({...c, key: `${port} ${c.caller}`, label: shortCaller(c.caller), className: 'client'})),
  ];
}

/** @param {Row} row */
function createRow({label, className}) {
  const tr = element('tr', className, element('td', 'text', ...breakable(label)));
  for (const th of byId('connections-section').querySelectorAll('th.n')) {
    const cell = element('td', 'n', element('span', 'total'), element('span', 'rate'));
    cell.dataset.label = th.textContent || ''; // replaces the header on a narrow screen
    tr.append(cell);
  }
  return tr;
}

/** @param {HTMLElement} tr @param {TCPTraffic} traffic @param {Interval} interval @param {boolean} stale */
function updateRow(tr, {tcp, tcpTotal}, {seconds}, stale) {
  const [, open, opened, received, sent, denied, failed] = tr.children;
  setText(find(open, '.total'), stale ? '–' : String(tcp.open));
  // Each rate starts with a space, or a total of 1 and 0.1/s would be copied and read aloud as "10.1/s".
  /** @param {Element} cell @param {keyof TCPCounts} name @param {string} [ifPositive] a class */
  const setCount = (cell, name, ifPositive = '') => {
    setText(find(cell, '.total'), String(tcpTotal[name]), `total ${tcpTotal[name] ? ifPositive : ''}`);
    setText(find(cell, '.rate'), tcp[name] ? ` ${formatRate(tcp[name] / seconds)}/s` : '');
  };
  /** @param {Element} cell @param {keyof TCPCounts} name */
  const setBytes = (cell, name) => {
    setText(find(cell, '.total'), formatBytes(tcpTotal[name]));
    setText(find(cell, '.rate'), tcp[name] ? ` ${formatBytes(tcp[name] / seconds)}/s` : '');
    setAttributes(cell, {title: plural(tcpTotal[name], 'byte')});
  };
  setCount(opened, 'new');
  setBytes(received, 'received');
  setBytes(sent, 'sent');
  setCount(denied, 'denied', 'warn');
  setCount(failed, 'errors', 'bad');
}

/** @param {number} morePorts @param {boolean} hasOthers whether some clients have no row of their own */
function describeTable(morePorts, hasOthers) {
  const sentences = [];
  if (morePorts > 0) sentences.push(`… and ${plural(morePorts, 'more port')}. Search the Services to find them.`);
  sentences.push('Totals are since startup, with the current rate beside them. In is from the client.');
  if (hasOthers) sentences.push("There are too many clients to remember. A client's earlier traffic may be under (other clients).");
  return sentences.join(' ');
}

/** @param {Interval} interval @param {boolean} stale whether the waypoint is unreachable */
export function render(interval, stale) {
  const all = connections(interval);
  const clientsByPort = [...Map.groupBy(all, portOf)].filter(([, clients]) => clients.some(matchesSearch));
  const ports = clientsByPort.map(([port, clients]) => rowsOfPort(port, clients));
  ports.sort(([a], [b]) => troubleFirst(a, b));
  const rows = ports.slice(0, maxPorts).flat();
  syncChildren(byId('connections'), rows, row => row.key, createRow, (tr, row) => updateRow(tr, row, interval, stale));
  setText(byId('more-connections'), describeTable(ports.length - maxPorts, all.some(c => c.caller === 'other')));
  byId('connections-section').hidden = !rows.length;
}
