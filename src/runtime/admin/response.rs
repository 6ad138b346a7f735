//! The response that every HTTP route returns.

use crate::escape::Escaped;
use serde_json::json;

/// An HTTP response.
#[derive(PartialEq, Eq, Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub content_type: &'static str,
    pub body: String,
}

impl HttpResponse {
    pub fn text(status: u16, body: impl Into<String>) -> HttpResponse {
        HttpResponse {
            status,
            content_type: "text/plain; charset=utf-8",
            body: body.into(),
        }
    }

    pub(super) fn html(body: String) -> HttpResponse {
        HttpResponse {
            status: 200,
            content_type: "text/html; charset=utf-8",
            body,
        }
    }

    /// Also escapes the control characters that JSON allows, because a response may be printed to a
    /// terminal.
    pub fn json(body: String) -> HttpResponse {
        let body = body
            .split('\n')
            .map(|line| Escaped(line).to_string())
            .collect::<Vec<_>>()
            .join("\n");
        HttpResponse {
            status: 200,
            content_type: "application/json",
            body,
        }
    }

    /// Returns a JSON error response.
    pub fn refusal(status: u16, why: &str) -> HttpResponse {
        HttpResponse {
            status,
            ..HttpResponse::json(json!({ "error": why }).to_string())
        }
    }
}
