// The lag of each replica during the last hour, as a line.

import { element, shape } from "./dom.js";
import { bytes } from "./words.js";

const STEPS = 360;
const HEIGHT = 100;
/** The smallest scale, so that a few bytes of lag are drawn as none. */
const TOP_MIN = 1 << 20;

/** The line rests on each value for a step, so that a single value is seen too. */
function path(lags, top) {
  let drawn = "";
  let before = null;
  lags.forEach((lag, index) => {
    if (lag !== null) {
      const x = STEPS - lags.length + index;
      const y = (HEIGHT * (1 - lag / top)).toFixed(1);
      drawn += `${before === null ? `M${x} ${y}` : `V${y}`}H${x + 1}`;
    }
    before = lag;
  });
  return drawn;
}

const line = (y) => shape("line", { x1: 0, x2: STEPS, y1: y, y2: y, class: "grid" });

/** Renders the chart. A member keeps its colour for as long as the members are the same. */
export function lagFigure(past, names, primary) {
  const all = [...new Set([...names, ...Object.keys(past)])].filter((name) => past[name]);
  if (all.length === 0) return [element("p", { class: "aside" }, "No data yet.")];
  const highest = (name) => Math.max(...past[name]);
  let top = TOP_MIN;
  while (top < Math.max(...all.map(highest))) top *= 2;
  const colour = (name) => `line-${Math.max(names.indexOf(name), 0) % 6}`;
  const text = (name) => {
    const last = past[name].at(-1);
    const now = name === primary ? "primary" : last === null ? "unknown" : bytes(last);
    return `${now} now, peak ${bytes(highest(name))}`;
  };
  const lines = all.map((name) =>
    shape("path", { d: path(past[name], top), class: colour(name) }));
  const drawing = { viewBox: `0 0 ${STEPS} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" };
  return [
    element("p", { class: "scale" }, bytes(top)),
    shape("svg", drawing, [line(0), line(HEIGHT / 2), line(HEIGHT), ...lines]),
    element("p", { class: "scale times" }, [
      element("span", {}, "1 h ago"), element("span", {}, "30 min"), element("span", {}, "now"),
    ]),
    element("ul", { class: "legend" }, all.map((name) => element("li", {}, [
      element("span", { class: `swatch ${colour(name)}` }),
      element("strong", {}, name), element("span", {}, text(name)),
    ]))),
  ];
}
