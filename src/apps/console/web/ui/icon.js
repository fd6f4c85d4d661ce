/** The icon set. Each icon is one path on a 16 by 16 grid, drawn with a round stroke. */

import { html } from "../lib/preact.js";

/** @type {(x: number, y: number, r: number) => string} */
const circle = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;
/** @type {(x: number, y: number, w: number, h: number) => string} */
const box = (x, y, w, h) =>
  `M${x + 1} ${y}h${w - 2}q1 0 1 1v${h - 2}q0 1-1 1h${2 - w}q-1 0-1-1v${2 - h}q0-1 1-1z`;
const ring = circle(8, 8, 6.25);

const PATHS = {
  overview: "M1.5 8.5h3l2-5.5 3 10 2-4.5h3",
  topic: "M2 3.5h9m3 0h.01M2 8h5m3 0h.01M2 12.5h7m3 0h.01",
  group:
    circle(6, 5.25, 2.5) + "M1.5 13.5a4.5 3.5 0 0 1 9 0M11 3a2.5 2.5 0 0 1 0 4.5m1.5 3q2 1 2 3",
  client: `${box(1.75, 2.75, 12.5, 10.5)}M4.75 6l2 2-2 2m4 .25h2.5`,
  lineage:
    circle(3.25, 8, 1.75) +
    circle(12.75, 3.75, 1.75) +
    circle(12.75, 12.25, 1.75) +
    "M5 8c4 0 2-4.25 6-4.25M5 8c4 0 2 4.25 6 4.25",
  cluster: `${box(2, 2.25, 12, 4.75)}${box(2, 9, 12, 4.75)}M4.75 4.6h.01M4.75 11.4h.01`,
  balance:
    "M8 2.25v11.5m-2.75 0h5.5M3.5 4.25h9" +
    "M3.5 4.25L1.5 9a2 1.5 0 0 0 4 0zm9 0L10.5 9a2 1.5 0 0 0 4 0z",
  access:
    "M8 1.75l5.25 2v4c0 3.25-2.25 5.5-5.25 6.5-3-1-5.25-3.25-5.25-6.5v-4zM6 8l1.5 1.5L10.25 6.5",
  connect: "M6 1.75v3m4-3v3m-6.25 0h8.5V7a4.25 4.25 0 0 1-8.5 0zM8 11.25v3",
  schema:
    "M6 2.25C2.5 2.25 5.75 8 2 8c3.75 0 .5 5.75 4 5.75" +
    "m4-11.5c3.5 0 .25 5.75 4 5.75-3.75 0-.5 5.75-4 5.75",
  settings:
    "M2 4.75h6.5m4 0H14M2 11.25h1.5m4 0H14" + circle(10.5, 4.75, 1.9) + circle(5.5, 11.25, 1.9),
  search: `${circle(7, 7, 4.5)}M10.5 10.5l3.25 3.25`,
  filter: "M2 4h12M4.5 8h7M6.75 12h2.5",
  column: `${box(2, 2.75, 12, 10.5)}M6 2.75v10.5m4-10.5v10.5`,
  plus: "M8 3v10M3 8h10",
  close: "M4 4l8 8m0-8l-8 8",
  check: "M3 8.5l3.25 3.25L13 4.75",
  menu: "M2.25 4h11.5M2.25 8h11.5M2.25 12h11.5",
  left: "M10 4L6 8l4 4",
  right: "M6 4l4 4-4 4",
  up: "M4 10l4-4 4 4",
  down: "M4 6l4 4 4-4",
  ascending: "M8 13V3M4.5 6.5L8 3l3.5 3.5",
  descending: "M8 3v10M4.5 9.5L8 13l3.5-3.5",
  edit: "M2.5 13.5l.75-3.25 7.75-7.75 2.5 2.5-7.75 7.75zM9.5 4L12 6.5",
  trash: "M2.5 4.25h11M6 4.25v-2h4v2m-6.25 0l.75 9.5h7l.75-9.5",
  trim: `${circle(4, 4.25, 2)}${circle(4, 11.75, 2)}M5.6 5.5l8.15 7M5.6 10.5l8.15-7`,
  copy: `${box(5.5, 5.5, 8.25, 8.25)}M10.5 3.25q0-1-1-1H3.25q-1 0-1 1V9.5q0 1 1 1`,
  link:
    "M6.5 9.5l3-3M7.25 4.5l1.25-1.25a3 3 0 0 1 4.25 4.25L11.5 8.75" +
    "M8.75 11.5L7.5 12.75A3 3 0 0 1 3.25 8.5L4.5 7.25",
  download: "M8 2.25v8M4.75 7L8 10.25 11.25 7M2.5 13.5h11",
  send: "M14 2L9.75 14 7 9 2 6.25zM7 9l7-7",
  play: "M4.5 2.75L13 8l-8.5 5.25z",
  skip: "M3.5 3.25L10 8l-6.5 4.75zM12.75 3v10",
  pause: "M5.5 3v10m5-10v10",
  stop: box(3.25, 3.25, 9.5, 9.5),
  reload: "M13.5 8a5.5 5.5 0 1 1-2-4.25l1.75 1.5m.25-3v3.25h-3.25",
  clock: `${ring}M8 4.75V8l2.25 1.5`,
  lock: `${box(3.25, 7, 9.5, 6.75)}M5.25 7V5a2.75 2.75 0 0 1 5.5 0v2`,
  user: `${circle(8, 5.25, 2.75)}M3 13.75a5 3.5 0 0 1 10 0`,
  logout: "M6 2.5H2.75v11H6M6.5 8h7.25M11 5.25L13.75 8 11 10.75",
  system: `${box(1.75, 2.75, 12.5, 8.25)}M5.5 13.75h5`,
  light:
    circle(8, 8, 2.6) +
    "M8 1.5v1m0 11v1M1.5 8h1m11 0h1M3.4 3.4l.7.7m7.8 7.8l.7.7m0-9.2l-.7.7m-7.8 7.8l-.7.7",
  dark: "M13.5 9.5A5.8 5.8 0 1 1 6.5 2.5a5.2 5.2 0 0 0 7 7z",
  info: `${ring}M8 7.5V11m0-6h.01`,
  good: `${ring}M5.5 8.25l1.75 1.75 3.25-3.75`,
  warn: "M8 2l6.5 11.5h-13zM8 6.5v2.75m0 2.1h.01",
  bad: `${ring}M8 4.75V8.5M8 11h.01`,
};

/** @typedef {keyof typeof PATHS} IconName */

/**
 * Screen readers ignore icons, so the element around one needs a text or a label.
 * @param {{name: IconName | undefined}} props
 */
export const Icon = ({ name }) =>
  html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
    <path d=${name && PATHS[name]} />
  </svg>`;
