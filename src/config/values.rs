//! Parsers for numbers, paths, lists, addresses and CPU sets. They return `None` for invalid input;
//! `syntax` describes what is valid.

use crate::Pinning;
use falconer_host::cpu_list::parse_cpu_list;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;

pub(crate) fn parse_path(text: &str) -> Option<PathBuf> {
    (!text.is_empty() && !text.contains('\0')).then(|| PathBuf::from(text))
}

/// Splits a comma-separated list, dropping empty items.
pub(crate) fn parse_list(text: &str) -> Vec<String> {
    text.split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

pub(crate) fn resolve(text: &str) -> Option<IpAddr> {
    let bare = text
        .strip_prefix('[')
        .and_then(|t| t.strip_suffix(']'))
        .unwrap_or(text);
    if let Ok(address) = bare.parse() {
        return Some(address);
    }
    let mut found: Vec<IpAddr> = (text, 0).to_socket_addrs().ok()?.map(|a| a.ip()).collect();
    found.sort_by_key(IpAddr::is_ipv6);
    found.first().copied()
}

pub(crate) fn parse_pinning(text: &str) -> Option<Pinning> {
    match text {
        "auto" => Some(Pinning::Auto),
        "none" => Some(Pinning::None),
        _ => parse_cpu_list(text).map(Pinning::Cpus),
    }
}

pub(crate) fn show_pinning(pinning: &Pinning) -> String {
    match pinning {
        Pinning::Auto => "auto".into(),
        Pinning::None => "none".into(),
        Pinning::Cpus(cpus) => cpus
            .iter()
            .map(usize::to_string)
            .collect::<Vec<_>>()
            .join(","),
    }
}

/// Parses a decimal or `0x` hexadecimal number. `_` may group digits, as in TOML.
pub(crate) fn parse_number(text: &str) -> Option<i128> {
    let digits = text.replace('_', "");
    match digits
        .strip_prefix("0x")
        .or_else(|| digits.strip_prefix("0X"))
    {
        Some(hex) if !hex.starts_with(['+', '-']) => i128::from_str_radix(hex, 16).ok(),
        Some(_) => None,
        None => digits.parse().ok(),
    }
}

pub(crate) fn parse_switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" => Some(true),
        "false" | "no" => Some(false),
        _ => None,
    }
}
