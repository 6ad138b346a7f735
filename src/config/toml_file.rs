//! Reads Falconer's TOML format. Every key must be in the settings table, and every value must have
//! its setting's type.

use crate::builder::ConfigBuilder;
use crate::settings::SETTINGS;
use crate::spelling::nearest;
use crate::syntax::RawSettingValue;
use crate::{toml_rates, toml_servers};
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::text_file::{line_of, mistake};
use std::path::Path;
use toml::de::{DeTable, DeValue};

/// Applies every key to the builder. `file` names the source in errors; for a built-in profile it
/// is a label, not a path.
pub(crate) fn apply(
    text: &str,
    file: &Path,
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    let root = DeTable::parse(text).map_err(|error| mistake(text, file, &error))?;
    for (section, content) in root.get_ref() {
        let place = ConfigLocation::line(file, line_of(text, section.span().start));
        if section.get_ref() == "ensemble" {
            let listed = toml_servers::read(
                content.get_ref(),
                &|at| ConfigLocation::line(file, line_of(text, at)),
                place,
            )?;
            builder.set_servers(listed);
            continue;
        }
        let DeValue::Table(table) = content.get_ref() else {
            let sections = SETTINGS.iter().map(|s| s.key);
            return Err(ConfigError::Unknown {
                place,
                key: section.get_ref().to_string(),
                nearest: nearest(section.get_ref(), sections),
            });
        };
        for (key, value) in table {
            let full = format!("{}.{}", section.get_ref(), key.get_ref());
            let place = ConfigLocation::line(file, line_of(text, key.span().start));
            if full == "limits.rates" {
                builder.config_mut().limits.rates = toml_rates::read(
                    value.get_ref(),
                    &|at| ConfigLocation::line(file, line_of(text, at)),
                    &place,
                )?;
                continue;
            }
            let Some(setting) = SETTINGS.iter().find(|s| s.key == full) else {
                let nearest = nearest(&full, SETTINGS.iter().map(|s| s.key));
                return Err(ConfigError::Unknown {
                    place,
                    key: full,
                    nearest,
                });
            };
            let shown = text
                .get(value.span())
                .unwrap_or_default()
                .trim_matches('"')
                .replace('\n', " ");
            let list = joined(value.get_ref()).filter(|_| setting.is_list());
            let given = list
                .as_deref()
                .map_or_else(|| given(value.get_ref()), RawSettingValue::String);
            builder.set(setting, &given, &full, &shown, place)?;
        }
        if table.is_empty()
            && !SETTINGS
                .iter()
                .any(|s| s.key.split('.').next() == Some(section.get_ref()))
        {
            return Err(ConfigError::Unknown {
                place,
                key: section.get_ref().to_string(),
                nearest: None,
            });
        }
    }
    Ok(())
}

/// Converts an array of strings to the comma-separated form. An item that contains a comma would
/// become two, so it is not accepted.
fn joined(value: &DeValue<'_>) -> Option<String> {
    let items = value
        .as_array()?
        .iter()
        .map(|item| item.get_ref().as_str().filter(|text| !text.contains(',')));
    Some(items.collect::<Option<Vec<_>>>()?.join(","))
}

fn given<'a>(value: &'a DeValue<'a>) -> RawSettingValue<'a> {
    match value {
        DeValue::String(text) => RawSettingValue::String(text),
        DeValue::Integer(digits) if digits.radix() == 10 => {
            RawSettingValue::Integer(digits.as_str())
        }
        DeValue::Boolean(on) => RawSettingValue::Boolean(*on),
        _ => RawSettingValue::Other,
    }
}
