// The parts of the web UI, rendered from the member's data.

import { element, sentence } from "./dom.js";
import { bytes, count, moment, span } from "./words.js";

const cell = (content, name = null) => element("td", { class: name }, content);
const dash = (value) => (value === null || value === undefined ? "–" : String(value));

export function headline({ status }) {
  if (status.primary) return `${status.primary} is primary`;
  return status.cluster_id ? "No primary" : "The cluster is not formed yet";
}

const LEVELS = { problem: "Problem", warning: "Warning" };

export const troubles = (data) => data.troubles.map(({ level, members, what, way_out, detail }) =>
  element("li", { class: level }, [
    element("p", { class: "what" }, [
      element("span", { class: "level" }, LEVELS[level]),
      members.length > 0 && element("strong", {}, members.join(", ")),
      element("span", {}, what),
    ]),
    detail && element("p", { class: "detail" }, detail),
    way_out && element("p", {}, sentence(way_out)),
  ]));

function commits({ mode, standbys, count: number, keeps_commits, receiver }, all) {
  if (mode === "async" || mode === "") return "asynchronous";
  if (all.filter((member) => member.kind !== "witness").length === 1) return "no replicas";
  if (!keeps_commits) return "degraded to asynchronous";
  return `synchronous, ${number} of ${standbys.join(", ")}${receiver ? ` and ${receiver}` : ""}`;
}

const pairs = (all) => all.filter(Boolean).map(([name, value, kind]) =>
  element("div", { class: kind }, [element("dt", {}, name), element("dd", {}, value)]));

export function facts({ status }) {
  return pairs([
    ["Quorum", status.quorum ? "yes" : `lost for ${span(status.stale_ms)}`, status.quorum ? null : "bad"],
    status.primary && ["Replication", commits(status.sync, status.members)],
    ["Timeline", dash(status.timeline)],
    ["Epoch", dash(status.epoch)],
    status.switchover_at && ["Switchover", `${status.switchover_to ? `to ${status.switchover_to} ` : ""}${moment(status.switchover_at * 1000)}`],
  ]);
}

/** A link to another member's web UI, assuming that it uses the same protocol. */
export const pageOf = (member) => element("a", { href: `${location.protocol}//${member.http}/ui` }, member.name);

export const operations = ({ status }) => status.operations.map(({ title, by, at, text }) =>
  element("li", {}, [
    element("p", { class: "what" }, [element("strong", {}, title)]),
    text && text !== title && element("p", {}, sentence(text)),
    element("p", { class: "detail" }, `Requested by ${by}, ${moment(at)}`),
  ]));

export const hasSites = ({ status }) => status.members.some((member) => member.tags.site);

export function members({ status, reasons }) {
  return status.members.map((member) => {
    const isHere = member.name === status.answered_by;
    const name = isHere || !member.http ? element("span", {}, member.name) : pageOf(member);
    const why = member.reason && (reasons[member.reason] ?? member.reason);
    const state = member.role === "replica" && member.state === "fenced" ? "waiting" : member.state;
    const good = ["running", "streaming"].includes(member.state) || member.reason === "apply_delay"
      || status.operations.some((operation) => operation.members.includes(member.name)) && member.state !== "failed";
    return element("tr", { class: member.role === "primary" ? "primary" : null }, [
      element("th", { scope: "row" }, [name]),
      hasSites({ status }) && cell(dash(member.tags.site)),
      cell(member.role === "none" ? "–" : member.role, "role"),
      cell([element("span", { class: good ? null : "bad" }, state), why && element("small", {}, why)]),
      cell(member.role === "primary" || member.lag_bytes === null ? "–" : bytes(member.lag_bytes), "number"),
      cell(dash(member.timeline), "number extra"),
      cell(status.raft.voters.includes(member.name) ? "yes" : "no", "extra"),
      cell(dash(member.version), "extra"),
    ]);
  });
}

const change = (entry) => element("li", {}, [
  element("time", { datetime: entry.at, title: entry.at }, moment(entry.at)),
  element("p", { class: "what" }, [element("strong", {}, entry.event_text)]),
  element("p", {}, entry.cause_text),
  entry.cause !== "formation" && element("p", { class: "figures" }, [
    element("span", { class: entry.loss_text.startsWith("none") ? null : "bad" }, `Data loss: ${entry.loss_text}`),
  ]),
]);

export const changes = (data) => (data.changes.length > 0
  ? data.changes.map(change)
  : [element("li", {}, "The cluster has not had a primary yet.")]);

/** A long key, which narrow screens break at its dots. */
const key = (name) => name.split(/(?<=[._])/).flatMap((part) => [element("span", {}, part), element("wbr")]);

/** The settings that were changed, or the others. */
export function settings({ settings: all }, changed) {
  const names = Object.keys(all?.values ?? {}).filter((name) => all.changed.includes(name) === changed);
  return names.map((name) =>
    element("tr", {}, [element("th", { scope: "row" }, key(name)), cell(all.values[name] || "–", "value")]));
}

export const pools = ({ status }) => status.members.flatMap((member) => member.pools.map((pool) =>
  element("tr", {}, [
    element("th", { scope: "row" }, `${member.name}:${pool.port}`),
    cell(`${pool.read_only ? "replicas" : "primary"}${pool.paused ? ", paused" : ""}`),
    cell(String(pool.clients), "number"),
    cell(String(pool.waiting), pool.waiting > 0 ? "number bad" : "number"),
    cell(String(pool.sessions), "number"),
  ])));

export function backups({ backups: all }) {
  if (!all) return [];
  const { kept, archived_at, proof, runs } = all;
  const at = (seconds) => moment(seconds * 1000);
  return pairs([
    kept && ["Retained", kept.count > 0 ? `${count(kept.count, "backup")}, ${bytes(kept.stored_bytes)}` : "none yet"],
    kept?.count > 0 && ["Latest", `${at(kept.ended)}, ${bytes(kept.bytes)}`],
    kept?.count > 0 && ["Restorable from", at(kept.oldest)],
    archived_at && ["Last archived WAL", at(archived_at)],
    proof && ["Last test restore", proof.failed ? `${at(proof.at)}: ${proof.failed}` : `${at(proof.at)}, took ${span(proof.seconds * 1000)}`,
      proof.failed ? "bad" : null],
    ...runs.map((text) => ["In progress", text]),
  ]);
}

export function checked({ checks }) {
  if (!checks) return "Running the checks of `pgha-ctl doctor` …";
  return `${checks.fine} of ${checks.total} checks of \`pgha-ctl doctor\` passed ${span(checks.age_s * 1000)} ago.`;
}

export const rehearsed = ({ rehearsal }) =>
  rehearsal ? `${moment(rehearsal[0] * 1000)}: ${rehearsal[1]}` : "No failover drill has run yet.";

export const checks = (data) => (data.checks?.findings ?? [])
  .filter((finding) => finding.level !== "problem")
  .map(({ text, way_out }) => element("li", {}, [
    element("p", {}, `Warning: ${text}`), way_out && element("p", { class: "detail" }, sentence(way_out)),
  ]));
