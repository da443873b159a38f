// Numbers, sizes and times as text.

const grouped = new Intl.NumberFormat('en');
const shortened = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });
const digits = n => String(Number(n.toPrecision(3)));

export const count = n => (n === undefined ? '–' : grouped.format(n));
export const compact = n => shortened.format(n);
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? '' : 's'}`;
export const sum = (items, valueOf) => items.reduce((total, item) => total + valueOf(item), 0);

export function bytes(n) {
  const power = Math.max(0, Math.min(5, Math.floor(Math.log2(n) / 10)));
  const value = n / 1024 ** power;
  return `${value < 1000 ? digits(value) : Math.round(value)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'][power]}`;
}

export function duration(seconds) {
  if (seconds === undefined) return '–';
  if (seconds === 0) return '0 s';
  const units = [[86400, 'd'], [3600, 'h'], [60, 'min'], [1, 's'], [1e-3, 'ms']];
  const [size, unit] = units.find(([size]) => seconds >= size) ?? [1e-6, 'µs'];
  return `${Number((seconds / size).toFixed(seconds < 10 * size ? 1 : 0))} ${unit}`;
}

// time shows an RFC 3339 time in the browser's time zone, to the millisecond. It includes the zone's offset, because
// every field and flag reads a time without one as UTC.
export function time(text) {
  if (!text) return '–';
  const at = new Date(text);
  const minutesEast = -at.getTimezoneOffset();
  const clock = new Date(at.getTime() + minutesEast * 60000).toISOString().replace('T', ' ').slice(0, -1);
  return `${clock} ${zoneOffset(minutesEast)}`;
}

function zoneOffset(minutesEast) {
  if (minutesEast === 0) return 'UTC';
  const hoursAndMinutes = new Date(Math.abs(minutesEast) * 60000).toISOString().slice(11, 16);
  return (minutesEast > 0 ? '+' : '-') + hoursAndMinutes;
}

// understoodTime is the sentence of a preview whose position is a time. The distance from now exposes a wrong zone.
export const understoodTime = text => `The position is ${time(text)} (${relative(text)}).`;

// timeHelp describes the times that a field accepts.
export const timeHelp = 'a time such as 2026-11-30 10:00 +01:00 (UTC without a zone)';

// relative is an element that shows the distance of a time from now, and keeps it current. Within a string, it is the
// text of that moment.
export function relative(text) {
  if (!text) return '–';
  const toString = () => distance(text);
  return Object.assign(document.createElement('time'), { dateTime: text, textContent: distance(text), toString });
}

setInterval(() => {
  for (const element of document.querySelectorAll('time')) {
    const text = distance(element.dateTime);
    if (element.textContent !== text) element.textContent = text;
  }
}, 1000);

function distance(text) {
  const seconds = Math.round((new Date(text) - Date.now()) / 1000);
  return seconds === 0 ? 'now' : seconds > 0 ? `in ${duration(seconds)}` : `${duration(-seconds)} ago`;
}

export const address = m => `${m.topic}/${m.partition}@${m.offset}`;

// parseAddress splits topic/partition@offset or topic/partition#ticket for a link, or returns undefined.
export const parseAddress = text =>
  /^(?<topic>[^/]+)\/(?<partition>\d+)(?:@(?<offset>\d+)|#(?<ticket>\d+))$/.exec(text)?.groups;

// sentence turns a warning of the broker into a sentence.
export const sentence = text => `${text[0].toUpperCase()}${text.slice(1)}.`;
