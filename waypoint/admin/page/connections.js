// @ts-check
// The table of TCP connections, by port of a Service and by client.
import {breakable, byId, element, setText, syncChildren} from './dom.js';
import {formatRate, plural, shortHost, shortIdentity} from './format.js';
import {addConnections, connections, hasConnections, noConnections} from './model.js';
import * as view from './view.js';

/** @typedef {import('./model.js').TCPCounts} TCPCounts @typedef {import('./model.js').Interval} Interval */

const maxPorts = 20;
const maxClientsPerPort = 10;

/** Formats a number of bytes with a decimal unit, such as "1.5 kB". @param {number} bytes */
function formatBytes(bytes) {
  const units = ['B', 'kB', 'MB', 'GB'];
  let value = bytes;
  while (value >= 1000 && units.length > 1) {
    value /= 1000;
    units.shift();
  }
  return `${formatRate(value)} ${units[0]}`;
}

/** Returns, for example, "2 open connections, 0 new/s, 1.5 kB/s in, 12 kB/s out". @param {TCPCounts} c @param {Interval} interval */
export function describeConnections(c, {seconds, hasRates}) {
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

/** @typedef {{key: string, label: string, className: string, counts: TCPCounts}} Row */

/** @param {TCPCounts} a @param {TCPCounts} b */
const troubleFirst = (a, b) => Number(b.errors + b.denied > 0) - Number(a.errors + a.denied > 0) || b.open - a.open;

/** Returns the row of a port, followed by those of its clients. @param {string} port @param {import('./model.js').Connections[]} clients @returns {Row[]} */
function rowsOfPort(port, clients) {
  const total = noConnections();
  for (const client of clients) addConnections(total, client);
  const shown = clients.toSorted(troubleFirst).slice(0, maxClientsPerPort);
  const more = clients.length - shown.length;
  const label = more ? `${port} (${more} more clients)` : port;
  return [
    {key: label, label, className: 'port', counts: total},
    ...shown.map(c => ({key: `${port} ${c.caller}`, label: shortIdentity(c.caller), className: 'client', counts: c})),
  ];
}

/** @param {Row} row */
function createRow({label, className}) {
  const tr = element('tr', className, element('td', 'text', ...breakable(label)));
  for (const th of byId('connections-section').querySelectorAll('th.n')) {
    const cell = element('td', 'n');
    cell.dataset.label = th.textContent || ''; // replaces the header on a narrow screen
    tr.append(cell);
  }
  return tr;
}

/** @param {HTMLElement} tr @param {TCPCounts} c @param {Interval} interval @param {boolean} stale */
function updateRow(tr, c, {seconds, hasRates}, stale) {
  /** @param {number} count @param {(perSecond: number) => string} format */
  const rate = (count, format) => hasRates ? format(count / seconds) : '–';
  const [, open, opened, received, sent, denied, failed] = tr.children;
  setText(open, stale ? '–' : String(c.open));
  setText(opened, rate(c.new, formatRate));
  setText(received, rate(c.received, formatBytes));
  setText(sent, rate(c.sent, formatBytes));
  setText(denied, rate(c.denied, formatRate), c.denied ? 'n warn' : 'n');
  setText(failed, rate(c.errors, formatRate), c.errors ? 'n bad' : 'n');
}

/** @param {Interval} interval @param {boolean} stale whether the waypoint is unreachable */
export function render(interval, stale) {
  const active = connections(interval).filter(c => hasConnections(c) && view.matches('search', c.service));
  const clientsByPort = Map.groupBy(active, c => `${shortHost(c.service)}:${c.port}`);
  const ports = [...clientsByPort].map(([port, clients]) => rowsOfPort(port, clients));
  ports.sort(([a], [b]) => troubleFirst(a.counts, b.counts));
  const rows = ports.slice(0, maxPorts).flat();
  syncChildren(byId('connections'), rows, row => row.key, createRow, (tr, row) => updateRow(tr, row.counts, interval, stale));
  const more = ports.length - maxPorts;
  setText(byId('more-connections'), more > 0 ? `… and ${plural(more, 'more port')}. Search the Services to find them.` : '');
  byId('connections-section').hidden = !rows.length;
}
