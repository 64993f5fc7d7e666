// @ts-check
// The message about an invalid field in the filter of the requests.
import {byId, setAttributes, setText} from './dom.js';

const fields = () => [...byId('filter').querySelectorAll('input')];

export function clear() {
  setText(byId('filter-error'), '');
  for (const field of fields()) {
    field.removeAttribute('aria-invalid');
    field.removeAttribute('aria-describedby');
  }
}

/**
 * Shows an error of /recent or /tap at the field that it names. It returns false if the
 * error is not about a field.
 * @param {string} message
 */
export function show(message) {
  const field = fields().find(({name}) => message.startsWith(`invalid ${name} `));
  if (!field) return false;
  setAttributes(field, {'aria-invalid': 'true', 'aria-describedby': 'filter-error'});
  setText(byId('filter-error'), `${field.parentElement?.textContent?.trim()}: ${message}`);
  return true;
}
