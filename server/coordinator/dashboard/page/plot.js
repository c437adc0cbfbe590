// Time series, drawn by Chart.js.
import {byId, clock, count, digits} from './view.js';

const colour = name =>
  getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

function create(canvas) {
  Chart.defaults.font.family = getComputedStyle(canvas).fontFamily;
  const ticks = {color: () => colour('muted'), font: {size: 11}, maxRotation: 0};
  const number = value => Math.abs(value) < 1000 ? digits(value) : count(value);
  return new Chart(canvas, {
    type: 'line',
    options: {
      animation: false,
      maintainAspectRatio: false,
      interaction: {mode: 'index', intersect: false},
      plugins: {
        legend: {display: false},
        tooltip: {callbacks: {
          title: ([item]) => clock(item.parsed.x),
          label: item => number(item.parsed.y),
        }},
      },
      scales: {
        x: {
          type: 'linear', bounds: 'data', grid: {display: false},
          ticks: {...ticks, align: 'inner', callback: clock},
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

// `series` maps a field of the points to the name of its colour.
export function plot(id, points, series, {beginAtZero = true} = {}) {
  const chart = Chart.getChart(id) ?? create(byId(id));
  const times = [];
  Object.entries(series).forEach(([field, name], i) => {
    const data = points.filter(point => field in point)
      .map(point => ({x: point.time, y: point[field]}));
    times.push(...data.map(point => point.x));
    Object.assign(chart.data.datasets[i] ??= {}, {
      data, fill: 'start', borderWidth: 2, pointRadius: data.length < 3 ? 3 : 0,
      borderColor: colour(name), backgroundColor: `${colour(name)}18`,
    });
  });
  Object.assign(chart.options.scales.x,
    {display: times.length > 0, suggestedMax: (times[0] ?? 0) + 10});
  chart.options.scales.y.beginAtZero = beginAtZero;
  chart.update();
}
