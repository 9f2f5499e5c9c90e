//! Sessions with a real PostgreSQL, whose connections are cut.

mod client;
mod cuts;
mod driver;
mod ledger;
mod random;
mod script;
mod server;
