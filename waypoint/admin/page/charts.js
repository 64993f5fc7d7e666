// @ts-check
// Sparklines and charts of a Service's history.
import {element, find, setAttributes, setText, svg} from './dom.js';
import {formatDuration, formatPercent, formatRate, formatTime} from './format.js';

/**
 * The types of /history.
 * @typedef {{requests?: number, errors?: number, denied?: number, p99_us?: number}} Point
 * @typedef {{points?: Point[]|null, changes?: string[]}} Series
 * @typedef {{end?: string, step_seconds?: number, changes?: string[], services?: Record<string, Series>|null}} History
 */

/**
 * A quantity that can be plotted. `valueOf` returns undefined for a gap in the line, and
 * `minTop` keeps noise from filling the chart.
 * @typedef {{title: string, minTop: number, valueOf: (p: Point, seconds: number) => number|undefined, format: (value: number) => string}} Metric
 */

/** @type {Record<string, Metric>} */
export const metrics = {
  rate: {title: 'Requests/s', minTop: 1, format: formatRate, valueOf: (p, seconds) => (p.requests || 0) / seconds},
  errors: {
    title: 'Error rate', minTop: 0.05, format: formatPercent,
    valueOf: p => (p.requests || 0) > (p.denied || 0) ? (p.errors || 0) / ((p.requests || 0) - (p.denied || 0)) : undefined,
  },
  p99: {title: 'P99 latency', minTop: 1000, format: formatDuration, valueOf: p => p.p99_us || undefined},
};

/** What a Service carries. Its history counts requests and TCP connections together. @typedef {'HTTP'|'TCP'|'HTTP and TCP'} Protocol */

/** @type {Record<Protocol, string>} */
const rateTitles = {HTTP: metrics.rate.title, TCP: 'Ended connections/s', 'HTTP and TCP': 'Requests and ended connections/s'};

/** The Service that a chart is about. @typedef {{host: string, protocol: Protocol}} Subject */

/** @param {string} name a key of `metrics` @param {Protocol} protocol */
const titleOf = (name, protocol) => name === 'rate' ? rateTitles[protocol] : metrics[name].title;

/** The time axis grows with the history from this many points, so that a new waypoint's first points are visible. */
const minPoints = 12;

/** The size of the SVG coordinate system, which CSS stretches. */
const width = 100, height = 100;

/**
 * A metric's values on the time axis that all Services share.
 * @typedef {{values: (number|undefined)[], top: number, start: number, stepMillis: number}} Plot
 * @param {History} history @param {string} host @param {Metric} metric @returns {Plot}
 */
function plotOf(history, host, metric) {
  const seconds = history.step_seconds || 1, points = history.services?.[host]?.points || [];
  const length = Math.max(minPoints, ...Object.values(history.services || {}).map(s => s.points?.length || 0));
  const values = [...Array(length - points.length).fill(undefined), ...points.map(p => metric.valueOf(p, seconds))];
  const end = history.end ? Date.parse(history.end) : Date.now();
  return {
    values, top: Math.max(metric.minTop, ...values.map(v => v || 0)), stepMillis: 1000 * seconds, start: end - (length - 1) * 1000 * seconds,
  };
}

/** Draws the line, its area, its single points and the change marks. @param {Element} image @param {Plot} plot @param {string[]} changes @param {string[]} otherChanges */
function draw(image, {values, top, start, stepMillis}, changes, otherChanges) {
  /** @param {number} index */
  const x = index => (width * index / (values.length - 1)).toFixed(2);
  let line = '', area = '', run = '', dots = '';
  [...values, undefined].forEach((value, i) => {
    if (value !== undefined) {
      const point = `${x(i)},${(height * (1 - value / top)).toFixed(1)}`;
      if (!run) area += `M${x(i)},${height}`;
      run += `L${point}`;
      line += run === `L${point}` ? `M${point}h0` : `L${point}`;
      const isAlone = values[i - 1] === undefined && values[i + 1] === undefined;
      if (isAlone) dots += `M${point}h0`;
    } else if (run) {
      area += `${run}L${x(i - 1)},${height}Z`;
      run = '';
    }
  });
  /** @param {string[]} times */
  const marks = times => times.map(time => (Date.parse(time) - start) / stepMillis).filter(index => index >= 0)
    .map(index => `M${x(Math.min(index, values.length - 1))},0V${height}`).join('');
  image.classList.toggle('zero', !values.some(Boolean));
  const paths = {area, line, dots, change: marks(changes), 'other-change': marks(otherChanges)};
  for (const [name, d] of Object.entries(paths)) setAttributes(find(image, `.${name}`), {d});
}

/** @param {string} className @param {string} name a key of `metrics` */
const createImage = (className, name) => svg('svg',
  {class: `${className} ${name}`, viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', role: 'img'},
  ...['area', 'other-change', 'change', 'line', 'dots'].map(part => svg('path', {class: part})));

/** @param {string} name a key of `metrics` */
export const createSparkline = name => createImage('sparkline', name);

/** @param {Element} image @param {History} history @param {Subject} subject @param {string} name a key of `metrics` */
export function updateSparkline(image, history, {host, protocol}, name) {
  const metric = metrics[name], plot = plotOf(history, host, metric);
  draw(image, plot, history.services?.[host]?.changes || [], []);
  const known = plot.values.flatMap(v => v ?? []);
  setAttributes(image, {'aria-label': `${titleOf(name, protocol)}: ${known.length ? `peak ${metric.format(Math.max(...known))}` : 'no history'}`});
}

/** The plot of each chart, for its readout. @type {WeakMap<Element, Plot>} */
const plots = new WeakMap();

/** Creates a chart with axis labels. Pointing at it shows the value at that time. @param {string} name a key of `metrics` */
export function createChart(name) {
  const image = createImage('plot', name), readout = element('span', 'readout');
  const chart = element('figure', 'chart', element('figcaption', '', element('b', ''), readout),
    element('span', 'top'), image, element('span', 'zero', '0'), element('span', 'times', element('span', ''), element('span', '')));
  image.addEventListener('pointermove', event => {
    const plot = plots.get(chart), box = image.getBoundingClientRect();
    if (!plot) return;
    const index = Math.round((event.clientX - box.left) / box.width * (plot.values.length - 1)), value = plot.values[index];
    setText(readout, `${formatTime(plot.start + index * plot.stepMillis)}: ${value === undefined ? 'no data' : metrics[name].format(value)}`);
  });
  image.addEventListener('pointerleave', () => setText(readout, ''));
  return chart;
}

/** @param {Element} chart @param {History} history @param {Subject} subject @param {string} name a key of `metrics` */
export function updateChart(chart, history, {host, protocol}, name) {
  const metric = metrics[name], plot = plotOf(history, host, metric), image = find(chart, 'svg');
  plots.set(chart, plot);
  draw(image, plot, history.services?.[host]?.changes || [], history.changes || []);
  setText(find(chart, 'b'), titleOf(name, protocol));
  chart.toggleAttribute('hidden', name === 'p99' && protocol === 'TCP'); // connections have no latency
  setAttributes(image, {'aria-label': `${titleOf(name, protocol)}, from 0 to ${metric.format(plot.top)}`});
  setText(find(chart, '.top'), metric.format(plot.top));
  const [first, last] = find(chart, '.times').children;
  setText(first, formatTime(plot.start));
  setText(last, formatTime(plot.start + (plot.values.length - 1) * plot.stepMillis));
}
