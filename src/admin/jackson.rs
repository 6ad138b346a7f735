//! Prints JSON with the white space of ZooKeeper's AdminServer, which uses Jackson. Health checks
//! search its responses for text such as `"server_state" : "leader"`.

use serde_json::Value;

pub(crate) fn pretty(value: &Value) -> String {
    let mut out = String::new();
    write(value, "\n", &mut out);
    out
}

/// `newline` includes the indentation of the line on which the value starts.
fn write(value: &Value, newline: &str, out: &mut String) {
    let separator = |index| if index == 0 { "" } else { "," };
    match value {
        Value::Object(fields) => {
            let inner = format!("{newline}  ");
            out.push('{');
            for (index, (name, field)) in fields.iter().enumerate() {
                let name = Value::from(name.as_str()).to_string();
                out.extend([separator(index), &inner, &name, " : "]);
                write(field, &inner, out);
            }
            out.extend([if fields.is_empty() { " " } else { newline }, "}"]);
        }
        Value::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                out.extend([separator(index), " "]);
                write(item, newline, out);
            }
            out.push_str(" ]");
        }
        scalar => out.push_str(&scalar.to_string()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn objects_are_indented_and_arrays_are_inline() {
        let text =
            "{\n  \"a\" : [ 1, {\n    \"b\\n\" : null\n  } ],\n  \"c\" : [ ],\n  \"d\" : { }\n}";
        assert_eq!(super::pretty(&serde_json::from_str(text).unwrap()), text);
    }
}
