//! Prints each public item of a rustdoc JSON file on one line: its id, its parent's id and its
//! declaration. `.ci/api` calls this.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let file = std::env::args_os().nth(1).ok_or("usage: render-api FILE")?;
    let api = public_api::Builder::from_rustdoc_json(file)
        .include_function_parameter_names(false)
        .sorted(false)
        .build()?;
    for item in api.items() {
        println!(
            "{} {} {item}",
            item.id().0,
            item.parent_id().unwrap_or(item.id()).0
        );
    }
    Ok(())
}
