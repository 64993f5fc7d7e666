// @ts-check
// Formatting of names and numbers.

/** Shortens cart.shop.svc.cluster.local to cart.shop. @param {string} host */
export const shortHost = host => host.replace(/\.svc\..*$/, '');

/** Shortens spiffe://cluster.local/ns/shop/sa/web to shop/web. @param {string} identity */
export const shortIdentity = identity => identity.replace(/^spiffe:\/\/[^/]+\/ns\/([^/]+)\/sa\/([^/]+)$/, '$1/$2');

/** @param {number} perSecond */
export const formatRate = perSecond =>
  perSecond === 0 ? '0' : perSecond < 0.05 ? '<0.1' : perSecond < 10 ? perSecond.toFixed(1) : String(Math.round(perSecond));

/** Formats a fraction. It never rounds a positive value down to 0%. @param {number} fraction */
export const formatPercent = fraction => fraction > 0 && fraction < 0.01 ? '<1%' : `${Math.round(100 * fraction)}%`;

/** @param {number} micros */
export const formatDuration = micros =>
  micros < 1e4 ? `${(Math.max(micros, 100) / 1000).toFixed(1)} ms` : micros < 1e6 ? `${Math.round(micros / 1000)} ms` : `${(micros / 1e6).toFixed(1)} s`;

/** @param {number|string} time */
export const formatTime = time => new Date(time).toLocaleTimeString([], {hour12: false});

/** Returns, for example, "1 request" or "2 requests". @param {number} n @param {string} noun */
export const plural = (n, noun) => `${n} ${noun}${n === 1 ? '' : 's'}`;
