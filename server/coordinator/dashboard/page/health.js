// The verdict and problems of api/health, which `paramo doctor` reports too.
import {badge, byId, show, span, table} from './view.js';

const VERDICTS = {
  ok: ['good', 'Healthy'],
  care: ['warn', 'Degraded'],
  BAD: ['bad', 'Critical'],
};

export function showHealth({verdict, problems}) {
  show('health', badge(...VERDICTS[verdict]), problems.map(one => one.check).join(', '));
  byId('problems').hidden = !problems.length;
  show('problems', table([], problems.map(one => [
    badge(VERDICTS[one.verdict][0], one.check), span('text', one.found),
    span('text muted', one.advice),
  ]), ''));
}
