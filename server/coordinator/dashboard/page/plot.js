// Time series and curves by step, drawn by Chart.js.
import {byId, clock, count, digits, exact} from './view.js';

const colour = name =>
  getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

// `format` turns a value of the x axis into text.
function create(canvas, format, interaction) {
  Chart.defaults.font.family = getComputedStyle(canvas).fontFamily;
  const ticks = {color: () => colour('muted'), font: {size: 11}, maxRotation: 0};
  const number = value => Math.abs(value) < 1000 ? digits(value) : count(value);
  return new Chart(canvas, {
    type: 'line',
    options: {
      animation: false,
      maintainAspectRatio: false,
      interaction: {...interaction, intersect: false},
      plugins: {
        legend: {display: false},
        tooltip: {callbacks: {
          title: ([item]) => format(item.parsed.x),
          label: ({dataset, parsed}) =>
            (dataset.label ? `${dataset.label}: ` : '') + number(parsed.y),
        }},
      },
      scales: {
        x: {
          type: 'linear', bounds: 'data', grid: {display: false},
          ticks: {...ticks, align: 'inner', callback: format},
          afterBuildTicks: axis => {
            axis.ticks = [axis.min, (axis.min + axis.max) / 2, axis.max]
              .map(value => ({value}));
          },
        },
        y: {
          grid: {color: () => colour('line'), drawBorder: false},
          ticks: {...ticks, maxTicksLimit: 6, callback: number},
        },
      },
    },
  });
}

// The line breaks where no sample was taken for much longer than usual.
function longestJoin(data) {
  const gaps = data.slice(1).map(({x}, i) => x - data[i].x).sort((a, b) => a - b);
  return Math.max(5, 4 * (gaps[gaps.length >> 1] ?? 0));
}

// `series` maps a field of the points to the name of its colour.
export function plot(id, points, series) {
  const chart = Chart.getChart(id) ?? create(byId(id), clock, {mode: 'index'});
  const times = [];
  Object.entries(series).forEach(([field, name], i) => {
    const data = points.filter(point => field in point)
      .map(point => ({x: point.time, y: point[field]}));
    times.push(...data.map(point => point.x));
    Object.assign(chart.data.datasets[i] ??= {}, {
      data, spanGaps: longestJoin(data), fill: 'start', borderWidth: 2, pointRadius: data.length < 3 ? 3 : 0,
      borderColor: colour(name), backgroundColor: `${colour(name)}18`,
    });
  });
  Object.assign(chart.options.scales.x,
    {display: times.length > 0, suggestedMax: (times[0] ?? 0) + 10});
  chart.options.scales.y.beginAtZero = true;
  chart.update();
}

// Each curve has a `label`, the name of its `colour`, and `data` by step. The first
// curve is drawn on top.
export function plotCurves(id, curves) {
  const stepText = step => `step ${exact(Math.round(step))}`;
  const chart = Chart.getChart(id) ?? create(byId(id), stepText, {mode: 'nearest'});
  chart.data.datasets.length = Math.min(chart.data.datasets.length, curves.length);
  curves.forEach(({label, colour: name, data}, i) => Object.assign(chart.data.datasets[i] ??= {}, {
    label, data, clip: 5, borderWidth: i ? 1.5 : 2.5, pointRadius: data.length < 12 ? 3 : 0,
    borderColor: colour(name), backgroundColor: colour(name),
  }));
  Object.assign(chart.options.scales.x, {display: curves.some(({data}) => data.length), min: 0});
  chart.update();
}
