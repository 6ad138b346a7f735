//! The integration tests. They form one binary, because each further one would link the whole
//! server again.

mod amplification;
mod cli;
mod compatibility;
mod config;
mod config_ensemble;
mod config_reference;
mod config_zookeeper;
mod crash;
mod golden;
mod hostile_peers;
mod links;
mod manual;
mod process;
mod recipes;
mod replication;
mod secured;
mod standalone;
mod supply;
