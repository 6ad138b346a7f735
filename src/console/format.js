// Formats numbers, sizes and times.

const UNITS = [[1e9, "G"], [1e6, "M"], [1e4, "k", 1e3]];
const THREE = new Intl.NumberFormat("en", { minimumSignificantDigits: 3, maximumSignificantDigits: 3 });

/** 1,234 as it is, 12.3 k, 4.56 M. */
export function count(value) {
  for (const [from, unit, divisor = from] of UNITS) {
    if (value >= from) return `${THREE.format(value / divisor)} ${unit}`;
  }
  return value >= 100 || Number.isInteger(value) ? Math.round(value).toLocaleString("en") : value.toFixed(1);
}

/** What is measured and not counted: small ones line up. */
export const measured = (value) => (value < 99.95 ? value.toFixed(1) : count(value));

export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) [value, unit] = [value / 1024, unit + 1];
  return `${unit === 0 ? Math.round(value) : THREE.format(value)} ${units[unit]}`;
}

export function time(us) {
  if (us === 0) return "–";
  if (us < 1000) return `${us} µs`;
  const [value, unit] = us < 1e6 ? [us / 1000, "ms"] : [us / 1e6, "s"];
  return `${value < 9.95 ? value.toFixed(1) : Math.round(value)} ${unit}`;
}

/** How long, in the largest unit or two. */
export function span(ms) {
  const s = Math.round(ms / 1000);
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

export function clock(ms) {
  return new Date(ms).toLocaleTimeString("en-GB");
}

/** Whose part an answer lacks, and why. */
export function missing({ silent }) {
  return silent.map(({ server, error }) => `Server ${server} is not included: ${error}.`).join(" ");
}
