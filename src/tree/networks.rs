//! The networks that `ip` entries name. The tree parses them once per ACL.

use falconer_wire::record::Acl;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// An IPv4 or IPv6 address, and how many of its leading bits a client's address must share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Network {
    address: IpAddr,
    bits: u8,
}

impl Network {
    /// Parses `addr` or `addr/bits`.
    pub fn parse(text: &str) -> Option<Network> {
        Network::parse_usual(text).or_else(|| Network::parse_any(text))
    }

    /// Parses in one pass an IPv4 network that has only digits and separators.
    fn parse_usual(text: &str) -> Option<Network> {
        let mut rest = text.as_bytes();
        let mut octets = [take_byte(&mut rest)?, 0, 0, 0];
        for octet in &mut octets[1..] {
            rest = rest.strip_prefix(b".")?;
            *octet = take_byte(&mut rest)?;
        }
        let mut bits = 32;
        if let Some(after) = rest.strip_prefix(b"/") {
            rest = after;
            bits = take_byte(&mut rest)?;
        }
        let address = octets.into();
        (rest.is_empty() && bits <= 32).then_some(Network { address, bits })
    }

    fn parse_any(text: &str) -> Option<Network> {
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text, None),
        };
        let address = match parse_ipv4(address) {
            Some(address) => IpAddr::V4(address),
            None => IpAddr::V6(address.parse().ok()?),
        };
        let width = if address.is_ipv4() { 32 } else { 128 };
        let bits = bits.map_or(Some(width), |bits| bits.parse().ok())?;
        (bits <= width).then_some(Network { address, bits })
    }

    #[inline]
    pub fn contains(&self, address: IpAddr) -> bool {
        let equal_bits = match (address, self.address) {
            (IpAddr::V4(one), IpAddr::V4(other)) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(one), IpAddr::V6(other)) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        equal_bits >= u32::from(self.bits)
    }
}

/// Takes a decimal number of up to three digits from the start of `rest`.
#[inline]
fn take_byte(rest: &mut &[u8]) -> Option<u8> {
    let digits = rest.iter().take(3).take_while(|byte| byte.is_ascii_digit());
    let (count, value) = digits.fold((0, 0), |(count, value), digit| {
        (count + 1, value * 10 + u32::from(digit - b'0'))
    });
    *rest = &rest[count..];
    u8::try_from(value).ok().filter(|_| count > 0)
}

/// Like ZooKeeper, reads each part as a decimal integer, so `127.000.000.001` is valid.
fn parse_ipv4(text: &str) -> Option<Ipv4Addr> {
    let mut parts = text.split('.');
    let mut octets = [0; 4];
    for octet in &mut octets {
        *octet = u8::try_from(parts.next()?.parse::<i32>().ok()?).ok()?;
    }
    parts.next().is_none().then_some(octets.into())
}

/// An ACL, with its `ip` entries if they have been parsed.
#[derive(Clone, Copy)]
pub struct ParsedAcl<'a> {
    pub entries: &'a [Acl],
    pub networks: Option<&'a AclNetworks>,
}

impl<'a> ParsedAcl<'a> {
    pub fn unparsed(entries: &'a [Acl]) -> ParsedAcl<'a> {
        ParsedAcl {
            entries,
            networks: None,
        }
    }
}

/// The valid `ip` entries of one ACL, each with its permissions.
#[derive(Clone)]
pub struct AclNetworks(Arc<[(i32, Network)]>);

impl AclNetworks {
    /// Returns `None` if the ACL has no such entry.
    pub fn of(acl: &[Acl]) -> Option<AclNetworks> {
        let networks: Vec<(i32, Network)> = acl
            .iter()
            .filter(|entry| entry.scheme == "ip")
            .filter_map(|entry| Some((entry.perms, Network::parse(&entry.id)?)))
            .collect();
        (!networks.is_empty()).then(|| AclNetworks(networks.into()))
    }

    /// Returns whether an entry grants `address` any of the permissions in `need`.
    pub fn permit(&self, address: IpAddr, need: i32) -> bool {
        self.0
            .iter()
            .any(|(perms, network)| perms & need != 0 && network.contains(address))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_form_is_read_like_any_other() {
        let numbers = [
            "0", "7", "32", "33", "010", "0010", "255", "256", "+1", "-0", "", "1 ", "1.1", "a",
        ];
        let mut usual = 0;
        for (first, last) in numbers.iter().flat_map(|one| numbers.map(|two| (one, two))) {
            for text in [
                format!("{first}.2.3.{last}"),
                format!("1.{first}.{last}.4"),
                format!("1.2.3.{first}/{last}"),
                format!("1.2.{first}/{last}"),
            ] {
                assert_eq!(Network::parse(&text), Network::parse_any(&text), "{text}");
                usual += usize::from(Network::parse_usual(&text).is_some());
            }
        }
        assert!(usual > 90, "{usual}");
    }

    #[test]
    fn exactly_the_bits_of_the_prefix_must_be_equal() {
        for (bits, flipped) in (0..=128).flat_map(|bits| (0..128).map(move |at| (bits, at))) {
            let v6 = Network::parse(&format!("::/{bits}")).unwrap();
            let address = IpAddr::V6((1u128 << (127 - flipped)).into());
            assert_eq!(v6.contains(address), flipped >= bits);
            if bits <= 32 && flipped < 32 {
                let v4 = Network::parse(&format!("0.0.0.0/{bits}")).unwrap();
                assert!(!v4.contains(address));
                let address = IpAddr::V4((1u32 << (31 - flipped)).into());
                assert_eq!(v4.contains(address), flipped >= bits);
            }
        }
    }
}
