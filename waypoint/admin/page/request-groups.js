// @ts-check
// Groups requests that failed or were denied in the same way.
import {namesEndpoint, textsOf} from './request-row.js';
import * as search from './search.js';
import * as view from './view.js';

/** @typedef {import('./request-row.js').Request} Request */

/**
 * Requests that share a row. `request` is the newest one. There may be more than `count` if `atLeast` is set.
 * @typedef {{request: Request, count: number, atLeast?: boolean}} Group
 */

/** @param {Request} r */
const reasonsOf = r => [r.reason, r.failed_open, r.retried].join();

/**
 * Returns a key that is equal for repeats of one request and its result. A row
 * shows only what is true of all its requests, so the key has everything that a
 * row names. Only the durations and sizes in a failure's reason may differ.
 * @param {Request} r
 */
export const repeatKey = r => JSON.stringify([
  r.client, r.client_cluster, r.client_network, r.service, r.port, r.backend, r.method, r.path, r.rewritten_path,
  r.status, r.grpc_status, r.flags, r.responded_by, r.attempts, r.policy, r.cause, r.dry_run?.reason,
  namesEndpoint(r) && [r.endpoint_pod, r.endpoint_cluster, r.endpoint_gateway],
  r.cause ? reasonsOf(r).replace(/[\d.]+[mµn]?s\b|\b\d+(?= bytes)/g, '') : reasonsOf(r),
]);

/** Gives repeats one row. @param {Request[]} requests newest first @returns {Group[]} */
export const groupRequests = requests => [...Map.groupBy(requests, repeatKey).values()].map(all => ({
  request: all[0],
  count: all.reduce((sum, r) => sum + 1 + (r.repeats || 0), 0),
  atLeast: all.some(r => r.undercounted),
}));

/**
 * Moves the first row of each Service and cause to the front, so that one busy
 * client or path cannot fill a short list.
 * @param {Group[]} groups
 */
export function variedFirst(groups) {
  const kinds = Map.groupBy(groups, ({request: r}) => JSON.stringify([r.service, r.status, r.policy, r.cause, r.dry_run?.policy]));
  const firsts = [...kinds.values()].map(all => all[0]);
  return [...new Set([...firsts, ...groups])];
}

/** Reports whether a policy denied r. @param {Request} r */
export const isDenial = r => r.verdict === 'denied' && !r.cause;

/**
 * Reports whether r has each word of a search, or the search is r's ID. An ID matches
 * only as a whole, because a random one often contains a word such as "db" or "503".
 * @param {Request} r @param {view.Setting} setting
 */
export const matchesSearch = (r, setting) => view.get(setting).trim() === r.id || search.matches(setting, textsOf(r));
