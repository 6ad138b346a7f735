//! Writes the tables of docs/reference/settings.md.

use crate::setting::Setting;
use crate::settings::{SETTINGS, Settings};

/// The headings of the page, each with the sections that it lists.
const SUBJECTS: &[(&str, &[&str])] = &[
    ("Client connections", &["client"]),
    ("Sessions", &["session"]),
    ("Data and snapshots", &["data"]),
    ("Ensemble and replication", &["server", "replication"]),
    ("Features", &["features", "container"]),
    ("Watch replay and change feed", &["watch", "feed"]),
    ("Limits", &["limits"]),
    ("Threads and tuning", &["threads", "tuning"]),
    ("TLS for clients", &["tls"]),
    ("TLS between servers", &["links"]),
    ("Authentication", &["auth", "sasl", "digest_auth"]),
    ("Administration and metrics", &["admin", "metrics"]),
    ("Logging and audit", &["log", "audit"]),
    ("ZooKeeper learners", &["learners"]),
    ("ClickHouse Keeper", &["keeper"]),
];

/// Returns the heading under which the page lists the setting `key`.
fn subject(key: &str) -> &'static str {
    let (section, _) = key.split_once('.').expect("every key has a section");
    let (heading, _) = SUBJECTS
        .iter()
        .find(|(_, sections)| sections.contains(&section))
        .expect("every section has a heading");
    heading
}

/// Returns a Markdown link to a heading of the page.
fn link(heading: &str) -> String {
    let anchor = heading.to_lowercase().replace(' ', "-");
    format!("[{heading}](#{anchor})")
}

/// Returns a list of the subjects, and a heading and a table for each.
pub fn settings_by_subject() -> String {
    let mut contents = String::new();
    let mut tables = String::new();
    for (heading, sections) in SUBJECTS {
        let names: Vec<String> = sections.iter().map(|name| format!("`{name}.*`")).collect();
        contents += &format!("* {}: {}\n", link(heading), names.join(", "));
        let settings = SETTINGS
            .iter()
            .filter(|setting| subject(setting.key) == *heading);
        tables += &format!("\n## {heading}\n\n{}", table(settings));
    }
    contents + &tables
}

fn table<'a>(settings: impl Iterator<Item = &'a Setting>) -> String {
    let defaults = Settings::default();
    let under_zoo = Settings::zookeeper();
    let mut text = String::from(
        "| setting | in a zoo.cfg | default | allowed | meaning |\n|---|---|---|---|---|\n",
    );
    for setting in settings {
        let ours = setting.to_toml_value(&defaults).unwrap_or_default();
        let theirs = setting.to_toml_value(&under_zoo).unwrap_or_default();
        // These differ only because `Settings::zookeeper` has not derived them yet.
        let derived = matches!(
            setting.key,
            "session.timeout_ms_min" | "session.timeout_ms_max" | "data.log_dir"
        );
        let default = if ours == theirs || derived || setting.zoo == "dataDir" {
            ours
        } else {
            format!("{ours}; {theirs} with a zoo.cfg")
        };
        text += &format!(
            "| {} | {} | {default} | {} | {} |\n",
            setting.key,
            setting.zoo,
            setting.allowed(),
            setting.about
        );
    }
    text
}
