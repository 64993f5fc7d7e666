// @ts-check
// The page's searches, which find a row by the text that it shows.
import {shortHost} from './format.js';
import * as view from './view.js';

/** The proxy keeps no query, so a pasted path must do without it. @param {string} word */
const withoutQuery = word => word.startsWith('/') ? word.replace(/([?#]|%3f).*/, '') : word;

/** Splits a pasted URL into its host and its path. @param {string} word */
const splitURL = word => word.match(/^https?:\/\/([^/?#]+)(.*)$/)?.slice(1).filter(part => !/^[?#]/.test(part)) || [word];

/** Reports whether texts contain each word of a search. @param {view.Setting} name @param {(string|undefined)[]} texts */
export function matches(name, texts) {
  const words = view.get(name).toLowerCase().split(/\s+/).filter(Boolean);
  const lowerTexts = texts.map(text => text?.toLowerCase() || '');
  /** @param {string} word */
  const isShown = word => lowerTexts.some(text => text.includes(word));
  return words.every(word => isShown(word) || splitURL(word).map(withoutQuery).every(isShown));
}

/** Returns the names by which a search finds a Service. @param {{host: string, ports?: number[]}} service */
export const namesOf = ({host, ports = []}) => [host, ...ports.flatMap(port => [`${shortHost(host)}:${port}`, `${host}:${port}`])];

/** The names by which a search finds a dry run: the page's, the annotation's and the metric label's. */
export const dryRunNames = ['(dry run)', 'istio.io/dry-run', 'dry_run'];
