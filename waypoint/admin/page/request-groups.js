// @ts-check
// Groups requests that failed or were denied in the same way.
import {shortIdentity} from './format.js';

/** @typedef {import('./request-row.js').Request} Request */

/** Requests that share a row. `request` is the newest one. @typedef {{request: Request, count: number, clients: string[]}} Group */

/** @param {Request} r */
const reasonsOf = r => [r.reason, r.failed_open, r.retried].join();

/** Returns a key that is equal for repeats of one failure. Only numbers, such as durations, may differ. @param {Request} r */
export const repeatKey = r => JSON.stringify([
  r.client, r.client_cluster, r.service, r.port, r.backend, r.method, r.path, r.status, r.grpc_status, r.policy, r.cause, r.endpoint_pod,
  r.cause ? reasonsOf(r).replace(/[\d.]+[mµn]?s\b|\d+/g, '') : reasonsOf(r),
]);

/** Returns a key that is equal for one Service and reason, whatever the client and the path. @param {Request} r */
export const reasonKey = r => JSON.stringify([
  r.service, r.status, r.policy, r.reason?.match(/rules\[\d+\]/)?.[0], r.cause || reasonsOf(r).replace(/"(?:[^"\\]|\\.)*"|\d/g, ''),
]);

/** @param {Request[]} requests newest first @param {(r: Request) => string} keyOf @returns {Group[]} */
export function groupRequests(requests, keyOf) {
  /** @type {Map<string, Group>} */ const groups = new Map();
  for (const r of requests) {
    const group = groups.get(keyOf(r)) || {request: r, count: 0, clients: []};
    groups.set(keyOf(r), group);
    group.count++;
    if (r.client && !group.clients.includes(r.client)) group.clients.push(r.client);
  }
  for (const {clients} of groups.values()) clients.sort((a, b) => shortIdentity(a).localeCompare(shortIdentity(b)));
  return [...groups.values()];
}

/** Returns the reason of a group without the identity of its newest client, if it has several. @param {Group} group */
export const sharedReason = ({request: {reason = '', client = ''}, clients}) => clients.length < 2 ? reason
  : reason.replaceAll(`source principal is "${client.replace('spiffe://', '')}"`, `source principal is one of ${clients.length} clients`);

/** Reports whether a policy denied r. @param {Request} r */
export const isDenial = r => r.verdict === 'denied' && !r.cause;
