// Lines for rates, drawn as SVG that stretches; errors have a lane of their own, so that a few are seen among many.
import {DRAWN, h, s} from './element.js';
import {duration, rate} from './text.js';

const points = (values, max, height) => values.map((value, at) => `${at} ${(height - height * value / max).toFixed(1)}`).join('L');
const highest = values => Math.max(...values, 0.1);

/** A small line for a row. */
export const sparkline = series => s('svg', {class: 'sparkline', viewBox: `0 0 ${series.rate.length - 1} 20`, ...DRAWN},
  s('path', {class: 'fill', d: `M0 20L${points(series.rate, highest(series.rate) * 1.1, 20)}L${series.rate.length - 1} 20z`}),
  s('path', {d: `M${points(series.rate, highest(series.rate) * 1.1, 20)}`}));

/** The next round number above `value`. */
const round = value => {
  const size = 10 ** Math.floor(Math.log10(value));
  return size * [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find(step => step * size >= value);
};

const follow = series => event => {
  const figure = event.currentTarget;
  const box = figure.querySelector('svg').getBoundingClientRect();
  const last = series.rate.length - 1;
  const at = Math.max(0, Math.min(last, Math.round(last * (event.clientX - box.left) / box.width)));
  figure.querySelector('.finger').setAttribute('d', `M${at} 0V100`);
  const when = duration((last - at) * series.step);
  figure.querySelector('output').value = `${when} ago: ${rate(series.rate[at])} requests/s, ${rate(series.errors[at])} errors/s`;
};
const leave = ({currentTarget: figure}) => {
  figure.querySelector('.finger').setAttribute('d', '');
  figure.querySelector('output').value = '';
};

/** Traffic that has only just begun would be a needle at the edge of an hour: the shortest span that holds all of it, in minutes. */
const span = ({rate, step}) => {
  const first = rate.findIndex(value => value > 0);
  return first >= 0 && [4, 20].find(minutes => 60 * minutes >= (rate.length - first) * step) || 60;
};

/** The last hour of anything that has traffic. @param {import('./api.js').Series} hour */
export const chart = (hour, label) => {
  const minutes = span(hour);
  const from = -1 - Math.round(60 * minutes / hour.step);
  const series = {step: hour.step, rate: hour.rate.slice(from), errors: hour.errors.slice(from)};
  const last = series.rate.length - 1;
  const top = round(highest(series.rate));
  /** The lane is full at 2 %, or at the worst moment: a few errors stay a thin line. */
  const worst = Math.max(highest(series.errors), highest(series.rate) * 0.02);
  const line = points(series.rate, top, 100);
  return h('figure', {class: 'chart', onpointermove: follow(series), onpointerleave: leave},
    h('div', {class: 'scale', 'aria-hidden': 'true'}, [top, top / 2, 0].map(value => h('span', {}, value < 1 ? Number(value.toFixed(2)) : rate(value)))),
    s('svg', {viewBox: `0 0 ${last} 100`, preserveAspectRatio: 'none', role: 'img', 'aria-label': label},
      s('path', {class: 'grid', d: `M0 0H${last}M0 50H${last}`}),
      s('path', {class: 'fill', d: `M0 100L${line}L${last} 100z`}), s('path', {class: 'line', d: `M${line}`}),
      s('path', {class: 'finger', 'data-keep': ''})),
    h('span', {class: 'lane-name'}, 'errors/s'),
    s('svg', {class: 'lane', viewBox: `0 0 ${last} 20`, ...DRAWN},
      s('path', {d: `M0 20L${points(series.errors, worst, 20)}L${last} 20z`})),
    h('div', {class: 'hours', 'aria-hidden': 'true'}, [`${minutes} min ago`, minutes * 3 / 4, minutes / 2, minutes / 4, 'now'].map(text => h('span', {}, text))),
    h('output', {'data-keep': ''}));
};
