// The versions and aliases of the models that the cluster has published.
import {badge, byId, bytes, clock, count, digits, element, exact, plural, show, span,
  table} from './view.js';

// Further metrics share one column.
const METRIC_COLUMNS = 6;

function versionTable(versions) {
  // Those of the newest version come first.
  const names = [...new Set(versions.flatMap(({metrics}) => Object.keys(metrics).sort()))];
  const columns = names.slice(0, METRIC_COLUMNS);
  const others = names.slice(METRIC_COLUMNS);
  const rows = versions.map(version => {
    const metrics = new Map(Object.entries(version.metrics));
    const value = name => metrics.has(name) ? digits(metrics.get(name)) : '–';
    const rest = others.filter(name => metrics.has(name)).map(name => `${name} ${value(name)}`);
    return [
      version.number,
      span('aliases', ...version.aliases.map(alias => badge('good', alias))),
      clock(version.created),
      version.step === undefined ? '–' : exact(version.step),
      count(version.rows),
      bytes(version.bytes),
      ...columns.map(value),
      ...(others.length ? [span('text', rest.join(', '))] : []),
      span('text', version.notes),
    ];
  });
  return table(['Version', 'Aliases', 'Published', 'Step', 'Rows', 'Size',
    ...columns.map(name => span('metric', name)), ...(others.length ? ['Other metrics'] : []),
    'Notes'], rows, '');
}

function modelBlock({name, url, error, versionCount, versions}) {
  const shown = versions.length < versionCount ? `${versions.length} of ` : '';
  return element('div', 'model',
    element('h3', '', name,
      span('muted', ` ${shown}${plural(versionCount, 'version')} in ${url}`)),
    span('text bad', error),
    element('div', 'scroll', versionTable(versions)));
}

export function showVersions({models}) {
  const listed = models.filter(({error, versionCount}) => error || versionCount)
    .sort((a, b) => a.name.localeCompare(b.name) || a.url.localeCompare(b.url));
  byId('versions').parentNode.hidden = !listed.length;
  show('versions', ...listed.map(modelBlock));
}
