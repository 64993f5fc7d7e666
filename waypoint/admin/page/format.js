// @ts-check
// Formatting of names and numbers.

/** Shortens cart.shop.svc.cluster.local to cart.shop. @param {string} host */
export const shortHost = host => host.replace(/\.svc\..*$/, '');

/** Shortens spiffe://cluster.local/ns/shop/sa/web to shop/web. @param {string} identity */
export const shortIdentity = identity => identity.replace(/^spiffe:\/\/[^/]+\/ns\/([^/]+)\/sa\/([^/]+)$/, '$1/$2');

/** Names a client as shortIdentity does. The proxy counts the clients beyond its limit as "other". @param {string} caller */
export const shortCaller = caller => caller === 'other' ? '(other clients)' : shortIdentity(caller);

/** @param {number} perSecond */
export const formatRate = perSecond =>
  perSecond === 0 ? '0' : perSecond < 0.05 ? '<0.1' : perSecond < 10 ? perSecond.toFixed(1) : String(Math.round(perSecond));

/** Formats a number of bytes with a decimal unit, such as "1.5 kB". @param {number} bytes */
export function formatBytes(bytes) {
  const units = ['B', 'kB', 'MB', 'GB', 'TB'];
  if (Number.isInteger(bytes) && bytes < 1000) return `${bytes} B`;
  let value = bytes;
  while (value >= 1000 && units.length > 1) {
    value /= 1000;
    units.shift();
  }
  return `${formatRate(value)} ${units[0]}`;
}

/** Formats a fraction. It never rounds a positive value down to 0%. @param {number} fraction */
export const formatPercent = fraction => fraction > 0 && fraction < 0.01 ? '<1%' : `${Math.round(100 * fraction)}%`;

/** @param {number} micros */
export const formatDuration = micros =>
  micros < 1e4 ? `${(Math.max(micros, 100) / 1000).toFixed(1)} ms` : micros < 1e6 ? `${Math.round(micros / 1000)} ms` : `${(micros / 1e6).toFixed(1)} s`;

/** Formats a time of day, with the date if it is long ago. @param {number|string} time */
export function formatTime(time) {
  const date = new Date(time), clock = date.toLocaleTimeString([], {hourCycle: 'h23'});
  return Date.now() - date.getTime() < 12 * 36e5 ? clock : `${date.toLocaleDateString([], {month: 'short', day: 'numeric'})} ${clock}`;
}

/** Returns, for example, "3 min ago". @param {number} millis */
export function formatAge(millis) {
  const s = Math.max(Math.round(millis / 1000) || 0, 0);
  return `${s < 60 ? `${s} s` : s < 3600 ? `${Math.floor(s / 60)} min` : s < 172800 ? `${Math.floor(s / 3600)} h` : `${Math.floor(s / 86400)} days`} ago`;
}

/** Returns, for example, "1 request" or "2 requests". @param {number} n @param {string} noun */
export const plural = (n, noun) => `${n} ${noun}${n === 1 ? '' : 's'}`;

/** @param {string} text */
export const capitalize = text => text.charAt(0).toUpperCase() + text.slice(1);
