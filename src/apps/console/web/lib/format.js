/**
 * Formatting and parsing of numbers, sizes, durations and times. Exact values never pass through
 * `Number`.
 */

import { zone } from "./store.js";

/** @typedef {string | bigint | number} Numeric A string holds a 64-bit integer. */

const SECOND_MS = 1000;
const MINUTE_MS = 60 * SECOND_MS;
const HOUR_MS = 60 * MINUTE_MS;
const DAY_MS = 24 * HOUR_MS;
const WEEK_MS = 7 * DAY_MS;
const YEAR_MS = 365 * DAY_MS;

const whole = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** All digits: "9,007,199,254,740,993". */
export const integer = (/** @type {Numeric} */ n) =>
  whole.format(typeof n === "string" ? BigInt(n) : n);

/** Three significant digits: "1.24M". */
export const compact = (/** @type {Numeric} */ n) =>
  short.format(typeof n === "string" ? BigInt(n) : n);

/** A rate with at most one decimal: "0.7/s", "1.24K/s". */
export const rate = (/** @type {number} */ perSecond) =>
  perSecond > 0 && perSecond < 0.05 ? "<0.1/s" : `${compact(Math.round(perSecond * 10) / 10)}/s`;

/** @type {(n: Numeric, one: string, many?: string) => string} */
export const plural = (n, one, many = `${one}s`) =>
  `${integer(n)} ${String(n) === "1" ? one : many}`;

export const percent = (/** @type {number} */ ratio) => `${Math.round(ratio * 100)}%`;

/** Approximate quotient, for the length of a bar. It is 0 if `total` is 0. */
export const ratio = (/** @type {Numeric} */ part, /** @type {Numeric} */ total) =>
  Number(part) / Number(total) || 0;

/** Rounded size in binary units: "1.24 GiB". */
export function bytes(/** @type {Numeric} */ size) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  let value = Number(size);
  let unit = 0;
  // From 1023.5, the value would be rounded to 1024.
  while (Math.abs(value) >= 1023.5 && unit < units.length - 1) {
    value /= 1024;
    unit++;
  }

  return `${Math.abs(value) < 100 ? rounded.format(value) : Math.round(value)} ${units[unit]}`;
}

/** Rounded duration in its largest unit: "7 days", "1.5 hours". */
export function duration(/** @type {Numeric} */ durationMs) {
  const ms = Number(durationMs);
  const units = { year: YEAR_MS, day: DAY_MS, hour: HOUR_MS, minute: MINUTE_MS, second: SECOND_MS };
  for (const [unit, unitMs] of Object.entries(units)) {
    if (Math.abs(ms) >= unitMs) return plural(Math.round((ms / unitMs) * 10) / 10, unit);
  }
  return `${rounded.format(ms)} ms`;
}

const pad = (/** @type {number} */ n, digits = 2) => String(n).padStart(digits, "0");

/** Offset of the chosen time zone at a time, in minutes east of UTC. */
const offsetMinutes = (/** @type {number} */ ms) =>
  zone.get() === "utc" ? 0 : -new Date(ms).getTimezoneOffset();

/** Name of the chosen time zone at a time: "UTC", "UTC+5:30". */
export function zoneName(timeMs = Date.now()) {
  const offset = offsetMinutes(timeMs);
  if (!offset) return "UTC";

  const sign = offset < 0 ? "−" : "+";
  const hours = Math.trunc(Math.abs(offset) / 60);
  const minutes = Math.abs(offset) % 60;
  return minutes ? `UTC${sign}${hours}:${pad(minutes)}` : `UTC${sign}${hours}`;
}

/**
 * Splits a time in the chosen zone. Returns null before 1970 and after 9999, which producers can
 * set as timestamps.
 * @param {Numeric} timeMs
 */
export function timeParts(timeMs) {
  const ms = Number(timeMs);
  const isInRange = ms >= 0 && ms < Date.UTC(9999, 11, 31);
  if (!isInRange) return null;

  // `toISOString` always formats in UTC, so the time is first shifted by the offset of the zone.
  // The result has the form "2030-01-31T12:00:00.000Z".
  const shifted = new Date(ms + offsetMinutes(ms) * MINUTE_MS);
  const [date, clock, millis] = shifted.toISOString().split(/[T.Z]/);
  return { date, clock, millis, zone: zoneName(ms), iso: new Date(ms).toISOString() };
}

/**
 * Converts the value of a `datetime-local` input, in the chosen zone, to milliseconds since the
 * epoch.
 */
export const parseTime = (/** @type {string} */ text) =>
  String(Date.parse(zone.get() === "utc" ? `${text}Z` : text));

/**
 * Maps each name of a unit to its factor.
 * @param {number} factor
 * @param {string[]} names
 */
const unitWithNames = (factor, names) =>
  Object.fromEntries(names.map((name) => [name, BigInt(factor)]));

/** The names of each unit include those that `duration` writes. */
const DURATION_UNITS = {
  ...unitWithNames(1, ["ms"]),
  ...unitWithNames(SECOND_MS, ["s", "second", "seconds"]),
  ...unitWithNames(MINUTE_MS, ["m", "min", "minute", "minutes"]),
  ...unitWithNames(HOUR_MS, ["h", "hour", "hours"]),
  ...unitWithNames(DAY_MS, ["d", "day", "days"]),
  ...unitWithNames(WEEK_MS, ["w", "week", "weeks"]),
  ...unitWithNames(YEAR_MS, ["y", "year", "years"]),
};
const SIZE_UNITS = { b: 1n, kb: 10n ** 3n, mb: 10n ** 6n, gb: 10n ** 9n, tb: 10n ** 12n };
const BINARY_UNITS = { kib: 1n << 10n, mib: 1n << 20n, gib: 1n << 30n, tib: 1n << 40n };
const INT64_MAX = "9223372036854775807";

const isDuration = (/** @type {string} */ name) => name.endsWith(".ms");
const isSize = (/** @type {string} */ name) => name.endsWith(".bytes");

/** Examples of the units that `parseSetting` accepts for a key. */
export function settingHint(/** @type {string} */ name) {
  if (isDuration(name)) return "Milliseconds, or with a unit: 30min, 12h, 7d.";
  if (isSize(name)) return "Bytes, or with a unit: 500MiB, 1GiB.";
}

/**
 * Returns the factor of each unit that the value of a setting may have, by its name in lower case.
 * @returns {Record<string, bigint>}
 */
function unitsOf(/** @type {string} */ name) {
  if (isDuration(name)) return DURATION_UNITS;
  if (isSize(name)) return { ...SIZE_UNITS, ...BINARY_UNITS };
  return {};
}

/**
 * Replaces a duration or size with its number: "7d" becomes "604800000". The cluster validates all
 * other text.
 * @param {string} name
 * @param {string} text
 */
export function parseSetting(name, text) {
  const trimmed = text.trim();
  const lowerCase = trimmed.toLowerCase();
  if (name.startsWith("retention.") && lowerCase === "unlimited") return "-1";

  const match = /^(\d+)(?:\.(\d+))?\s*([a-z]+)$/.exec(lowerCase);
  if (!match) return trimmed;

  const [, digits, fraction = "", unit] = match;
  const factors = unitsOf(name);
  if (!Object.hasOwn(factors, unit)) return trimmed;

  // Dividing last keeps the calculation in integers: 1.5h is 15 * 3600000 / 10.
  return String((BigInt(digits + fraction) * factors[unit]) / 10n ** BigInt(fraction.length));
}

/**
 * Explains the value of a duration or size setting: "7 days", "1 GiB", "unlimited". Returns null
 * for other settings.
 * @param {string} name
 * @param {string | null} value
 */
export function explainSetting(name, value) {
  if (value === null || !(isDuration(name) || isSize(name))) return null;

  const isUnlimitedRetention = value === "-1" && name.startsWith("retention.");
  if (value === INT64_MAX || isUnlimitedRetention) return "unlimited";

  const isAtLeastThousand = /^[1-9]\d{3,}$/.test(value);
  if (!isAtLeastThousand) return null;
  return isDuration(name) ? duration(value) : bytes(value);
}
