// Asks this member every two seconds, and shows what it tells.

import { byId, element, sentence, show } from "./dom.js";
import { lagFigure } from "./lag.js";
import * as parts from "./parts.js";

const EVERY_MS = 2000;
const ANSWER_MAX_MS = 5000;
/** Whole, as a browser asks for no relative address where the page's own has a password in it. */
const DATA = `${location.origin}${location.pathname}/data`;

let last = null;
let silentSince = null;
let timer = null;

function render(data) {
  const { status } = data;
  const title = parts.headline(data);
  document.title = `${title} · ${status.cluster}`;
  byId("cluster").textContent = status.cluster;
  byId("primary").textContent = title;
  byId("primary").className = status.primary ? "" : "bad";
  show(byId("facts"), parts.facts(data));
  show(byId("troubles"), parts.troubles(data));
  byId("wrong").hidden = data.troubles.length === 0;
  show(byId("members"), parts.members(data));
  const names = status.members.map((member) => member.name);
  show(byId("lag"), lagFigure(data.lag.members, names, status.primary));
  show(byId("changes"), parts.changes(data));
  show(byId("changed"), parts.settings(data, true));
  show(byId("defaults"), parts.settings(data, false));
  byId("defaults-count").textContent = `${byId("defaults").childElementCount} more have their defaults`;
  show(byId("pools"), parts.pools(data));
  byId("pools-table").hidden = byId("pools").childElementCount === 0;
  byId("no-pools").hidden = !byId("pools-table").hidden;
  show(byId("backups"), parts.backups(data));
  byId("no-backups").hidden = data.backups !== null;
  show(byId("checked"), sentence(parts.checked(data)));
  byId("rehearsed").textContent = parts.rehearsed(data);
  show(byId("checks"), parts.checks(data));
  byId("source").textContent = `As ${status.answered_by} sees it, asked every 2 s.`;
  byId("main").hidden = false;
}

/** Says that what stands below is old, and where to ask instead. */
function complain(why) {
  silentSince ??= new Date();
  const name = last?.status.answered_by ?? "This member";
  const others = (last?.status.members ?? []).filter((member) => member.name !== name && member.http);
  const since = silentSince.toLocaleTimeString("en-GB");
  const old = last ? " What stands below is from then." : "";
  const text = `${name} ${why} since ${since}, and the page goes on trying.${old}`;
  const links = others.flatMap((member) => [element("span", {}, " "), parts.pageOf(member)]);
  show(byId("silence"), [element("span", {}, text), others.length > 0 && element("span", {}, " Ask"), ...links]);
  byId("silence").hidden = false;
  byId("primary").className = "old";
  document.title = `${name} ${why}`;
}

async function ask() {
  let answer;
  try {
    answer = await fetch(DATA, { signal: AbortSignal.timeout(ANSWER_MAX_MS) });
    if (answer.ok) last = await answer.json();
  } catch {
    return complain("does not answer");
  }
  if (!answer.ok) return complain(answer.status === 401 ? "asks for its token" : `answers ${answer.status}`);
  silentSince = null;
  byId("silence").hidden = true;
  render(last);
}

/** A page that is not seen does not ask: the port serves health checks too, and few clients at a time. */
async function live() {
  clearTimeout(timer);
  if (document.hidden) return;
  await ask();
  clearTimeout(timer);
  timer = setTimeout(live, EVERY_MS);
}

document.addEventListener("visibilitychange", live);
live();
