// @ts-check
// The requests that a button has selected. Unlike a typed filter, a selection compares
// whole names, so that "cart" does not include "old-cart".
import {shortHost, shortIdentity} from './format.js';
import {isDenial} from './request-groups.js';
import * as view from './view.js';

/**
 * `services` holds host names, and `client` is an identity, or "unknown" for the clients
 * without one. An empty field selects everything.
 * @typedef {{services?: string[], client?: string, kind?: string}} Selection
 * @typedef {import('./request-row.js').Request} Request
 */

/**
 * Reports whether r ended with the cause in the filter, which also finds the requests
 * that were retried for it and then failed for another.
 * @param {Request} r
 */
function endedWithCause({cause}) {
  const wanted = view.get('cause').toLowerCase();
  return wanted ? cause === wanted : Boolean(cause);
}

/**
 * What happened to the requests of each kind of problem. A status or a cause does not
 * tell: a policy sends 403 like an application, and a retry can hide any cause.
 * @type {Map<string, {label: string, test: (r: Request) => boolean}>}
 */
const kinds = new Map([
  ['failure', {label: 'failures', test: endedWithCause}],
  ['client', {label: 'rejected requests', test: endedWithCause}],
  ['failed_open', {label: 'requests that failed open', test: r => Boolean(r.failed_open)}],
  ['retried', {label: 'retried requests', test: r => Boolean(r.retried)}],
  ['denial', {label: 'denials by policy', test: isDenial}],
  ['application', {label: 'responses from the application', test: r => r.responded_by === 'application' && !r.cause}],
]);

const maxNamedServices = 5;

/** @type {view.Setting[]} */
export const settingNames = ['only-services', 'only-client', 'only-kind'];

/** Returns the settings that hold a selection. @param {Selection} selection @returns {view.Settings} */
export const toSettings = ({services = [], client = '', kind = ''}) =>
  ({'only-services': services.join(' '), 'only-client': client, 'only-kind': kind});

/** Returns the selection of the current view. */
export const current = () => ({
  services: view.get('only-services').split(' ').filter(Boolean),
  client: view.get('only-client'),
  kind: view.get('only-kind'),
});

/** @param {Request} r */
const callerOf = ({client, client_ip}) => client && client !== client_ip ? client : 'unknown';

/** Reports whether a selection includes r. @param {Selection} selection @param {Request} r */
export function includes({services = [], client, kind = ''}, r) {
  const hasService = !services.length || services.includes(r.service || '');
  const hasClient = !client || client === callerOf(r);
  const hasKind = kinds.get(kind)?.test(r) ?? true;
  return hasService && hasClient && hasKind;
}

/**
 * Returns the parameters of /tap for as much of the current selection as they can express.
 * The proxy limits a stream's rate, which other requests would otherwise use up.
 * @returns {string[][]}
 */
export function streamParameters() {
  const {services, client} = current();
  const parameters = [];
  if (services.length === 1) parameters.push(['service', services[0]]);
  if (client && client !== 'unknown') parameters.push(['client', client]);
  return parameters.length ? [...parameters, ['match', 'exact']] : [];
}

/** Returns, for example, "Only Service cart.shop; denials by policy.", or '' if nothing is selected. */
export function describe() {
  const {services, client, kind} = current();
  const parts = [];
  if (services.length > maxNamedServices) {
    parts.push(`${services.length} Services`);
  } else if (services.length) {
    parts.push(`${services.length === 1 ? 'Service' : 'Services'} ${services.map(shortHost).join(', ')}`);
  }
  if (client) parts.push(client === 'unknown' ? 'clients without an identity' : `client ${shortIdentity(client)}`);
  const label = kinds.get(kind)?.label;
  if (label) parts.push(label);
  return parts.length ? `Only ${parts.join('; ')}.` : '';
}
