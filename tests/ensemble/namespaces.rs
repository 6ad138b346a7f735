//! Runs servers in separate network namespaces, joined by a router that can drop packets silently.
//! No proxy is involved, so the kernel's TCP handles the loss. The namespaces are deleted on drop.

use std::net::Ipv4Addr;
use std::process::Command;

/// One namespace per server, one for the router, and a link from this process to the router.
pub(crate) struct Namespaces {
    name: String,
    /// Second octet of all addresses. 10.NET.SERVER.0/24 joins a server to the router, and
    /// 10.NET.0.0/24 joins this process to it.
    net: u8,
    servers: u16,
}

fn ip(words: &str) -> Result<(), String> {
    let output = Command::new("ip")
        .args(words.split(' '))
        .output()
        .map_err(|error| format!("ip: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr)
        .trim()
        .replace('\n', ", ");
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("ip {words}: {stderr}"))
    }
}

impl Namespaces {
    pub(crate) fn new(servers: u16) -> Result<Namespaces, String> {
        let pid = std::process::id();
        let made = Namespaces {
            name: format!("falconer-{pid}"),
            net: 100 + (pid % 100) as u8,
            servers,
        };
        made.build()?;
        Ok(made)
    }

    fn build(&self) -> Result<(), String> {
        let name = &self.name;
        let net = self.net;
        ip(&format!("netns add {name}-r"))?;
        ip(&format!(
            "netns exec {name}-r sysctl -q -w net.ipv4.ip_forward=1"
        ))?;
        // Interface names are limited to 15 bytes.
        let link = |place: &str| format!("fv{net}{place}");
        for server in 0..=self.servers {
            let inside = link(&format!("i{server}"));
            let outside = link(&format!("o{server}"));
            ip(&format!("link add {inside} type veth peer name {outside}"))?;
            ip(&format!("link set {outside} netns {name}-r"))?;
            ip(&format!(
                "-n {name}-r addr add 10.{net}.{server}.1/24 dev {outside}"
            ))?;
            ip(&format!("-n {name}-r link set {outside} up"))?;
            let place = if server == 0 {
                String::new()
            } else {
                ip(&format!("netns add {name}-{server}"))?;
                ip(&format!("link set {inside} netns {name}-{server}"))?;
                ip(&format!("-n {name}-{server} link set lo up"))?;
                format!("-n {name}-{server} ")
            };
            ip(&format!(
                "{place}addr add 10.{net}.{server}.2/24 dev {inside}"
            ))?;
            ip(&format!("{place}link set {inside} up"))?;
            let route = if server == 0 {
                format!("10.{net}.0.0/16")
            } else {
                "default".into()
            };
            ip(&format!("{place}route add {route} via 10.{net}.{server}.1"))?;
        }
        Ok(())
    }

    pub(crate) fn address(&self, server: u16) -> Ipv4Addr {
        Ipv4Addr::new(10, self.net, server as u8, 2)
    }

    /// Returns the command prefix that runs a program in this server's namespace.
    pub(crate) fn inside(&self, server: u16) -> Vec<String> {
        ["ip", "netns", "exec", &format!("{}-{server}", self.name)]
            .map(str::to_owned)
            .to_vec()
    }

    /// Drops all packets from `from` to `to`.
    pub(crate) fn cut(&self, from: u16, to: u16) {
        let from = self.address(from);
        let to = self.address(to);
        ip(&format!(
            "-n {}-r rule add from {from} to {to} blackhole",
            self.name
        ))
        .expect("the router takes rules: the prerequisite was probed");
    }

    pub(crate) fn heal(&self) {
        for from in 1..=self.servers {
            for to in 1..=self.servers {
                // Most of these rules do not exist.
                let _ = ip(&format!(
                    "-n {}-r rule del from {} to {} blackhole",
                    self.name,
                    self.address(from),
                    self.address(to)
                ));
            }
        }
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Deleting the router also deletes its links. Errors are ignored because setup may have
        // been incomplete.
        for place in (1..=self.servers)
            .map(|server| server.to_string())
            .chain(["r".into()])
        {
            let _ = ip(&format!("netns del {}-{place}", self.name));
        }
    }
}

/// Returns the reason why network namespaces are unavailable, or `None` if they work.
pub(crate) fn missing() -> Option<String> {
    let probe = || {
        let namespaces = Namespaces::new(2)?;
        ip(&format!(
            "-n {}-r rule add from 10.0.0.1 to 10.0.0.2 blackhole",
            namespaces.name
        ))
    };
    probe().err()
}
