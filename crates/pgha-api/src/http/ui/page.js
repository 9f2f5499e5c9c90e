// Polls this member every two seconds, and renders its data.

import { byId, element, sentence, show } from "./dom.js";
import { lagFigure } from "./lag.js";
import * as parts from "./parts.js";
import { moment } from "./words.js";

const EVERY_MS = 2000;
const ANSWER_MAX_MS = 5000;
/** Absolute, because browsers refuse a relative URL if the page's URL contains a password. */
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
  show(byId("operations"), parts.operations(data));
  byId("running").hidden = status.operations.length === 0;
  byId("site").hidden = !parts.hasSites(data);
  show(byId("members"), parts.members(data));
  const names = status.members.map((member) => member.name);
  show(byId("lag"), lagFigure(data.lag.members, names, status.primary));
  show(byId("changes"), parts.changes(data));
  show(byId("changed"), parts.settings(data, true));
  show(byId("defaults"), parts.settings(data, false));
  byId("defaults-count").textContent = `${byId("defaults").childElementCount} more settings have their default values`;
  show(byId("pools"), parts.pools(data));
  byId("pools-table").hidden = byId("pools").childElementCount === 0;
  byId("no-pools").hidden = !byId("pools-table").hidden;
  show(byId("backups"), parts.backups(data));
  byId("no-backups").hidden = data.backups !== null;
  show(byId("checked"), sentence(parts.checked(data)));
  byId("rehearsed").textContent = parts.rehearsed(data);
  show(byId("checks"), parts.checks(data));
  byId("source").textContent = `Reported by ${status.answered_by}, refreshed every 2 s.`;
  byId("main").hidden = false;
}

/** Warns that the data is stale, and links to the other members. */
function showStale(why) {
  silentSince ??= new Date();
  const name = last?.status.answered_by ?? "This member";
  const others = (last?.status.members ?? []).filter((member) => member.name !== name && member.http);
  const since = moment(silentSince);
  const old = last ? " The data below is out of date." : "";
  const text = `${name} ${why} (since ${since}). Retrying.${old}`;
  const links = others.flatMap((member) => [element("span", {}, " "), parts.pageOf(member)]);
  show(byId("silence"), [element("span", {}, text), others.length > 0 && element("span", {}, " Try"), ...links]);
  byId("silence").hidden = false;
  byId("primary").className = "old";
  document.title = `${name} ${why}`;
}

async function poll() {
  let answer;
  try {
    answer = await fetch(DATA, { signal: AbortSignal.timeout(ANSWER_MAX_MS) });
    if (answer.ok) last = await answer.json();
  } catch {
    return showStale("is unreachable");
  }
  if (!answer.ok) return showStale(answer.status === 401 ? "requires a token" : `returns HTTP ${answer.status}`);
  silentSince = null;
  byId("silence").hidden = true;
  render(last);
}

/** A hidden tab does not poll: the port also serves health checks, and only a few clients at a time. */
async function live() {
  clearTimeout(timer);
  if (document.hidden) return;
  await poll();
  clearTimeout(timer);
  timer = setTimeout(live, EVERY_MS);
}

document.addEventListener("visibilitychange", live);
live();
