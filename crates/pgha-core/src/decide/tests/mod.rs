//! Scenarios that the simulator found, one decision each.

mod clones;
mod copies;
mod data;
mod declared;
mod elect;
mod elect_waits;
mod ended;
mod existing;
mod fetch;
mod follow;
mod handover;
mod lets_go;
mod level;
mod maintenance;
mod primary;
mod read;
mod replacing;
mod room;
mod scene;
mod slots;
mod standby_cluster;
mod synchronous;
mod tails;
mod taken_back;
mod upstream;
mod views;
