// Checks that the site's search leads from the terms that DBAs use to the right page.
//
//   node docs/site/check-search.js SITE_DIRECTORY

const fs = require("fs");
const path = require("path");

const FIRST_RESULTS = {
  "high availability": "README",
  "automatic failover": "docs/failover",
  "PITR": "docs/backup",
  "point-in-time": "docs/backup",
  "retention": "docs/backup",
  "split-brain": "docs/fencing",
  "RPO": "docs/replication",
  "RTO": "docs/replication",
  "disaster recovery": "docs/disaster-recovery",
  "pg_basebackup": "docs/members",
  "cascading": "docs/read-replicas",
  "connection pool": "docs/connection-pooling",
  "connection pooling": "docs/connection-pooling",
  "collation": "docs/(data-checks|troubleshooting)",
  "corruption": "docs/(data-checks|troubleshooting)",
  "minor version": "docs/minor-upgrades",
};

const site = path.resolve(process.argv[2]);
const load = (prefix) => require(path.join(site, fs.readdirSync(site).find((name) => name.startsWith(prefix))));
const search = {};
globalThis.window = { search };
load("searchindex");
const index = load("elasticlunr").Index.load(search.index);

for (const [term, page] of Object.entries(FIRST_RESULTS)) {
  const [first] = index.search(term, search.search_options);
  const url = first ? search.doc_urls[first.ref] : "nothing";
  if (!new RegExp(`^${page}\\.html`).test(url)) {
    console.error(`docs: a search for "${term}" finds ${url} first, not ${page}: use the term in a heading there`);
    process.exitCode = 1;
  }
}
