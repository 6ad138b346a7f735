//! The defaults of a zoo.cfg and of a Keeper configuration, where they differ from Falconer's own.

use crate::Settings;
use crate::builder::ConfigBuilder;
use crate::fourletter::Whitelist;
use falconer_wire::limits;
use std::net::{IpAddr, Ipv4Addr};

impl Settings {
    /// Returns the defaults for a zoo.cfg. They are ZooKeeper's, except that the admin server
    /// listens only on loopback, and that only bytes limit the requests in flight. ZooKeeper's 1,000
    /// requests would allow 40,000 writes per second across a round trip of 25 ms.
    pub(crate) fn zookeeper() -> Settings {
        let mut config = Settings::falconer();
        config.client.address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        config.client.backlog = 50;
        config.client.limit_loopback = true;
        config.session.tick_time_ms = 3000;
        config.features.extended_types = false;
        config.features.enforce_quota = false;
        config.metrics.address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        config.container.never_used_ms = 0;
        config
    }

    /// Returns the defaults for a configuration of ClickHouse Keeper, which limits neither requests
    /// nor connections per address.
    pub(crate) fn keeper() -> Settings {
        let mut config = Settings::falconer();
        config.client.frame_bytes_max = limits::FRAME_BYTES_CEILING;
        config.client.connections_per_address_max = 0;
        config.session.timeout_ms_min = 10_000;
        config.session.timeout_ms_max = 100_000;
        config.features.enforce_quota = false;
        config.keeper.enabled = true;
        let commands = "apiv,conf,cons,crst,dirs,envi,ftfl,isro,lgif,mntr,ruok,srst,srvr,stat,wchs";
        config.admin.four_letter_words = Whitelist::parse(commands).expect("known commands");
        config
    }
}

impl Default for Settings {
    /// Returns the settings of `falconer serve` without a configuration file or `myid`.
    fn default() -> Settings {
        ConfigBuilder::new(Settings::falconer())
            .derive()
            .expect("the defaults are valid")
            .config
    }
}
