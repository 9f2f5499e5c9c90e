//! Sessions with a real PostgreSQL, whose connections are cut.

mod client;
mod cuts;
mod dialogue;
mod driver;
mod ledger;
mod lock_holders;
mod random;
mod reach;
mod replay;
mod scenarios;
mod script;
mod server;
