//! What the server and the load generator both need of their host: its CPUs, control groups and
//! disks, the limits, user and version of the process, and durations, tables and escaped text on
//! its terminal.

pub mod cgroup;
pub mod clock;
pub mod cpu_list;
pub mod disk;
pub mod duration;
pub mod escape;
pub mod machine;
pub mod memory;
pub mod mounts;
pub mod names;
pub mod password_options;
pub mod process;
pub mod table;
pub mod user;
pub mod version;
